"""Renders the JSON of `/stats/summary`, in the kubelet's `stats/v1alpha1` format."""

from collections.abc import Sequence
from dataclasses import dataclass

from wherry.agent.resources.machine_info import Filesystem, MachineInfo, ResourceSupply
from wherry.agent.stats.model import (
    CgroupStats,
    DiskUsage,
    InterfaceStats,
    PodStats,
    RunningContainer,
)
from wherry.agent.stats.usage import CpuUsage
from wherry.agent.storage.interface import VolumeUsage
from wherry.api import Json
from wherry.api.times import format_time


@dataclass(frozen=True, slots=True)
class NodeStats:
    """The resource usage of a node and its pods at one moment.

    `whole` is that of the machine, and `all_pods` that of the cgroup `kubepods`.
    """

    name: str
    at: float
    info: MachineInfo
    whole: CgroupStats
    all_pods: CgroupStats | None
    pids: ResourceSupply
    disk: Filesystem
    image_disk: Filesystem
    network: Sequence[InterfaceStats]
    pods: Sequence[PodStats]


def summary(node: NodeStats, rates: CpuUsage, *, only_cpu_and_memory: bool = False) -> Json:
    """Return the JSON of `/stats/summary`.

    Cpu rates are averaged over `windowSeconds`, a field that only Wherry has.
    """
    return _SummaryRenderer(node, rates, brief=only_cpu_and_memory).render()


class _SummaryRenderer:
    def __init__(self, node: NodeStats, rates: CpuUsage, *, brief: bool) -> None:
        self._node = node
        self._rates = rates
        self._brief = brief
        self._time = format_time(node.at)

    def render(self) -> Json:
        node = self._node
        rates = self._rates
        shown: Json = {
            "nodeName": node.name,
            "startTime": format_time(node.info.booted_at),
            "windowSeconds": round(rates.window_s, 3),
            **self._render_cpu_and_memory(node.whole, rates.machine_nanocores),
        }
        if node.all_pods is not None:
            together = self._render_cpu_and_memory(node.all_pods, sum(rates.nanocores.values()))
            shown["systemContainers"] = [{"name": "pods", **together}]
        if not self._brief:
            images = self._render_filesystem(node.image_disk)
            running = node.pids.capacity - node.pids.available
            shown |= {
                "fs": self._render_filesystem(node.disk),
                "runtime": {"imageFs": images, "containerFs": images},
                "rlimit": {"time": self._time, "maxpid": node.pids.capacity, "curproc": running},
                "network": self._render_network(node.network),
            }
        return {"node": shown, "pods": [self._render_pod(pod) for pod in node.pods]}

    def _render_pod(self, stats: PodStats) -> Json:
        meta = stats.pod.metadata
        rate = sum(self._rates.nanocores.get(c.record.id, 0) for c in stats.containers)
        shown: Json = {
            "podRef": {"name": meta.name, "namespace": meta.namespace, "uid": meta.uid},
            "startTime": stats.pod.status.start_time,
            "containers": [self._render_container(stats, c) for c in stats.containers],
            **self._render_cpu_and_memory(stats.cgroup, rate),
        }
        if not self._brief:
            shown |= {
                "network": self._render_network(stats.network),
                "volume": [self._render_volume(v, meta.namespace) for v in stats.files.volumes],
                "ephemeral-storage": self._render_filesystem(self._node.disk, stats.ephemeral),
                "process_stats": {"process_count": stats.cgroup.threads},
            }
        return shown

    def _render_container(self, stats: PodStats, container: RunningContainer) -> Json:
        record = container.record
        shown: Json = {
            "name": record.name,
            "startTime": format_time(record.started_at),
            **self._render_cpu_and_memory(container.cgroup, self._rates.nanocores.get(record.id)),
        }
        if not self._brief:
            shown["rootfs"] = self._render_filesystem(self._node.image_disk, container.rootfs)
            shown["logs"] = self._render_filesystem(
                self._node.disk, stats.files.logs.get(record.name, DiskUsage())
            )
        return shown

    def _render_cpu_and_memory(self, cgroup: CgroupStats, nanocores: int | None) -> Json:
        cpu = {"time": self._time, "usageCoreNanoSeconds": cgroup.cpu_ns}
        memory = {"time": self._time, "workingSetBytes": cgroup.working_set_bytes}
        if nanocores is not None:
            cpu["usageNanoCores"] = nanocores
        if cgroup.limit_bytes:
            memory["availableBytes"] = max(cgroup.limit_bytes - cgroup.working_set_bytes, 0)
        if cgroup.usage_bytes:
            memory |= {
                "usageBytes": cgroup.usage_bytes,
                "rssBytes": cgroup.rss_bytes,
                "pageFaults": cgroup.page_faults,
                "majorPageFaults": cgroup.major_page_faults,
            }
        return {"cpu": cpu, "memory": memory}

    def _render_filesystem(self, disk: Filesystem, part: DiskUsage | None = None) -> Json:
        used = part or DiskUsage(disk.used_bytes, disk.inodes.capacity - disk.inodes.available)
        return {
            "time": self._time,
            "capacityBytes": disk.bytes.capacity,
            "availableBytes": disk.bytes.available,
            "usedBytes": used.bytes,
            "inodes": disk.inodes.capacity,
            "inodesFree": disk.inodes.available,
            "inodesUsed": used.inodes,
        }

    def _render_volume(self, volume: VolumeUsage, namespace: str) -> Json:
        size = ResourceSupply(volume.capacity_bytes, volume.available_bytes)
        disk = Filesystem(size, ResourceSupply(volume.inodes, volume.inodes_free))
        claim = {"pvcRef": {"name": volume.claim, "namespace": namespace}} if volume.claim else {}
        used = DiskUsage(volume.used_bytes, volume.inodes_used)
        return {"name": volume.name, **self._render_filesystem(disk, used), **claim}

    def _render_network(self, interfaces: Sequence[InterfaceStats]) -> Json:
        shown = {
            name: {
                "name": name,
                "rxBytes": received.bytes,
                "rxErrors": received.errors,
                "txBytes": sent.bytes,
                "txErrors": sent.errors,
            }
            for name, received, sent in interfaces
        }
        return {"time": self._time, **shown.get("eth0", {}), "interfaces": list(shown.values())}
