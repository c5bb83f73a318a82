"""VolumeBinding: a pod goes where its volumes are, or where they can be found or made.

A bound claim limits the pod to the nodes that reach its volume. For an unbound claim of a class
with WaitForFirstConsumer the node is chosen first. The plugin then writes the claim into a free
volume of that node, or the node into the claim for its provisioner, and waits for the binder.
Source: kubernetes `pkg/scheduler/framework/plugins/volumebinding`.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from wherry.api.kinds import PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM
from wherry.api.objects import Node, ObjectReference, Pod
from wherry.api.objects.fence import is_fenced
from wherry.api.objects.pod import Volume, why_not_claim_owner
from wherry.api.objects.storage import (
    NO_PROVISIONER,
    SELECTED_NODE,
    PersistentVolume,
    PersistentVolumeClaim,
    StorageClass,
)
from wherry.api.quantity import parse_whole_units
from wherry.api.selectors import LabelSelector
from wherry.api.volume_match import candidates, claim_ref_patch
from wherry.api.volumes.claim_hold import why_held
from wherry.scheduler.binding.pre_bind_writes import (
    BIND_TIMEOUT_S,
    PreBindError,
    PreBindStep,
    PreBindWriter,
)
from wherry.scheduler.cache.assumed import ClaimCaches
from wherry.scheduler.cache.node_info import NodeInfo, PodInfo
from wherry.scheduler.framework import ClusterEvent, ClusterView, NodeFilter, Rejection
from wherry.scheduler.plugins.node_affinity import NodeTest, compile_node_selector

UNBOUND: Final = "pod has unbound immediate PersistentVolumeClaims"
ELSEWHERE: Final = "node(s) didn't match PersistentVolume's node affinity"
NO_VOLUME: Final = "node(s) didn't find available persistent volumes to bind"
NO_SPACE: Final = "node(s) did not have enough free storage"
VOLUME_GONE: Final = "node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)"


class _VolumeChoice(NamedTuple):
    """The volume that an unbound claim gets on a node; None means that one is provisioned."""

    claim: PersistentVolumeClaim
    volume: PersistentVolume | None


@dataclass(frozen=True, slots=True)
class VolumeBinding:
    """Filters and reserves by a pod's claims; a pod waits `timeout_s` for them to be bound."""

    name: str = "VolumeBinding"
    wakes: ClusterEvent = ClusterEvent.STORAGE
    timeout_s: float = BIND_TIMEOUT_S

    def pre_filter(self, pod: PodInfo, cluster: ClusterView) -> NodeFilter | Rejection | None:
        """Reject nodes that cannot reach, find or provision a volume for each of the pod's PVCs."""
        if not pod.claims:
            return None
        known = cluster.claimable
        for volume in pod.pod.spec.volumes:
            if why := _why_volume_unusable(pod.pod, volume, known):
                return self._rejection(why)
        bound = [
            _node_affinity_predicate(each) for key in pod.claims if (each := known.volume_of(key))
        ]
        unbound = _unbound_claims(pod, cluster)

        def filter_node(info: NodeInfo) -> Rejection | None:
            if info.node is None or not all(reaches(info.node) for reaches in bound):
                return self._rejection(ELSEWHERE)
            choices = _choose_volumes(unbound, info.node)
            return self._rejection(choices) if isinstance(choices, str) else None

        return filter_node

    def reserve(self, pod: PodInfo, node: Node, cluster: ClusterView) -> PreBindStep | None:
        """Assume a volume or a selected node for each unbound PVC; return the PreBind writes."""
        known = cluster.claimable
        choices = _choose_volumes(_unbound_claims(pod, cluster), node)
        if isinstance(choices, str):
            raise PreBindError(choices)
        for choice in choices:
            _assume_volume(choice, pod.uid, node.metadata.name, known)
        work = partial(_bind_volumes, choices, node, known)
        return PreBindStep(self.name, work, self.timeout_s) if choices else None

    def unreserve(self, pod: PodInfo, cluster: ClusterView) -> None:
        """Release nothing: a volume may hold data as soon as it is bound."""

    def _rejection(self, reason: str) -> Rejection:
        return Rejection(self.name, (reason,), resolvable=False)


def _why_volume_unusable(pod: Pod, volume: Volume, known: ClaimCaches) -> str:
    """Return why a volume keeps the pod from every node, "" if it does not."""
    if not (name := volume.claim_name(pod.metadata)):
        return ""
    claim = known.claims.get(f"{pod.metadata.namespace}/{name}")
    what = f'persistentvolumeclaim "{name}"'
    if claim is None:
        awaited = f"waiting for ephemeral volume controller to create the {what}"
        return awaited if volume.ephemeral else f"{what} not found"
    bound_to = claim.spec.volume_name
    storage_class = known.storage_classes.get(claim.class_name) or StorageClass()
    checks = (
        (
            claim.status.phase == "Lost",
            f'{what} bound to non-existent persistentvolume "{bound_to}"',
        ),
        (claim.metadata.deleting, f"{what} is being deleted"),
        (True, why_held(claim.metadata, known.volumes.get(bound_to))),
        (volume.ephemeral, why_not_claim_owner(pod.metadata, "PVC", claim.metadata)),
        (claim.bound and known.volumes.get(bound_to) is None, VOLUME_GONE),
        (not claim.bound and (bound_to or not storage_class.waits_for_consumer), UNBOUND),
    )
    return next((why for wrong, why in checks if wrong and why), "")


def _node_affinity_predicate(volume: PersistentVolume) -> NodeTest:
    return compile_node_selector(volume.spec.node_affinity.required)


class _UnboundClaim:
    """An unbound WaitForFirstConsumer claim, with the facts that are equal for all nodes."""

    def __init__(self, claim: PersistentVolumeClaim, known: ClaimCaches, *, fenced: bool) -> None:
        self.claim = claim
        self._selected = claim.metadata.annotations.get(SELECTED_NODE, "")
        self._class = known.storage_classes.get(claim.class_name) or StorageClass()
        found = [] if self._selected else candidates(claim, known.volumes.values(), fenced=fenced)
        self.volumes = [(volume, _node_affinity_predicate(volume)) for volume in found]
        self._reserved = any(volume.names(claim.metadata) for volume in found)
        driver = known.csi_drivers.get(self._class.provisioner)
        self._room = (
            _selectors_with_capacity(claim, known)
            if driver and driver.spec.storage_capacity
            else None
        )

    def why_not_provisioned(self, node: Node) -> str:
        labels = node.metadata.labels
        if self._selected:
            return "" if self._selected == node.metadata.name else NO_VOLUME
        if (
            self._reserved
            or self._class.provisioner == NO_PROVISIONER
            or not self._allows_topology(labels)
        ):
            return NO_VOLUME
        full = self._room is not None and not any(where.matches(labels) for where in self._room)
        return NO_SPACE if full else ""

    def _allows_topology(self, labels: Mapping[str, str]) -> bool:
        terms = [term.match_label_expressions for term in self._class.allowed_topologies]
        return not terms or any(
            term and all(labels.get(each.key) in each.values for each in term) for term in terms
        )


def _selectors_with_capacity(
    claim: PersistentVolumeClaim, known: ClaimCaches
) -> list[LabelSelector]:
    """Return the node selectors of the CSIStorageCapacities that have room for `claim`."""
    return [
        each.node_topology.compiled()
        for each in known.capacities.values()
        if each.storage_class_name == claim.class_name
        and each.node_topology is not None
        and parse_whole_units(str(each.maximum_volume_size or each.capacity or 0))
        >= claim.requested_bytes
    ]


def _unbound_claims(pod: PodInfo, cluster: ClusterView) -> list[_UnboundClaim]:
    known = cluster.claimable
    fenced = is_fenced(cluster.namespace_labels(pod.pod.metadata.namespace))
    claims = (claim for key in pod.claims if (claim := known.claims.get(key)) and not claim.bound)
    return [
        _UnboundClaim(claim, known, fenced=fenced)
        for claim in sorted(claims, key=lambda c: c.requested_bytes)
    ]


def _choose_volumes(unbound: Sequence[_UnboundClaim], node: Node) -> list[_VolumeChoice] | str:
    """Return each claim's volume on the node, or the reason why a claim gets none."""
    choices: list[_VolumeChoice] = []
    for each in unbound:
        there = (volume for volume, reaches in each.volumes if reaches(node))
        volume = next((v for v in there if all(v is not c.volume for c in choices)), None)
        if volume is None and (why := each.why_not_provisioned(node)):
            return why
        choices.append(_VolumeChoice(each.claim, volume))
    return choices


def _assume_volume(choice: _VolumeChoice, pod_uid: str, node: str, known: ClaimCaches) -> None:
    claim, volume = choice
    meta = claim.metadata
    if volume is None:
        selected = replace(meta, annotations=meta.annotations | {SELECTED_NODE: node})
        known.claims.assume(pod_uid, meta.key, replace(claim, metadata=selected))
    else:
        ref = ObjectReference(namespace=meta.namespace, name=meta.name, uid=meta.uid)
        taken = replace(volume, spec=replace(volume.spec, claim_ref=ref))
        known.volumes.assume(pod_uid, volume.metadata.name, taken)


async def _bind_volumes(
    choices: Sequence[_VolumeChoice], node: Node, known: ClaimCaches, writer: PreBindWriter
) -> None:
    for choice in choices:
        while not await _write_binding(choice, node.metadata.name, known, writer):
            pass  # somebody else changed the object, and the watch has shown it by now
    while waiting := [choice for choice in choices if not _is_bound(choice, node, known)]:
        claims = [_watched_claim(choice, known) for choice in waiting]
        volumes = [c.volume.metadata.name for c in waiting if c.volume is not None]
        volumes += [claim.spec.volume_name for claim in claims]
        await writer.wait_for_change(
            *((PERSISTENT_VOLUME_CLAIM, claim.metadata.key) for claim in claims),
            *((PERSISTENT_VOLUME, name) for name in volumes),
        )


def _watched_claim(choice: _VolumeChoice, known: ClaimCaches) -> PersistentVolumeClaim:
    meta = choice.claim.metadata
    claim = known.claims.watched.get(meta.key)
    if claim is None or claim.metadata.uid != meta.uid or claim.metadata.deleting:
        raise PreBindError(f'binding volumes: persistentvolumeclaim "{meta.name}" was deleted')
    return claim


async def _write_binding(
    choice: _VolumeChoice, node: str, known: ClaimCaches, writer: PreBindWriter
) -> bool:
    """Patch the chosen volume's `claimRef`, or else the claim's selected-node annotation.

    A value that is set already stays. Return False after a conflict.
    """
    claim = _watched_claim(choice, known).metadata
    if choice.volume is None:
        body = {"metadata": {"annotations": {SELECTED_NODE: node}}}
        chosen = claim.annotations.get(SELECTED_NODE)
        return bool(chosen) or await writer.patch(PERSISTENT_VOLUME_CLAIM, claim, body)
    volume = known.volumes.watched.get(choice.volume.metadata.name)
    if volume is None or volume.spec.claim_ref is not None:
        return True
    return await writer.patch(PERSISTENT_VOLUME, volume.metadata, claim_ref_patch(volume, claim))


def _is_bound(choice: _VolumeChoice, node: Node, known: ClaimCaches) -> bool:
    """Tell whether the claim is bound to a volume that `node` reaches.

    Raise PreBindError if that can no longer happen.
    """
    claim = _watched_claim(choice, known)
    here = node.metadata.name
    if claim.bound:
        volume = known.volumes.watched.get(claim.spec.volume_name)
        if volume is None or _node_affinity_predicate(volume)(node):
            return volume is not None
        why = f'pv "{volume.metadata.name}" node affinity doesn\'t match node "{here}"'
    elif choice.volume is None:
        if claim.metadata.annotations.get(SELECTED_NODE) == here:
            return False
        why = f'provisioning failed for PVC "{claim.metadata.name}"'
    else:
        volume = known.volumes.watched.get(choice.volume.metadata.name)
        if volume is not None and volume.names(claim.metadata):
            return False
        why = f'ClaimRef got reset for pv "{choice.volume.metadata.name}"'
    raise PreBindError(f"binding volumes: {why}")
