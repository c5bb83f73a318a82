"""TokenReview, SubjectAccessReview and the like: kinds that are answered and never stored.

TokenReview and SelfSubjectReview say who a user is, the AccessReviews whether a user may do
something, and SelfSubjectRulesReview what they may do. `kubectl auth can-i`, `auth whoami` and the
authentication of other servers (metrics, dashboards) use them.
"""

import re
from collections.abc import Sequence
from typing import Any

from wherry.api.clock import Clock
from wherry.api.errors import BadRequestError, Cause, ServiceUnavailableError, UnauthorizedError
from wherry.api.times import format_time
from wherry.apiserver import status_errors
from wherry.apiserver.access.authorization.node import node_name_of_user
from wherry.apiserver.access.gate import AuthGate, with_field_selector
from wherry.apiserver.verbs import RequestAttributes, User
from wherry.kinds.rules import fields

AUTHORIZATION = "authorization.k8s.io"


class ReviewHandler:
    """Fills in `.status` of TokenReviews, SubjectAccessReviews and the other review kinds."""

    def __init__(self, gate: AuthGate, clock: Clock) -> None:
        self._gate = gate
        self._clock = clock

    async def answer_review(
        self, kind: str, obj: dict[str, Any], user: User, namespace: str = ""
    ) -> dict[str, Any]:
        """Return the review object with its `status` filled in.

        Args:
            kind: The kind of the review, such as `SelfSubjectAccessReview`.
            obj: The review as the client sent it, after schema validation.
            user: The sender of the review.
            namespace: The namespace in the URL of a LocalSubjectAccessReview.

        Raises:
            BadRequestError: `kind` is not a review, or a TokenReview has no token.
            InvalidError: the `spec` of an access review is invalid.
        """
        spec = obj.get("spec") or {}
        match kind:
            case "SelfSubjectAccessReview":
                status = self._access_review_status(kind, spec, user, _check_attributes(spec))
            case "SubjectAccessReview":
                status = self._access_review_status(
                    kind, spec, _user_from_spec(spec), _check_subject(spec)
                )
            case "LocalSubjectAccessReview":
                causes = [*_check_subject(spec), *_check_local_review(spec, namespace)]
                status = self._access_review_status(kind, spec, _user_from_spec(spec), causes)
            case "SelfSubjectRulesReview":
                status = self._rules_review_status(user, spec.get("namespace", ""))
            case "SelfSubjectReview":
                made = {"creationTimestamp": format_time(self._clock.now())}
                return {**obj, "metadata": made, "status": {"userInfo": _user_info(user)}}
            case "TokenReview":
                status = await self._token_review_status(spec)
            case _:
                raise BadRequestError(f"{kind} is not a review")
        return {"metadata": {}, **obj, "spec": spec, "status": status}

    def _rules_review_status(self, user: User, namespace: str) -> dict[str, Any]:
        resources, others = self._gate.rules_for_user(user, namespace)
        status = {"resourceRules": list(resources), "nonResourceRules": list(others)}
        if node_name_of_user(user):
            why = "node authorizer does not support user rule resolution"
            return {**status, "incomplete": True, "evaluationError": why}
        return {**status, "incomplete": False}

    def _access_review_status(
        self, kind: str, spec: dict[str, Any], user: User, causes: Sequence[Cause]
    ) -> dict[str, Any]:
        if causes:
            raise status_errors.invalid_kind(kind, AUTHORIZATION, "", causes)
        decision = self._gate.authorize(user, _attributes_from_spec(spec))
        if decision.pending:
            raise ServiceUnavailableError(decision.reason, retry_after_s=1)
        status: dict[str, Any] = {"allowed": decision.allowed}
        if decision.reason:
            status["reason"] = decision.reason
        return status

    async def _token_review_status(self, spec: dict[str, Any]) -> dict[str, Any]:
        token = spec.get("token")
        audiences = spec.get("audiences") or []
        if not token:
            raise BadRequestError("token is required for TokenReview in authentication")
        try:
            user, found = await self._gate.review_token(token, audiences)
        except UnauthorizedError as error:
            return {"authenticated": False, "error": error.message, "user": {}}
        status = {"authenticated": True, "user": _user_info(user)}
        return {**status, "audiences": list(found)} if found else status


_RESOURCE = "resourceAttributes"
_PATH = "nonResourceAttributes"


def _attributes_from_spec(spec: dict[str, Any]) -> RequestAttributes:
    about = spec.get(_RESOURCE)
    path = spec.get(_PATH, {})
    if about is None:
        return RequestAttributes(path.get("verb", ""), path=path.get("path", ""))
    fields_of = ("verb", "group", "version", "resource", "subresource", "namespace", "name")
    selector = _field_selector(about.get("fieldSelector", {}))
    return with_field_selector(
        RequestAttributes(**{name: about.get(name, "") for name in fields_of}), selector
    )


def _field_selector(selector: dict[str, Any]) -> str:
    """Return an access review's `fieldSelector` as a selector string.

    Only requirements of one exact value are kept, since no others matter to an authorizer.
    """
    terms = [
        "=".join(re.sub(r"[\\,=]", r"\\\g<0>", text) for text in (each.get("key", ""), *values))
        for each in selector.get("requirements", ())
        if each.get("operator") == "In" and len(values := each.get("values", ())) == 1
    ]
    return selector.get("rawSelector") or ",".join(terms)


def _check_attributes(spec: dict[str, Any]) -> list[Cause]:
    """Return errors unless `spec` has exactly one of resourceAttributes and nonResourceAttributes.

    The messages are kube-apiserver's, including the quoted `"null"`.
    """
    if _RESOURCE in spec and _PATH in spec:
        why = f"cannot be specified in combination with {_RESOURCE}"
        return [fields.invalid(f"spec.{_PATH}", spec[_PATH], why)]
    if _RESOURCE not in spec and _PATH not in spec:
        why = f"exactly one of {_PATH} or {_RESOURCE} must be specified"
        return [fields.invalid(f"spec.{_RESOURCE}", "null", why)]
    return []


def _check_subject(spec: dict[str, Any]) -> list[Cause]:
    causes = _check_attributes(spec)
    if not spec.get("user") and not spec.get("groups"):
        why = "at least one of user or group must be specified"
        causes.append(fields.invalid("spec.user", "", why))
    return causes


def _check_local_review(spec: dict[str, Any], namespace: str) -> list[Cause]:
    if _RESOURCE in spec and (where := spec[_RESOURCE].get("namespace", "")) != namespace:
        why = "must match metadata.namespace"
        return [fields.invalid(f"spec.{_RESOURCE}.namespace", where, why)]
    if _PATH in spec:
        return [fields.invalid(f"spec.{_PATH}", spec[_PATH], "disallowed on this kind of request")]
    return []


def _user_from_spec(spec: dict[str, Any]) -> User:
    return User(
        spec.get("user", ""),
        tuple(spec.get("groups", ())),
        spec.get("uid", ""),
        spec.get("extra", {}),
    )


def _user_info(user: User) -> dict[str, Any]:
    info: dict[str, Any] = {"username": user.name, "groups": list(user.groups)}
    if user.uid:
        info["uid"] = user.uid
    if user.extra:
        info["extra"] = {key: list(values) for key, values in user.extra.items()}
    return info
