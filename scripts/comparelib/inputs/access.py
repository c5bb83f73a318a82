"""Generates random roles, and reviews and real requests of the users bound to them."""

from collections.abc import Iterator
from random import Random

from comparelib.case import FRESH, Case, Object, Request
from comparelib.inputs.world import NAMESPACE, World, stored

_RBAC = "rbac.authorization.k8s.io"
_ROLES = f"/apis/{_RBAC}/v1/namespaces/{NAMESPACE}/roles"
_REVIEWS = "/apis/authorization.k8s.io/v1/subjectaccessreviews"
_VERBS = ("get", "list", "create", "patch", "delete", "escalate", "bind")
_RESOURCES = (
    ("", "pods"),
    ("", "pods/status"),
    ("", "secrets"),
    ("apps", "deployments"),
    ("apps", "deployments/scale"),
    (_RBAC, "roles"),
)
_USERS = tuple(f"user-{number}" for number in range(8))
_OTHERS = ("nobody", "system:kube-scheduler", f"system:serviceaccount:{NAMESPACE}:sample")


def _rule(rng: Random) -> Object:
    group, resource = rng.choice(_RESOURCES)
    rule = {
        "apiGroups": [rng.choice((group, group, "*"))],
        "resources": [rng.choice((resource, resource, resource, "*", "*/status"))],
        "verbs": rng.sample((*_VERBS, "*"), 3),
    }
    return rule | ({"resourceNames": ["sample"]} if rng.random() < 0.3 else {})


def _review(user: str, **attributes: str) -> Request:
    spec = {"user": user, "resourceAttributes": attributes}
    return Request("SubjectAccessReview create", "POST", _REVIEWS, {"spec": spec})


def cases(world: World, rng: Random) -> Iterator[Case]:
    for user in _USERS:
        kind = rng.choice(("Role", "ClusterRole"))
        within = f"/apis/{_RBAC}/v1" + (f"/namespaces/{NAMESPACE}" if kind == "Role" else "")
        mark = {"apiGroups": [""], "resources": ["marks"], "verbs": ["get"]}
        metadata = {"name": user}
        rules = [mark, *(_rule(rng) for _ in range(4))]
        yield stored(kind, f"{within}/{kind.lower()}s", {"metadata": metadata, "rules": rules})
        binding = {
            "roleRef": {"kind": kind, "name": user},
            "subjects": [{"kind": "User", "name": user}],
        }
        yield stored(
            f"{kind}Binding", f"{within}/{kind.lower()}bindings", {"metadata": metadata} | binding
        )
        bound = _review(user, verb="get", resource="marks", namespace=NAMESPACE)
        world.session.wait(bound, lambda answer: answer.body["status"]["allowed"])
    samples = [world.sample(topic) for topic in ("Pod", "Secret", "Deployment", "Role")]
    while True:
        user = rng.choice(_USERS + _OTHERS)
        sample = rng.choice(samples)
        [way] = rng.choices(("review", "get", "delete", "grant"), (4, 1, 1, 2))
        if way == "review":
            group, path = rng.choice(_RESOURCES)
            resource, _, part = path.partition("/")
            where = {
                "name": rng.choice(("", "sample", "other")),
                "namespace": rng.choice((NAMESPACE, "other", "")),
            }
            request = _review(
                user,
                verb=rng.choice(_VERBS),
                group=group,
                resource=resource,
                subresource=part,
                **where,
            )
        elif way == "grant":
            role = {"metadata": {"name": FRESH}, "rules": [_rule(rng)]}
            request = Request("Role grant", "POST", f"{_ROLES}?dryRun=All", role, user=user)
        else:
            options = {"dryRun": ["All"]} if way == "delete" else None
            request = Request(f"{sample.topic} {way}", way.upper(), sample.path, options, user=user)
        yield Case([request])
