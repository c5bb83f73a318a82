"""Random MutatingAdmissionPolicies, and pods that one or two of them change.

kube-apiserver reads its policies once a second, so they are stored in batches. A pod chooses its
policies by labels, and has their text in an annotation for the reader of a report. The order of two
policies is not defined, so one has the fields with numbers, and the other the rest.
"""

from collections.abc import Iterator
from itertools import count
from random import Random

from comparelib.case import FRESH, Case, Object, Request
from comparelib.inputs.world import World
from comparelib.judge import Answer

_BATCH = 16
_ROOT = "/apis/admissionregistration.k8s.io/v1"
_POLICIES = f"{_ROOT}/mutatingadmissionpolicies"
_BINDINGS = f"{_ROOT}/mutatingadmissionpolicybindings"
_TEXTS = (
    "'a'",
    "object.spec.?hostname.orValue('h') + 'x'",
    "object.spec.hostname",
    "duration('90s')",
)
_NUMBERS = ("60", "60.0", "5u", "object.spec.terminationGracePeriodSeconds + 1")
_FIELDS = {
    "spec.hostname": _TEXTS,
    "spec.subdomain": _TEXTS,
    "spec.activeDeadlineSeconds": _NUMBERS,
    "spec.terminationGracePeriodSeconds": _NUMBERS,
    "spec.securityContext.runAsUser": _NUMBERS,
    "spec.securityContext.runAsNonRoot": ("true", "false"),
    "spec.nodeSelector": ("{'a': 'b'}", "{'beta.kubernetes.io/os': 'linux'}"),
    "spec.imagePullSecrets": ("[Object.spec.imagePullSecrets{name: 'a'}]",),
}
_GROUPS = (
    [field for field, values in _FIELDS.items() if values is _NUMBERS],
    [field for field, values in _FIELDS.items() if values is not _NUMBERS],
)
_ANY_TYPE = ("null", "1.5", "true", "'a'")


def cases(world: World, rng: Random) -> Iterator[Case]:
    for batch in count():
        policies = {
            f"policy-{batch}-{index:02}": _random_spec(rng, _GROUPS[index % 2])
            for index in range(_BATCH)
        }
        _replace_policies(world, policies, f"last-{batch}")
        for _ in range(3 * _BATCH):
            groups = rng.sample(range(2), rng.choice((1, 2, 2)))
            names = [rng.choice(list(policies)[group::2]) for group in groups]
            yield Case([_create_pod(world, {name: policies[name] for name in names})])


def _replace_policies(world: World, policies: dict[str, Object], last: str) -> None:
    """Store the policies, and then the policy `last`, whose effect shows that all are in use."""
    session = world.session
    for collection in (_BINDINGS, _POLICIES):
        session.prepare(Request("", "DELETE", collection))
    marks = {"reinvocationPolicy": "Never", "mutations": [_patch("add", "spec.hostname", "'a'")]}
    rule = {
        "apiGroups": [""],
        "apiVersions": ["v1"],
        "resources": ["pods"],
        "operations": ["CREATE"],
    }
    for name, spec in (policies | {last: marks}).items():
        match = {"resourceRules": [rule], "objectSelector": {"matchLabels": {name: ""}}}
        for path, each in (
            (_POLICIES, spec | {"matchConstraints": match}),
            (_BINDINGS, {"policyName": name}),
        ):
            session.prepare(Request("", "POST", path, {"metadata": {"name": name}, "spec": each}))

    def is_marked(answer: Answer) -> bool:
        return "hostname" in answer.body.get("spec", ())

    session.wait(_create_pod(world, {last: marks}), is_marked)


def _create_pod(world: World, policies: dict[str, Object]) -> Request:
    metadata = {
        "name": FRESH,
        "labels": dict.fromkeys(policies, ""),
        "annotations": {name: str(spec) for name, spec in policies.items()},
    }
    pod = {"metadata": metadata, "spec": {"containers": [{"name": "c", "image": "c:1"}]}}
    return Request(
        "Pod mutate", "POST", f"{world.sample('Pod').collection}?dryRun=All", pod, whole=True
    )


def _random_spec(rng: Random, fields: list[str]) -> Object:
    return {
        "failurePolicy": rng.choice(("Fail", "Fail", "Ignore")),
        "reinvocationPolicy": rng.choice(("Never", "IfNeeded")),
        "mutations": [
            _random_mutation(rng, rng.choice(fields)) for _ in range(rng.choice((1, 1, 2)))
        ],
    }


def _random_mutation(rng: Random, field: str) -> Object:
    value = rng.choice(_ANY_TYPE if rng.random() < 0.15 else _FIELDS[field])
    if rng.random() < 0.1 and "Object" not in value:
        field = field[:-1]  # misspelt
    if rng.random() < 0.6:
        return _patch(rng.choice(("add", "add", "add", "replace", "remove")), field, value)
    names = ["Object", *field.split(".")]
    while len(names) > 1:
        name = names.pop()
        value = f"{'.'.join(names)}{{{name}: {value}}}"
    return {"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": value}}


def _patch(operation: str, field: str, value: str) -> Object:
    text = f"[JSONPatch{{op: '{operation}', path: '/{field.replace('.', '/')}', value: {value}}}]"
    return {"patchType": "JSONPatch", "jsonPatch": {"expression": text}}
