"""Finds the pods and ControllerRevisions of a DaemonSet or StatefulSet, and adopts orphans.

Pure.
"""

from collections.abc import Callable, Iterable
from typing import Any, Final

from msgspec.structs import replace

from wherry.api.kinds import CONTROLLER_REVISION, POD, Kind
from wherry.api.objects import Pod
from wherry.control.framework import (
    CONTROLLER_UID,
    NOTHING,
    ORPHANS,
    Action,
    Caches,
    Environment,
    Index,
    Result,
    controller_uid_index,
    orphan_index,
)
from wherry.controllers.views import ControllerRevision, DaemonSet, StatefulSet
from wherry.controllers.workload.ownership import adopt_and_release, owner_still_exists
from wherry.controllers.workload.revision_history import revision_name, split_revisions

INDICES: Final = tuple(
    Index(kind, name, keys_of)
    for kind in (POD, CONTROLLER_REVISION)
    for name, keys_of in ((CONTROLLER_UID, controller_uid_index), (ORPHANS, orphan_index))
)
Dependents = tuple[list[Pod], list[ControllerRevision]]


async def dependents_of(
    kind: Kind,
    owner: DaemonSet | StatefulSet,
    env: Environment,
    *,
    adoptable: Callable[[Pod], bool] = lambda _pod: True,
) -> Dependents | Result:
    """Return the owner's pods and revisions, or a result that first adopts or releases some.

    The revisions may include one that `_borrow_revision` has taken from a predecessor.

    Args:
        kind: Kind of the owner.
        owner: The owner.
        env: The caches and API access of this reconcile.
        adoptable: Whether a pod that matches the selector can be one of the owner's.
    """
    selector = owner.spec.selector.compiled()
    found: list[list[Any]] = []
    claims: list[Action] = []
    for dependent in (POD, CONTROLLER_REVISION):
        cache = env.caches[dependent]
        orphans: Iterable[Any] = cache.by_index(ORPHANS, owner.metadata.namespace)
        if dependent is POD:
            orphans = filter(adoptable, orphans)
        candidates = [*cache.by_index(CONTROLLER_UID, owner.metadata.uid), *orphans]
        mine, actions = adopt_and_release(kind, owner.metadata, selector, dependent, candidates)
        found.append(mine)
        claims += actions
    if not claims:
        pods, revisions = found
        if borrowed := _borrow_revision(kind, owner, revisions, env.caches):
            revisions.append(borrowed)
        return pods, revisions
    if env.current and await owner_still_exists(kind, owner.metadata, env):
        return Result(claims)  # count again when the cache shows them
    return NOTHING


def _borrow_revision(
    kind: Kind, owner: DaemonSet | StatefulSet, own: list[ControllerRevision], caches: Caches
) -> ControllerRevision | None:
    """Return a predecessor's revision that has the name and the template of the owner's next one.

    A set that is deleted and created again may find that revision before the garbage collector has
    orphaned or removed it. As in Kubernetes, this is no hash collision: with another hash, the
    controller would restart all the pods that it adopts.
    """
    meta = owner.metadata
    template = owner.spec.template
    name = revision_name(meta, template, owner.status.collision_count or 0)
    revision: ControllerRevision | None = caches[CONTROLLER_REVISION].get(
        f"{meta.namespace}/{name}"
    )
    if revision is None or (ref := revision.metadata.controller) is None:
        return None
    is_predecessors = ref.kind == kind.kind and ref.name == meta.name and ref.uid != meta.uid
    if not is_predecessors or split_revisions(template, [revision]).current is None:
        return None
    history = split_revisions(template, own)
    if history.current is not None:
        return None
    # With the highest number already, the revision needs no write from a set that does not own it.
    return replace(revision, revision=history.next_revision_number)
