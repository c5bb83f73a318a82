"""TokenReview, SubjectAccessReview and the like, which are answered and not stored. Pure."""

from wherry.api.kinds import Kind
from wherry.kinds.resource import Resource

_AUTHN = "authentication.k8s.io"
_AUTHZ = "authorization.k8s.io"


def _review_resource(group: str, kind: str, *, namespaced: bool = False) -> Resource:
    address = Kind(group, "v1", kind, f"{kind.lower()}s", namespaced)
    return Resource(address, verbs=("create",), answered_by="reviews")


ROWS = (
    _review_resource(_AUTHN, "TokenReview"),
    _review_resource(_AUTHN, "SelfSubjectReview"),
    _review_resource(_AUTHZ, "LocalSubjectAccessReview", namespaced=True),
    _review_resource(_AUTHZ, "SubjectAccessReview"),
    _review_resource(_AUTHZ, "SelfSubjectAccessReview"),
    _review_resource(_AUTHZ, "SelfSubjectRulesReview"),
)
