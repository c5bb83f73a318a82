"""Decides when a backup may stop or pause the pods of a PVC that has replicas. Pure.

Pods are replicas of each other if they share a controller or a PodDisruptionBudget; the uids of
these are a PVC's *groups*. For a database whose primary has a budget with `minAvailable: 1`:

    1. The replica's backup notes its groups on its PVC (`STOPPED`), stops the pod, and copies.
    2. The primary's backup waits in the queue, and then until the replica is Ready again.
    3. Its budget can never allow a disruption. The owner has asked for the stop, so it happens
       with a warning.

The note outlasts the pod, the task and the leader. So if a restart breaks a replica, no further
one is stopped. A replica that was down before holds up the others only through a budget.

A pause takes seconds and leaves the pod Ready. So backups that may pause only take turns in the
queue, and wait for no budget.
"""

from collections.abc import Iterator, Sequence

from wherry.addons.backup.views import BackupClusterView, DisruptionBudget
from wherry.api.objects import ObjectMeta, Pod
from wherry.api.objects.storage import PersistentVolumeClaim
from wherry.api.volumes import backup
from wherry.api.volumes.claim_hold import HOLD


def pods_to_stop(world: BackupClusterView, claim: PersistentVolumeClaim) -> list[Pod]:
    """Return the pods that a backup of `claim` and its set would stop."""
    return _pods_of_set(world, claim, "stopped")


def _pods_of_set(
    world: BackupClusterView, claim: PersistentVolumeClaim, *kinds: backup.CopyKind
) -> list[Pod]:
    """Return the pods of those claims in the set of `claim` that are copied in one of `kinds`."""
    if not world.backs_up_files(claim):
        return []
    namespace = claim.metadata.namespace
    others = (world.claims[f"{namespace}/{name}"] for name in world.companion_claims(claim))
    metas = (each.metadata for each in (claim, *others))
    keys = (meta.key for meta in metas if backup.copy_kind(meta.annotations) in kinds)
    pods = {pod.metadata.key: pod for key in keys for pod in world.users.get(key, ()) if pod.active}
    return list(pods.values())


def replica_groups(world: BackupClusterView, claim: PersistentVolumeClaim) -> set[str]:
    """Return the uids of the controllers and budgets of the pods that a backup stops or pauses."""
    pods = _pods_of_set(world, claim, "stopped", "crash-consistent")
    return {
        *_noted_groups(claim.metadata),
        *(owner.uid for pod in pods if (owner := pod.metadata.controller)),
        *(budget.metadata.uid for budget, _ in _budgets_with_counts(world, pods)),
    }


def overruled_budgets(world: BackupClusterView, claim: PersistentVolumeClaim) -> list[str]:
    """Return the budgets that forbid a backup's stop of `claim` even while all pods are healthy."""
    found = _budgets_with_counts(world, [pod for pod in pods_to_stop(world, claim) if pod.ready])
    return [
        budget.metadata.name
        for budget, count in found
        if budget.never_allows(count - _count_absent_replicas(world, budget))
    ]


def _count_absent_replicas(world: BackupClusterView, budget: DisruptionBudget) -> int:
    """Count the stopped pods that have no successor yet, which `expectedPods` may leave out."""
    return sum(
        budget.metadata.uid in _noted_groups(claim.metadata) and not world.users.get(key)
        for key, claim in world.claims.items()
    )


def why_stop_must_wait(world: BackupClusterView, claim: PersistentVolumeClaim) -> str:
    """Return why the pods of `claim` may not be stopped now, with a remedy; "" if they may."""
    namespace = claim.metadata.namespace
    groups = replica_groups(world, claim)
    if not (serving := [pod for pod in pods_to_stop(world, claim) if pod.ready]):
        return ""
    own = {claim.metadata.name, *world.companion_claims(claim)}
    for other in (each.metadata for each in world.claims.values()):
        is_replica = other.namespace == namespace and groups & _noted_groups(other)
        if is_replica and other.name not in own and not is_ready_again(world, other):
            return (
                f"the replica with PVC {other.name} is not Ready since its backup; if it is not "
                f"meant to return, remove that PVC's annotation {backup.STOPPED}"
            )
    for budget, count in _budgets_with_counts(world, serving):
        if not budget.is_time_to_stop(count):
            return (
                f"PodDisruptionBudget {budget.metadata.name} allows no disruption until more of "
                "its pods are Ready"
            )
    return ""


def is_ready_again(world: BackupClusterView, claim: ObjectMeta) -> bool:
    """Tell whether a stopped PVC is no longer held, and has a Ready pod."""
    pods = world.users.get(claim.key, ())
    return HOLD not in claim.annotations and any(pod.active and pod.ready for pod in pods)


def _noted_groups(claim: ObjectMeta) -> set[str]:
    return set(claim.annotations.get(backup.STOPPED, "").split())


def _budgets_with_counts(
    world: BackupClusterView, pods: Sequence[Pod]
) -> Iterator[tuple[DisruptionBudget, int]]:
    """Yield each budget that selects some of `pods`, and how many."""
    for budget in world.budgets.values() if pods else ():
        if count := sum(map(budget.selects, pods)):
            yield budget, count
