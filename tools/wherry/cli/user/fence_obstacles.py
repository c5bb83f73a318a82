"""Finds what keeps `wherry user add` from fencing a namespace that is in use. Pure.

A fence checks only what is created later. So a user could enter a privileged pod that is older, or
act as an account with rights elsewhere. And a workload that does not fit would lose its pods one by
one, whenever they are replaced.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from wherry.api import Json, kinds
from wherry.api.kinds import Kind
from wherry.api.quantity import parse_quantity
from wherry.apiserver.admission.pod_security.fenced_pods import direct_volumes
from wherry.apiserver.admission.pod_security.levels import SecurityStandard
from wherry.apiserver.admission.pod_security.pod_fields import get_nested
from wherry.controllers.policy.fenced_namespace_quota import CONTAINER_DEFAULTS, HARD_LIMITS
from wherry.kinds.priority_runtime_class import SYSTEM_CLASSES
from wherry.kinds.quota_usage import add_usage, usage_of

_TEMPLATE: Final = ("spec", "template")
_POD_AT: Final[Mapping[Kind, tuple[str, ...]]] = {
    kinds.POD: (),
    kinds.CRON_JOB: ("spec", "jobTemplate", *_TEMPLATE),
    kinds.DAEMON_SET: _TEMPLATE,
    kinds.DEPLOYMENT: _TEMPLATE,
    kinds.STATEFUL_SET: _TEMPLATE,
}
_COUNTED: Final = (kinds.POD, kinds.SERVICE, kinds.PERSISTENT_VOLUME_CLAIM)
KINDS: Final = tuple(dict.fromkeys((*_POD_AT, *_COUNTED)))
"""The kinds whose objects `fence_obstacles` needs."""


def fence_obstacles(
    namespace: str, objects: Mapping[Kind, Sequence[Json]], bindings: Sequence[Json], now: float
) -> list[str]:
    """Return a line for each obstacle; `bindings` are those of the whole cluster."""
    if namespace == "kube-system":
        return ["the cluster's own pods run there"]
    return [
        *_unfit_pods(objects),
        *(
            f"service/{each['metadata']['name']}: externalIPs"
            for each in objects[kinds.SERVICE]
            if each["spec"].get("externalIPs")
        ),
        *_exceeded_limits(objects, now),
        *_rights_elsewhere(namespace, bindings),
    ]


def _unfit_pods(objects: Mapping[Kind, Sequence[Json]]) -> Iterator[str]:
    for kind, path in _POD_AT.items():
        for each in objects[kind]:
            if kind == kinds.POD and get_nested(each, "status", "phase") in ("Succeeded", "Failed"):
                continue
            pod = get_nested(each, *path)
            reasons = list(SecurityStandard("baseline").find_violations(pod))
            if not reasons:  # `baseline` has named a hostPath already
                reasons += (f"volume {volume}" for volume in direct_volumes(pod["spec"]))
            if (priority := pod["spec"].get("priorityClassName")) in SYSTEM_CLASSES:
                reasons.append(priority)
            if reasons:
                yield f"{kind.kind.lower()}/{each['metadata']['name']}: {', '.join(reasons)}"


def _exceeded_limits(objects: Mapping[Kind, Sequence[Json]], now: float) -> Iterator[str]:
    used: dict[str, str] = {}
    for kind in _COUNTED:
        for each in objects[kind]:
            counted = _with_default_resources(each) if kind == kinds.POD else each
            used = add_usage(used, usage_of(kind, counted, now=now))
    for name, hard in HARD_LIMITS.items():
        if parse_quantity(used.get(name, "0")) > parse_quantity(hard):
            yield f"{name}: it needs {used[name]}, and a fence allows {hard}"


def _with_default_resources(pod: Json) -> Json:
    """Return a pod with the requests and limits that its successor would get in a fence."""
    containers = []
    for container in pod["spec"]["containers"]:
        own = container.get("resources", {})
        resources = {
            "limits": CONTAINER_DEFAULTS["default"] | own.get("limits", {}),
            "requests": CONTAINER_DEFAULTS["defaultRequest"] | own.get("requests", {}),
        }
        containers.append(container | {"resources": resources})
    return pod | {"spec": pod["spec"] | {"containers": containers}}


def _rights_elsewhere(namespace: str, bindings: Sequence[Json]) -> Iterator[str]:
    for binding in bindings:
        meta = binding["metadata"]
        if meta.get("namespace") == namespace:
            continue
        where = f" -n {meta['namespace']}" if "namespace" in meta else ""
        for subject in binding.get("subjects", ()):
            if (subject["kind"], subject.get("namespace")) == ("ServiceAccount", namespace):
                yield (
                    f"serviceaccount/{subject['name']}: has rights elsewhere, by "
                    f"{binding['kind'].lower()}/{meta['name']}{where}"
                )
