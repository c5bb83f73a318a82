"""VolumeZone: a pod stays in the zone and region that the labels of its volumes name."""

from dataclasses import dataclass
from typing import Final

from wherry.scheduler.cache.node_info import NodeInfo, PodInfo
from wherry.scheduler.framework import ClusterEvent, ClusterView, NodeFilter, Rejection

OTHER_ZONE: Final = "node(s) had no available volume zone"
_LABELS: Final = {
    f"{prefix}.kubernetes.io/{name}": f"topology.kubernetes.io/{name}"
    for prefix in ("topology", "failure-domain.beta")
    for name in ("zone", "region")
}
"""Each topology label, with its current name."""


@dataclass(frozen=True, slots=True)
class VolumeZone:
    """Filter on the zones of a pod's volumes. A volume in several zones has the value `a__b`."""

    name: str = "VolumeZone"
    wakes: ClusterEvent = ClusterEvent.STORAGE

    def pre_filter(self, pod: PodInfo, cluster: ClusterView) -> NodeFilter | None:
        """Reject nodes of other zones; a node without any of the labels is in all zones."""
        if not pod.claims:
            return None
        wanted = [
            (key, value.split("__"))
            for volume in filter(None, map(cluster.claimable.volume_of, pod.claims))
            for key, value in volume.metadata.labels.items()
            if key in _LABELS
        ]

        def filter_node(info: NodeInfo) -> Rejection | None:
            labels = info.node.metadata.labels if info.node is not None else {}
            there = (labels.get(key, labels.get(_LABELS[key])) in zones for key, zones in wanted)
            if labels.keys().isdisjoint(_LABELS) or all(there):
                return None
            return Rejection(self.name, (OTHER_ZONE,), resolvable=False)

        return filter_node if wanted else None
