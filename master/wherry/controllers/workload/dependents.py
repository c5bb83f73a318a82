"""Finds the pods and ControllerRevisions of a DaemonSet or StatefulSet, and adopts orphans.

Pure.
"""

from collections.abc import Callable, Iterable
from typing import Any, Final

from wherry.api.kinds import CONTROLLER_REVISION, POD, Kind
from wherry.api.objects import Pod
from wherry.control.framework import (
    CONTROLLER_UID,
    NOTHING,
    ORPHANS,
    Action,
    Environment,
    Index,
    Result,
    controller_uid_index,
    orphan_index,
)
from wherry.controllers.views import ControllerRevision, DaemonSet, StatefulSet
from wherry.controllers.workload.ownership import adopt_and_release, owner_still_exists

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
        return pods, revisions
    if env.current and await owner_still_exists(kind, owner.metadata, env):
        return Result(claims)  # count again when the cache shows them
    return NOTHING
