"""Ranks pods for eviction and rejects pods under pressure, with the kubelet's messages. Pure."""

from collections.abc import Collection, Iterable
from typing import Final

from wherry.agent.node.eviction.thresholds import SIGNALS, Threshold
from wherry.agent.plugins.interface import Rejection
from wherry.agent.resources.machine_info import ResourceSupply
from wherry.agent.spec.resources import (
    STORAGE,
    container_requests,
    parse_amount,
    pod_limits,
    pod_requests,
    qos_class,
    with_status_resources,
)
from wherry.agent.spec.views import Pod
from wherry.agent.stats.model import PodStats
from wherry.api.objects import Taint
from wherry.api.quantity import format_bytes

EVICTED: Final = "Evicted"
_MEMORY_TAINT: Final = Taint(key="node.kubernetes.io/memory-pressure", effect="NoSchedule")


def pressure_rejection(pod: Pod, conditions: Collection[str]) -> Rejection | None:
    """Return the rejection of a new pod on a node with pressure `conditions`; None to admit.

    Critical pods are always admitted. MemoryPressure alone rejects only BestEffort pods that do not
    tolerate its taint.
    """
    if not conditions or pod.is_critical:
        return None
    if set(conditions) == {"MemoryPressure"}:
        tolerated = any(t.tolerates(_MEMORY_TAINT) for t in pod.spec.tolerations)
        if tolerated or qos_class(pod) != "BestEffort":
            return None
    listed = " ".join(sorted(conditions))
    return Rejection.for_admission(EVICTED, f"The node had condition: [{listed}]. ")


def rank_for_eviction(
    pods: Iterable[PodStats], signal: str, *, one_disk: bool = True
) -> list[PodStats]:
    """Return the pods in the order of their eviction; critical pods are never evicted.

    Pods that use more than they request go first, then those of lower priority, then those that are
    furthest above their request. Inodes and pids cannot be requested. With `one_disk`, images share
    the node's disk; otherwise only the files on the disk that is full count.
    """
    resource = SIGNALS[signal].resource

    def eviction_sort_key(stats: PodStats) -> tuple[bool, int, int]:
        apart = stats.rootfs if signal.startswith("imagefs") else stats.files.ephemeral
        space = stats.ephemeral if one_disk else apart
        used = {
            "memory": stats.cgroup.working_set_bytes,
            "pids": stats.cgroup.threads,
            STORAGE: space.bytes,
            "inodes": space.inodes,
        }
        excess = used[resource] - pod_requests(with_status_resources(stats.pod)).get(resource, 0)
        return excess <= 0, stats.pod.spec.priority, -excess

    return sorted((stats for stats in pods if not stats.pod.is_critical), key=eviction_sort_key)


def eviction_message(stats: PodStats, threshold: Threshold, supply: ResourceSupply) -> str:
    """Return the status message for a pod that is evicted because `threshold` is met."""
    resource = SIGNALS[threshold.signal].resource
    in_bytes = resource in ("memory", STORAGE)
    amounts = (threshold.least.absolute_value(supply.capacity), supply.available)
    least, left = (format_bytes(n) if in_bytes else str(n) for n in amounts)
    message = f"The node was low on resource: {resource}. "
    message += f"Threshold quantity: {least}, available: {left}. "
    for running in stats.containers if in_bytes else ():
        container = stats.pod.container(running.record.name)
        request = container_requests(container).get(resource, 0) if container is not None else 0
        memory = running.cgroup.working_set_bytes
        used = memory if resource == "memory" else stats.ephemeral_bytes(running)
        if used > parse_amount(resource, request):
            message += (
                f"Container {running.record.name} was using {format_bytes(used)}, "
                f"request is {request}, has larger consumption of {resource}. "
            )
    return message


def has_storage_limit(pod: Pod) -> bool:
    """Tell whether a non-critical pod has an ephemeral-storage limit or emptyDir `sizeLimit`.

    The disk usage of such a pod is measured even without node pressure.
    """
    return not pod.is_critical and bool(_size_limits(pod) or pod_limits(pod).get(STORAGE))


def storage_limit_message(stats: PodStats) -> str:
    """Return the eviction message if the pod exceeds a local storage limit; otherwise ""."""
    limits = _size_limits(stats.pod)
    for volume in stats.files.volumes:
        if 0 < parse_amount(STORAGE, limit := limits.get(volume.name, "0")) < volume.used_bytes:
            return f'Usage of EmptyDir volume "{volume.name}" exceeds the limit "{limit}". '
    if 0 < (whole := pod_limits(stats.pod).get(STORAGE, 0)) < stats.ephemeral.bytes:
        return (
            "Pod ephemeral local storage usage exceeds the total limit of containers "
            f"{format_bytes(whole)}. "
        )
    for running in stats.containers:
        container = stats.pod.container(name := running.record.name)
        own = container.resources.limits.get(STORAGE, 0) if container is not None else 0
        if 0 < parse_amount(STORAGE, own) < stats.ephemeral_bytes(running):
            return f'Container {name} exceeded its local ephemeral storage limit "{own}". '
    return ""


def _size_limits(pod: Pod) -> dict[str, str]:
    """Return the `sizeLimit` of each disk-backed emptyDir, by volume name.

    The kernel enforces the limits of the other media.
    """
    return {
        v.name: str(v.empty_dir.size_limit)
        for v in pod.spec.volumes
        if v.empty_dir is not None and v.empty_dir.size_limit and not v.empty_dir.medium
    }
