"""The backup controller's view of the cluster, and which node has a claim's files. Pure."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from wherry.api import local_path
from wherry.api.errors import (
    ServiceUnavailableError,
    TimeoutStatusError,
    UnavailableError,
    WherryError,
)
from wherry.api.objects import LabelSelector, Node, ObjectMeta, Pod, View
from wherry.api.objects.storage import PersistentVolume, PersistentVolumeClaim
from wherry.api.volumes import backup
from wherry.api.volumes.backup import BackupTask

COMMAND: Final = "k8up.io/backupcommand"
NO_API: Final = (UnavailableError, ServiceUnavailableError, TimeoutStatusError)
"""The errors after which a task begins again, since no API server has answered."""
_OUT_OF_SERVICE: Final = "node.kubernetes.io/out-of-service"


class TaskError(WherryError):
    """A BackupTask has failed; the message goes into its status."""


class DataObject(View, frozen=True, kw_only=True):
    """The `metadata` and `data` of a ConfigMap or Secret; Secret values stay in base64."""

    metadata: ObjectMeta = ObjectMeta()
    data: dict[str, str] = {}


class _BudgetSpec(View, frozen=True, kw_only=True):
    selector: LabelSelector | None = None


class _BudgetStatus(View, frozen=True, kw_only=True):
    disruptions_allowed: int = 0
    current_healthy: int = 0
    desired_healthy: int = 0
    expected_pods: int = 0


class DisruptionBudget(View, frozen=True, kw_only=True):
    """A PodDisruptionBudget, with the counts that its controller reports."""

    metadata: ObjectMeta = ObjectMeta()
    spec: _BudgetSpec = _BudgetSpec()
    status: _BudgetStatus = _BudgetStatus()

    def selects(self, pod: Pod) -> bool:
        """Tell whether the budget applies to `pod`."""
        if self.spec.selector is None or pod.metadata.namespace != self.metadata.namespace:
            return False
        return self.spec.selector.compiled().matches(pod.metadata.labels)

    def never_allows(self, count: int) -> bool:
        """Tell whether it forbids `count` disruptions even while all its pods are healthy."""
        return self.status.expected_pods - count < self.status.desired_healthy

    def is_time_to_stop(self, count: int) -> bool:
        """Tell whether it allows `count` disruptions; if it never does, whether no pod is down."""
        if self.never_allows(count):
            return self.status.current_healthy >= self.status.expected_pods
        return self.status.disruptions_allowed >= count


def is_node_usable(node: Node | None) -> bool:
    """Tell whether `node` exists, is Ready, and has no `out-of-service` taint."""
    if node is None or any(taint.key == _OUT_OF_SERVICE for taint in node.spec.taints):
        return False
    return node.ready


def why_not_backed_up(volume: PersistentVolume) -> str:
    """Return why a PersistentVolume's files cannot be backed up, or "" if they can.

    Only a `local` or `hostPath` directory on a node can.
    """
    spec = volume.spec
    if spec.volume_mode == "Block":
        what = "a block device"
    elif spec.host_path is not None and spec.host_path.type[:9] not in ("", "Directory"):
        what = f"a hostPath of the type {spec.host_path.type}"
    elif spec.local is None and spec.host_path is None:
        what = f"of the CSI driver {spec.csi.driver}" if spec.csi else "not a directory on a node"
    else:
        return ""
    return (
        f"its files are not backed up, because its volume is {what}; save them in another way, "
        f"and annotate the PVC with {backup.INCLUDE}=false"
    )


def pods_by_claim(pods: Iterable[Pod]) -> dict[str, list[Pod]]:
    """Return the pods by the keys of the claims that they name."""
    users = defaultdict(list)
    for pod in pods:
        for key in pod.claim_keys:
            users[key].append(pod)
    return users


@dataclass(frozen=True, slots=True)
class BackupClusterView:
    """The backup controller's cached objects by key; `users` maps a PVC's key to its pods."""

    claims: Mapping[str, PersistentVolumeClaim]
    volumes: Mapping[str, PersistentVolume]
    nodes: Mapping[str, Node]
    users: Mapping[str, Sequence[Pod]]
    tasks: Mapping[str, BackupTask]
    budgets: Mapping[str, DisruptionBudget] = field(default_factory=dict)

    def bound_volume(self, claim: PersistentVolumeClaim) -> PersistentVolume | None:
        """Return the PersistentVolume to which `claim` is bound, or None."""
        volume = self.volumes.get(claim.spec.volume_name)
        return volume if volume and claim.bound and volume.names(claim.metadata) else None

    def nodes_matching_affinity(self, volume: PersistentVolume) -> list[str]:
        """Return the names of the nodes that match a PersistentVolume's `nodeAffinity`."""
        wanted = volume.spec.node_affinity.required
        return sorted(n for n, v in self.nodes.items() if not wanted or wanted.matches(v.metadata))

    def node_with_files(self, volume: PersistentVolume) -> str:
        """Return the name of the node that has a volume's files; "" if it is not known."""
        if owner := local_path.owner(volume.metadata.annotations):
            return owner
        ran = [pod for pod in self.users.get(volume.claim_key, ()) if pod.status.phase != "Pending"]
        used_on = volume.metadata.annotations.get(backup.USED_ON, "")
        reaching = self.nodes_matching_affinity(volume)
        if used_on in self.nodes and used_on not in reaching:
            used_on = ""
        nodes = sorted({pod.spec.node_name for pod in ran if not pod.finished})
        nodes = nodes or ([used_on] if used_on else sorted({pod.spec.node_name for pod in ran}))
        if nodes:
            return used_on if used_on in nodes else nodes[0]
        return reaching[0] if len(reaching) == 1 else ""

    def backs_up_files(self, claim: PersistentVolumeClaim) -> bool:
        """Tell whether backups of `claim` include its files: a node directory, not opted out."""
        volume = self.bound_volume(claim)
        return not (
            volume is None
            or why_not_backed_up(volume)
            or backup.left_out(claim.metadata.annotations)
        )

    def pods_with_dump_command(self, claim: PersistentVolumeClaim) -> list[Pod]:
        """Return the pods whose `k8up.io/backupcommand` output is saved with `claim`.

        A pod's dump belongs to its first claim, and only one pod of each controller is chosen.
        """
        found = {}
        for pod in sorted(self.users.get(claim.metadata.key, ()), key=lambda each: each.ready):
            meta = pod.metadata
            if (
                pod.active
                and COMMAND in meta.annotations
                and pod.claim_keys[0] == claim.metadata.key
            ):
                found[meta.controller.uid if meta.controller else meta.uid] = pod
        return list(found.values())

    def companion_claims(self, claim: PersistentVolumeClaim) -> list[str]:
        """Return the names of the other claims that are copied at the same moment as `claim`.

        A set is formed by the claims that share a pod, also through a third, unless they accept a
        live copy. While no pod names a claim, its annotation tells which those were.
        """
        unread = [claim]
        found: set[str] = set()
        while unread:
            meta = (one := unread.pop()).metadata
            if meta.name in found or not self._joins_sets(one):
                continue
            found.add(meta.name)
            pods = [pod for pod in self.users.get(meta.key, ()) if not pod.finished]
            keys = [key for pod in pods for key in pod.claim_keys]
            unread += [self.claims[key] for key in keys if key in self.claims]
            unread += [] if pods else self._noted_companions(one)
        return sorted(found - {claim.metadata.name})

    def _noted_companions(self, claim: PersistentVolumeClaim) -> list[PersistentVolumeClaim]:
        """Return the claims that last shared a pod with `claim`, which has no pod now.

        Unless it asks for a stop, those are left out that have gone to another pod or node since.
        Otherwise a PVC from which data was once migrated would stay in its successor's set.
        """
        meta = claim.metadata
        names = backup.own_annotations(meta).get(backup.SET, "").split(",")
        keys = (f"{meta.namespace}/{name}" for name in names)
        noted = [self.claims[key] for key in keys if key in self.claims]
        if backup.copy_kind(meta.annotations) == "stopped":
            return noted
        return [
            other
            for other in noted
            if all(pod.finished for pod in self.users.get(other.metadata.key, ()))
            and self._node_of(other) == self._node_of(claim)
        ]

    def _node_of(self, claim: PersistentVolumeClaim) -> str:
        volume = self.bound_volume(claim)
        return self.node_with_files(volume) if volume else ""

    def _joins_sets(self, claim: PersistentVolumeClaim) -> bool:
        meta = claim.metadata
        kind = backup.copy_kind(meta.annotations)
        if kind == "live" or meta.deleting or not self.backs_up_files(claim):
            return False
        if kind == "stopped":
            return True
        return not backup.is_ephemeral(meta) and not self._is_shared_by_nodes(claim)

    def _is_shared_by_nodes(self, claim: PersistentVolumeClaim) -> bool:
        """Tell whether pods of several nodes use a claim; no node could pause all their PVCs."""
        pods = self.users.get(claim.metadata.key, ())
        return len({pod.spec.node_name for pod in pods if pod.active} - {""}) > 1

    def one_of_each_set(
        self, claims: Iterable[PersistentVolumeClaim]
    ) -> list[PersistentVolumeClaim]:
        """Return `claims` without those that the backup of an earlier one saves too."""
        found: list[PersistentVolumeClaim] = []
        covered: set[str] = set()
        for claim in claims:
            if claim.metadata.key not in covered:
                found.append(claim)
                covered.update(
                    f"{claim.metadata.namespace}/{n}" for n in self.companion_claims(claim)
                )
        return found

    def claims_to_back_up(self) -> list[PersistentVolumeClaim]:
        """Return the PVCs that the nightly backup saves, which excludes ephemeral ones.

        An ephemeral claim is deleted with the pod that owns it.
        """
        return [
            claim
            for _, claim in sorted(self.claims.items())
            if not claim.metadata.deleting
            and not backup.is_ephemeral(claim.metadata)
            and (self.backs_up_files(claim) or self.pods_with_dump_command(claim))
        ]
