"""Renders the JSON of `/stats/summary`, in the kubelet's `stats/v1alpha1` format."""

from collections.abc import Sequence
from dataclasses import dataclass

from wherry.agent.resources.machine import Filesystem, MachineInfo, Supply
from wherry.agent.stats.model import CgroupStats, Interface, PodStats, RunningContainer, Space
from wherry.agent.stats.usage import Usage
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
    pids: Supply
    disk: Filesystem
    image_disk: Filesystem
    network: Sequence[Interface]
    pods: Sequence[PodStats]


def summary(node: NodeStats, rates: Usage, *, only_cpu_and_memory: bool = False) -> Json:
    """Return the JSON of `/stats/summary`.

    Cpu rates are averaged over `windowSeconds`, a field that only Wherry has.
    """
    return _Summary(node, rates, brief=only_cpu_and_memory).render()


class _Summary:
    def __init__(self, node: NodeStats, rates: Usage, *, brief: bool) -> None:
        self._node = node
        self._rates = rates
        self._brief = brief
        self._time = format_time(node.at)

    def render(self) -> Json:
        node, rates = self._node, self._rates
        shown: Json = {
            "nodeName": node.name,
            "startTime": format_time(node.info.booted_at),
            "windowSeconds": round(rates.window_s, 3),
            **self._compute(node.whole, rates.machine_nanocores),
        }
        if node.all_pods is not None:
            together = self._compute(node.all_pods, sum(rates.nanocores.values()))
            shown["systemContainers"] = [{"name": "pods", **together}]
        if not self._brief:
            images = self._disk(node.image_disk)
            running = node.pids.capacity - node.pids.available
            shown |= {
                "fs": self._disk(node.disk),
                "runtime": {"imageFs": images, "containerFs": images},
                "rlimit": {"time": self._time, "maxpid": node.pids.capacity, "curproc": running},
                "network": self._network(node.network),
            }
        return {"node": shown, "pods": [self._pod(pod) for pod in node.pods]}

    def _pod(self, stats: PodStats) -> Json:
        meta = stats.pod.metadata
        rate = sum(self._rates.nanocores.get(c.record.id, 0) for c in stats.containers)
        shown: Json = {
            "podRef": {"name": meta.name, "namespace": meta.namespace, "uid": meta.uid},
            "startTime": stats.pod.status.start_time,
            "containers": [self._container(stats, c) for c in stats.containers],
            **self._compute(stats.cgroup, rate),
        }
        if not self._brief:
            shown |= {
                "network": self._network(stats.network),
                "volume": [self._volume(v, meta.namespace) for v in stats.files.volumes],
                "ephemeral-storage": self._disk(self._node.disk, stats.ephemeral),
                "process_stats": {"process_count": stats.cgroup.threads},
            }
        return shown

    def _container(self, stats: PodStats, container: RunningContainer) -> Json:
        record = container.record
        shown: Json = {
            "name": record.name,
            "startTime": format_time(record.started_at),
            **self._compute(container.cgroup, self._rates.nanocores.get(record.id)),
        }
        if not self._brief:
            shown["rootfs"] = self._disk(self._node.image_disk, container.rootfs)
            shown["logs"] = self._disk(self._node.disk, stats.files.logs.get(record.name, Space()))
        return shown

    def _compute(self, cgroup: CgroupStats, nanocores: int | None) -> Json:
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

    def _disk(self, disk: Filesystem, part: Space | None = None) -> Json:
        used = part or Space(disk.used_bytes, disk.inodes.capacity - disk.inodes.available)
        return {
            "time": self._time,
            "capacityBytes": disk.bytes.capacity,
            "availableBytes": disk.bytes.available,
            "usedBytes": used.bytes,
            "inodes": disk.inodes.capacity,
            "inodesFree": disk.inodes.available,
            "inodesUsed": used.inodes,
        }

    def _volume(self, volume: VolumeUsage, namespace: str) -> Json:
        size = Supply(volume.capacity_bytes, volume.available_bytes)
        disk = Filesystem(size, Supply(volume.inodes, volume.inodes_free))
        claim = {"pvcRef": {"name": volume.claim, "namespace": namespace}} if volume.claim else {}
        used = Space(volume.used_bytes, volume.inodes_used)
        return {"name": volume.name, **self._disk(disk, used), **claim}

    def _network(self, interfaces: Sequence[Interface]) -> Json:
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
