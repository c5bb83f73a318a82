"""Converts requests and limits to cgroup values, and QoS classes to cgroup paths. Pure.

Source of the figures: the kubelet's `cm` and `qos` packages (MilliCPUToShares,
MilliCPUToQuota, GetContainerOOMScoreAdjust).
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Final

from wherry.agent.runtime.config import CgroupDriver, Resources
from wherry.agent.spec.resources import (
    HUGEPAGES,
    NO_RESOURCES,
    Qos,
    container_limits,
    container_requests,
    effective_pod_amounts,
    memory_bytes,
    millicores,
    parse_amounts,
    pod_limits,
    pod_requests,
    qos_class,
)
from wherry.agent.spec.views import Container, Pod
from wherry.api.quantity import format_bytes, parse_whole_units

MIN_SHARES: Final = 2
MAX_SHARES: Final = 262_144
MIN_QUOTA_US: Final = 1_000
PERIOD_US: Final = 100_000
GUARANTEED_OOM_SCORE: Final = -997
BEST_EFFORT_OOM_SCORE: Final = 1000
_CLASSES: Final[tuple[Qos, ...]] = ("Guaranteed", "Burstable", "BestEffort")


def cpu_shares(request_millicores: int) -> int:
    """Return cpu.shares of a request: 1024 a core, at least 2."""
    return max(MIN_SHARES, min(request_millicores * 1024 // 1000, MAX_SHARES))


def cpu_weight(shares: int) -> int:
    """Return the cpu.weight (1 to 10000) of cgroup v2 that stands for shares of v1."""
    return 1 + (max(shares, MIN_SHARES) - MIN_SHARES) * 9999 // (MAX_SHARES - MIN_SHARES)


def cpu_quota_us(limit_millicores: int) -> int:
    """Convert a cpu limit to the CFS quota in microseconds per 100 ms; 0 means no limit."""
    if not limit_millicores:
        return 0
    return max(MIN_QUOTA_US, limit_millicores * PERIOD_US // 1000)


def container_resources(
    pod: Pod,
    container: Container,
    node_memory_bytes: int,
    *,
    oom_group: bool = False,
    swap_bytes: int | None = None,
) -> Resources:
    """Return the cgroup values of one container.

    With `oom_group`, which needs cgroup v2, the kernel kills all of the container's processes or
    none on an OOM. `swap_bytes` is the node's swap that pods may share; None if the kernel cannot
    limit swap.
    """
    limits = container_limits(pod, container)
    unified = {"memory.oom.group": "1"} if oom_group else {}
    if swap_bytes is not None:
        share = _swap_limit_bytes(pod, container, node_memory_bytes, swap_bytes)
        unified["memory.swap.max"] = str(share)
    return replace(
        _cgroup_values(
            parse_amounts({**limits, **container.resources.requests}), parse_amounts(limits)
        ),
        oom_score_adj=oom_score_adj(pod, container, node_memory_bytes),
        unified=tuple(unified.items()),
    )


def _swap_limit_bytes(
    pod: Pod, container: Container, node_memory_bytes: int, swap_bytes: int
) -> int:
    """Return a container's share of the swap, by the rule of the kubelet's LimitedSwap.

    A container that requests a quarter of the node's memory gets a quarter of its swap. Critical
    pods get none, nor does a container whose request equals its limit.
    """
    request = memory_bytes(container_requests(container))
    if pod.is_critical or qos_class(pod) != "Burstable" or request > node_memory_bytes:
        return 0
    if request == memory_bytes(container.resources.limits):
        return 0
    return swap_bytes * request // max(node_memory_bytes, 1)


def sandbox_resources(pod: Pod) -> tuple[Resources, Resources | None]:
    """Return the cgroup values of all the pod's containers together, and of its `overhead`.

    The second is None if the pod has no overhead.
    """
    overhead = parse_amounts(pod.spec.overhead)
    inside = _cgroup_values(pod_requests(pod) - overhead, pod_limits(pod) - overhead)
    return inside, _cgroup_values(overhead, overhead) if overhead else None


def _cgroup_values(requests: Counter[str], limits: Counter[str]) -> Resources:
    return Resources(
        cpu_shares=cpu_shares(requests["cpu"]),
        cpu_quota_us=cpu_quota_us(limits["cpu"]),
        cpu_period_us=PERIOD_US,
        memory_limit_bytes=limits["memory"],
        hugepage_limits=_hugepage_limits(limits),
    )


def _hugepage_limits(
    limits: Counter[str], sizes: Iterable[int] = ()
) -> tuple[tuple[str, int], ...]:
    """Return (page size as the kernel names it, limit in bytes) for each huge page size.

    A name is like `2MB`. Page `sizes` that are missing from `limits` get the limit 0.
    """
    asked = {
        parse_whole_units(name.removeprefix(HUGEPAGES)): limit
        for name, limit in limits.items()
        if name.startswith(HUGEPAGES)
    }
    return tuple(
        (format_bytes(size).replace("i", "B"), asked.get(size, 0))
        for size in sorted({*sizes, *asked})
    )


def oom_score_adj(pod: Pod, container: Container, node_memory_bytes: int) -> int:
    """Return oom_score_adj: the smaller the memory request, the earlier the kernel kills.

    A sidecar goes no earlier than the first app container. A pod-level request beyond the requests
    of the containers is divided equally among them.
    """
    qos = qos_class(pod)
    spec = pod.spec
    if qos == "Guaranteed" or spec.priority_class_name == "system-node-critical":
        return GUARANTEED_OOM_SCORE
    if qos == "BestEffort":
        return BEST_EFFORT_OOM_SCORE
    request = memory_bytes(container_requests(container))
    if container in spec.sidecars:
        request = max(request, min(memory_bytes(container_requests(c)) for c in spec.containers))
    if spec.resources is not None:
        rest = (
            memory_bytes(spec.resources.requests)
            - effective_pod_amounts(pod, container_requests)["memory"]
        )
        request += max(rest, 0) // (len(spec.containers) + len(spec.init_containers))
    share = 1000 * request // max(node_memory_bytes, 1)
    return min(max(1000 - share, 1000 + GUARANTEED_OOM_SCORE), BEST_EFFORT_OOM_SCORE - 1)


@dataclass(frozen=True, slots=True)
class NodeLimits:
    """The cgroup limits of all pods together, the pids per pod, and the huge page sizes.

    A limit of 0 means none.
    """

    cpu_millicores: int = 0
    memory_bytes: int = 0
    pids: int = 0
    pod_pids: int = 0
    page_sizes: tuple[int, ...] = ()


UNLIMITED: Final = NodeLimits()


@dataclass(frozen=True, slots=True)
class PodCgroup:
    """The path and limits of a pod's cgroup or a QoS class cgroup; a limit of 0 means none.

    A path that ends in `.slice` belongs to systemd.
    """

    path: str
    cpu_shares: int
    cpu_quota_us: int = 0
    memory_limit_bytes: int = 0
    pids: int = 0
    hugepage_limits: tuple[tuple[str, int], ...] = ()

    def with_max_limits(self, other: "PodCgroup") -> "PodCgroup":
        """Return a copy whose cpu and memory limits are the larger of its own and `other`'s."""
        quotas = (self.cpu_quota_us, other.cpu_quota_us)
        limits = (self.memory_limit_bytes, other.memory_limit_bytes)
        return replace(
            self,
            cpu_quota_us=max(quotas) if all(quotas) else 0,
            memory_limit_bytes=max(limits) if all(limits) else 0,
        )


def pod_cgroup_path(pod: Pod, root: str, driver: CgroupDriver) -> str:
    """Return `<root>/kubepods/<qos>/pod<uid>` in the driver's form."""
    return driver_path(f"{cgroup_of_class(qos_class(pod), root)}/pod{pod.metadata.uid}", driver)


def pod_cgroup(
    pod: Pod, root: str, driver: CgroupDriver, node: NodeLimits = UNLIMITED
) -> PodCgroup:
    """Return the path and limits of the pod-level cgroup.

    A limit binds the pod if it is the pod's own, or if every container has one.
    """
    spec = pod.spec
    limits = pod_limits(pod)
    every = [c.resources.limits for c in (*spec.containers, *spec.init_containers)]
    for name, of in (("cpu", millicores), ("memory", memory_bytes)):
        if not of((spec.resources or NO_RESOURCES).limits) and not all(map(of, every)):
            del limits[name]
    return PodCgroup(
        path=pod_cgroup_path(pod, root, driver),
        cpu_shares=cpu_shares(pod_requests(pod)["cpu"]),
        cpu_quota_us=cpu_quota_us(limits["cpu"]),
        memory_limit_bytes=limits["memory"],
        pids=node.pod_pids,
        hugepage_limits=_hugepage_limits(limits, node.page_sizes),
    )


def pod_memory_limit_bytes(pod: Pod) -> int:
    """Return the memory limit of the pod's cgroup; 0 if it has none."""
    return pod_cgroup(pod, "", CgroupDriver.CGROUPFS).memory_limit_bytes


def qos_class_cgroups(
    pods: Iterable[Pod], node: NodeLimits, root: str, driver: CgroupDriver
) -> list[PodCgroup]:
    """Return the cgroups `kubepods`, `burstable` and `besteffort`, sized for these `pods`."""
    burstable = sum(
        pod_requests(p)["cpu"]
        for p in pods
        if qos_class(p) == "Burstable" and p.status.phase not in ("Succeeded", "Failed")
    )
    top, middle, lowest = (driver_path(cgroup_of_class(qos, root), driver) for qos in _CLASSES)
    return [
        PodCgroup(top, cpu_shares(node.cpu_millicores), 0, node.memory_bytes, node.pids),
        PodCgroup(middle, cpu_shares(burstable)),
        PodCgroup(lowest, MIN_SHARES),
    ]


def candidate_cgroup_paths(uid: str, root: str) -> list[str]:
    """Return where a pod's cgroup may be, for a pod of which only the uid is known.

    Both drivers' names are among them: the runtime may have had the other one when the pod began.
    """
    paths = [f"{cgroup_of_class(qos, root)}/pod{uid}" for qos in _CLASSES]
    return [driver_path(path, driver) for driver in CgroupDriver for path in paths]


def qos_class_paths(root: str) -> list[str]:
    """Return the paths of the three QoS class cgroups, in the form of each cgroup driver."""
    paths = [cgroup_of_class(qos, root) for qos in _CLASSES]
    return [driver_path(path, driver) for driver in CgroupDriver for path in paths]


def driver_path(path: str, driver: CgroupDriver) -> str:
    """Return a cgroup's path as the driver names it.

    systemd finds a slice's parents in its name, where "-" separates them:
    `/kubepods/burstable/pod1-2` is
    `/kubepods.slice/kubepods-burstable.slice/kubepods-burstable-pod1_2.slice`.
    """
    if driver is CgroupDriver.CGROUPFS:
        return path
    parts = [part.replace("-", "_") for part in path.strip("/").split("/")]
    return "".join(f"/{'-'.join(parts[: n + 1])}.slice" for n in range(len(parts)))


def cgroup_of_class(qos: Qos, root: str) -> str:
    """Return `<root>/kubepods`, `.../burstable` or `.../besteffort`."""
    base = f"{root.rstrip('/')}/kubepods"
    return base if qos == "Guaranteed" else f"{base}/{qos.lower()}"
