"""Drops the fields of pods whose feature gates are off in Kubernetes 1.36, and that Wherry lacks.

An object that an earlier release stored with such a field may keep it: otherwise a change of a
label would start a rollout, or be refused as a change of a pod's spec. Source:
`DropDisabledPodFields`.
"""

from wherry.api import Object
from wherry.kinds.pod.defaults import all_containers


def drop_gated_fields(spec: Object, old: Object) -> None:
    """Drop the feature-gated `schedulingGroup` and `stopSignal` from a pod spec.

    Each stays if `old`, the stored spec, already uses it.
    """
    if "schedulingGroup" not in old:
        spec.pop("schedulingGroup", None)
    if (signalled := _containers_with_stop_signal(spec)) and not _containers_with_stop_signal(old):
        for container in signalled:
            del container["lifecycle"]["stopSignal"]
            if not container["lifecycle"]:
                del container["lifecycle"]


def drop_gated_fields_at(path: str, obj: Object, old: Object) -> None:
    """Drop feature-gated fields from the pod spec at a dotted path; `old` is {} for a creation."""
    for name in path.split("."):
        obj = obj.get(name, {})
        old = old.get(name, {})
    drop_gated_fields(obj, old)


def drop_gated_status(status: Object) -> None:
    """Drop the fields of a pod's status whose feature gates are off."""
    status.pop("nodeAllocatableResourceClaimStatuses", None)
    for field in ("containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses"):
        for container in status.get(field, ()):
            for mount in container.get("volumeMounts", ()):
                mount.pop("volumeStatus", None)


def _containers_with_stop_signal(spec: Object) -> list[Object]:
    return [each for each in all_containers(spec) if "stopSignal" in each.get("lifecycle", ())]
