"""Decides which BackupTasks run now, and why the others wait. Pure.

A task may run for hours, and is never interrupted for another. So one namespace cannot take the
last place of an action, and a free place goes to the namespace that has the fewest.
"""

from collections import Counter
from collections.abc import Collection, Iterator
from typing import Final

from wherry.addons.backup.replica_turns import overruled_budgets, replica_groups
from wherry.addons.backup.views import BackupClusterView
from wherry.api.volumes.backup import BackupTask

AT_ONCE: Final = {"Backup": 3, "Restore": 5, "List": 3, "Verify": 2}
"""Tasks that run at the same time, by action; one namespace gets one place less."""


def schedule_tasks(
    world: BackupClusterView, running: Collection[str], blocked: Collection[str]
) -> Iterator[tuple[BackupTask, str]]:
    """Yield each task that has not begun, with why it waits; "" means that it starts now.

    `running` has the uids of the running tasks, and `blocked` the actions that may not start.

    Of the backups and restores of one claim or set, one runs at a time, and a restore goes first.
    So it is with the backups that stop or pause replicas (`replica_turns.py`).
    The task that saves everything only waits for others, so it takes no place.
    """
    taken: Counter[tuple[str, str]] = Counter()
    busy: set[tuple[str, str, str]] = set()
    for task in _tasks_in_fair_order(world, running):
        action = task.spec.action
        namespace = task.metadata.namespace
        needs = _exclusive_claims(world, task)
        places = AT_ONCE[action]
        why = ""
        replicas = _stopped_groups(world, task)
        takes_place = bool(task.spec.claim) or action == "List"
        if task.metadata.uid not in running:
            if action in blocked:
                why = "for the repository's prune or check"
            elif needs & busy:
                why = "for another task of the PVC"
            elif replicas & busy:
                why = "for the backup of another replica"
            elif takes_place and taken[action, namespace] >= places - 1:
                why = f"for a free slot: a namespace runs {places - 1} {action} task(s) at a time"
            elif takes_place and taken[action, ""] >= places:
                why = f"for a free slot: the cluster runs {places} {action} tasks at a time"
            yield task, why and f"waiting {why}"
        if not why:
            busy |= needs | replicas
            taken.update([(action, namespace), (action, "")] if takes_place else [])


def _tasks_in_fair_order(world: BackupClusterView, running: Collection[str]) -> list[BackupTask]:
    """Return the unfinished tasks: running ones, restores, and then each namespace's next in turn.

    Within a namespace, a task that an earlier leader began is first, since its pods may be stopped,
    and one that overrules a PodDisruptionBudget is last.
    """

    def priority_key(task: BackupTask) -> tuple[bool, bool, bool, bool, str, str]:
        meta = task.metadata
        claim = world.claims.get(f"{meta.namespace}/{task.spec.claim}")
        return (
            meta.uid not in running,
            task.spec.action != "Restore",
            task.status.phase != "Running",
            bool(claim and overruled_budgets(world, claim)),
            meta.creation_timestamp or "",
            meta.name,
        )

    tasks = sorted((each for each in world.tasks.values() if not each.ended), key=priority_key)
    counts: Counter[tuple[str, str]] = Counter()
    turn = {}
    for task in tasks:
        counts[queue := (task.spec.action, task.metadata.namespace)] += 1
        turn[task.metadata.uid] = counts[queue]
    return sorted(tasks, key=lambda task: (priority_key(task)[:2], turn[task.metadata.uid]))


def _exclusive_claims(world: BackupClusterView, task: BackupTask) -> set[tuple[str, str, str]]:
    """Return what a task needs for itself, as (namespace, claim, use)."""
    namespace = task.metadata.namespace
    names = [task.spec.claim]
    if task.spec.action in ("List", "Verify"):
        return {(namespace, task.spec.claim, task.spec.action)}
    if claim := world.claims.get(f"{namespace}/{task.spec.claim}"):
        names += world.companion_claims(claim)
    return {(namespace, name, "files") for name in names}


def _stopped_groups(world: BackupClusterView, task: BackupTask) -> set[tuple[str, str, str]]:
    """Return the groups of replicas of which a backup halts one, as (namespace, uid, use)."""
    namespace = task.metadata.namespace
    claim = world.claims.get(f"{namespace}/{task.spec.claim}")
    if claim is None or task.spec.action != "Backup":
        return set()
    return {(namespace, uid, "replicas") for uid in replica_groups(world, claim)}
