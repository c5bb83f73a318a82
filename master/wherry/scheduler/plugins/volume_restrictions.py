"""VolumeRestrictions: a ReadWriteOncePod claim is used by one pod at a time."""

from dataclasses import dataclass
from typing import Final

from wherry.scheduler.cache.node_info import PodInfo
from wherry.scheduler.framework import ClusterEvent, ClusterView, NodeFilter, Rejection

IN_USE: Final = (
    "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already "
    "in-use by another pod"
)


@dataclass(frozen=True, slots=True)
class VolumeRestrictions:
    """Filter on ReadWriteOncePod claims that another pod uses."""

    name: str = "VolumeRestrictions"
    wakes: ClusterEvent = ClusterEvent.POD_GONE | ClusterEvent.STORAGE

    def pre_filter(self, pod: PodInfo, cluster: ClusterView) -> NodeFilter | None:
        """Reject each node while another pod has the claim; preemption may remove that pod."""
        for key in pod.claims:
            claim = cluster.claimable.claims.get(key)
            used = key in cluster.claimable.claim_users
            if used and claim is not None and "ReadWriteOncePod" in claim.spec.access_modes:
                return lambda _: Rejection(self.name, (IN_USE,))
        return None
