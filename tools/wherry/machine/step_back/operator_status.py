"""Finds the custom objects whose status differs from the saved one. Pure.

An operator may keep a decision only in a status. If a database has failed over since the snapshot,
the saved status names the old primary, and the operator would rewind the newer instance: rows would
be erased on a volume that the restore itself has not touched. So an object with volumes keeps its
present status, just as the volumes keep their files.
"""

from collections import defaultdict
from collections.abc import Iterator

from wherry.machine.step_back.plan_inputs import StoreState


def changed_statuses(now: StoreState, then: StoreState) -> Iterator[str]:
    """Yield the key of each custom object that has another status in `then`."""
    for key, actual in now.objects.items():
        saved = then.objects.get(key)
        if saved and saved.uid == actual.uid and saved.status != actual.status:
            yield key


def statuses_to_keep(now: StoreState | None, then: StoreState) -> dict[str, bytes]:
    """Return the present status of each such object that owns PVCs, or pods that mount any."""
    if now is None:
        return {}
    owners = defaultdict[str, tuple[str, ...]](tuple)
    owners.update((each.uid, each.owners) for each in now.objects.values())
    unread = [uid for each in now.objects.values() if each.claims for uid in each.owners]
    with_volumes = set[str]()
    while unread:
        if (uid := unread.pop()) not in with_volumes:
            with_volumes.add(uid)
            unread += owners[uid]
    changed = ((key, now.objects[key]) for key in changed_statuses(now, then))
    return {key: each.status for key, each in changed if each.uid in with_volumes}
