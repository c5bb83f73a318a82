"""NodeVolumeLimits: a node gets no more volumes of a CSI driver than its CSINode allows."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, NamedTuple

from wherry.scheduler.cache.assumed import ClaimCaches
from wherry.scheduler.cache.node_info import NodeInfo, PodInfo
from wherry.scheduler.framework import ClusterEvent, ClusterView, NodeFilter, Rejection

TOO_MANY: Final = "node(s) exceed max volume count"


class _CsiVolume(NamedTuple):
    """A CSI volume's identity; before provisioning, `handle` is the uid of its claim."""

    driver: str
    handle: str


@dataclass(frozen=True, slots=True)
class NodeVolumeLimits:
    """Filter on the number of volumes that a CSI driver can attach to a node."""

    name: str = "NodeVolumeLimits"
    wakes: ClusterEvent = ClusterEvent.STORAGE

    def pre_filter(self, pod: PodInfo, cluster: ClusterView) -> NodeFilter | None:
        """Reject nodes where the pod's volumes would exceed a CSI driver's attach limit.

        The volumes of the node's pods count, and those that still have a VolumeAttachment there.
        """
        if not pod.claims:
            return None
        known = cluster.claimable
        wanted = _csi_volumes_of_claims(pod.claims, known)
        if not wanted:
            return None
        attached = _attached_volumes_by_node(known)

        def filter_node(info: NodeInfo) -> Rejection | None:
            node = known.csi_nodes.get(info.name)
            for name in {disk.driver for disk in wanted}:
                driver = node.driver(name) if node is not None else None
                if driver is None or driver.allocatable.count is None:
                    continue
                there = _csi_volumes_of_claims(
                    (key for p in info.pods.values() for key in p.claims), known
                )
                there |= attached.get(info.name, set())
                after = {disk for disk in there | wanted if disk.driver == name}
                if len(after) > driver.allocatable.count and not after <= there:
                    return Rejection(self.name, (TOO_MANY,))
            return None

        return filter_node


def _csi_volumes_of_claims(claim_keys: Iterable[str], known: ClaimCaches) -> set[_CsiVolume]:
    disks = set()
    for claim in filter(None, map(known.claims.get, claim_keys)):
        volume = known.volumes.get(claim.spec.volume_name)
        if volume is not None and volume.spec.csi is not None:
            disks.add(_CsiVolume(volume.spec.csi.driver, volume.spec.csi.volume_handle))
        elif volume is None and (storage_class := known.storage_classes.get(claim.class_name)):
            disks.add(_CsiVolume(storage_class.provisioner, claim.metadata.uid))
    return disks


def _attached_volumes_by_node(known: ClaimCaches) -> dict[str, set[_CsiVolume]]:
    by_node: dict[str, set[_CsiVolume]] = {}
    for each in known.attachments.values():
        volume = known.volumes.get(each.spec.source.persistent_volume_name)
        if volume is not None and (csi := volume.spec.csi) is not None:
            by_node.setdefault(each.spec.node_name, set()).add(
                _CsiVolume(csi.driver, csi.volume_handle)
            )
    return by_node
