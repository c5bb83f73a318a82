"""Decides which kept volumes a node erases. Pure.

When there are too many, or the disk lacks room, the namespace that keeps most gives up its oldest.
With 5 GiB to free:

    ci     4 GiB (09:00), 3 GiB (10:00), 1 GiB (11:00)
    shop   2 GiB (08:00)

ci keeps 8 GiB and loses the first, then keeps 4 GiB and loses the second. The volume of shop stays,
although it is the oldest. Displaced files are never chosen, but count for their namespace.

Three rules limit that:

* A deletion is *fresh* for an hour, in which its owner most likely notices a mistake. Fresh ones go
  last, and only when eviction is near.
* Nothing goes unless that ends the shortage. A volume that the others make needless stays.
* A tenant gains nothing by deleting a volume that she has just filled, or hundreds of them: what
  was deleted during the shortage does not go last, and neither does more than `MAX_FRESH` of a
  namespace.
"""

from collections import Counter
from collections.abc import Callable, Collection, Sequence
from typing import Final, NamedTuple

from wherry.api.volumes.kept import KeptVolume

MAX_KEPT: Final = 256
"""Deleted volumes on one node."""
MAX_DISPLACED: Final = 64
"""Displaced volumes of one namespace on one node, beyond which a restore is refused."""
MAX_FRESH: Final = 16
FRESH_S: Final = 3600.0
RESERVE_S: Final = 3600.0
"""For how long the start of a restore delays the expiry."""
_RESTORED_S: Final = 30 * 24 * 3600.0
"""For how long the record of an interrupted restore stays; it has no files."""
_JITTER_S: Final = 1.0

Weight = Callable[[KeptVolume], int]


class Shortage(NamedTuple):
    """What a disk lacks to reach some level of free space."""

    size_bytes: int = 0
    inodes: int = 0


class Shortages(NamedTuple):
    """What a disk lacks to reach each level, from the highest to the lowest.

    Attributes:
        margin: Room for a fast writer.
        near: Just above eviction.
        eviction: The eviction thresholds.
        store: What the store on that disk needs to accept writes.
    """

    margin: Shortage = Shortage()
    near: Shortage = Shortage()
    eviction: Shortage = Shortage()
    store: Shortage = Shortage()


def expiry(volume: KeptVolume, keep_s: float, now: float, uptime_s: float) -> float | None:
    """Return when a volume expires under the node's present setting; None for never."""
    if volume.restored_into:
        keep_s = _RESTORED_S + max(volume.reserved_until - volume.deleted_at, 0)
    elif volume.displaced:
        return None
    by_date = max(volume.deleted_at + keep_s, volume.reserved_until)
    by_uptime = now + volume.uptime_s + keep_s - uptime_s
    return by_uptime if by_uptime > by_date + _JITTER_S else by_date


def expired(volumes: Sequence[KeptVolume], now: float) -> list[KeptVolume]:
    """Return the volumes whose time is over."""
    return [each for each in volumes if each.expires_at is not None and each.expires_at <= now]


def over_limit(volumes: Sequence[KeptVolume], uptime_s: float) -> list[KeptVolume]:
    """Return the volumes to erase so that `MAX_KEPT` are left."""
    excess = sum(not each.displaced for each in volumes) - MAX_KEPT
    return _choose(volumes, excess, lambda _: 1, last=_newest(_fresh(volumes, uptime_s)))


def to_free(
    volumes: Sequence[KeptVolume], shortages: Shortages, uptime_s: float, near_since_s: float
) -> list[KeptVolume]:
    """Return the volumes to erase so that the disk reaches the highest level that it can.

    `near_since_s` is the uptime since which eviction has been near.
    """
    with_files = [each for each in volumes if not each.restored_into]
    fresh = _fresh(with_files, uptime_s)
    last = _newest([each for each in fresh if each.uptime_s < near_since_s])
    for weight, (margin, *urgent) in (
        (_size, [each.size_bytes for each in shortages]),
        (_inodes, [each.inodes for each in shortages]),
    ):
        for needed in urgent:
            if chosen := _choose(with_files, needed, weight, last=last):
                return chosen
        # The space of fresh volumes is part of the margin, because it can be freed in time.
        needed = margin - sum(map(weight, fresh))
        if chosen := _choose(with_files, needed, weight, never=fresh):
            return chosen
    return []


def _size(volume: KeptVolume) -> int:
    return volume.size_bytes or 0


def _inodes(volume: KeptVolume) -> int:
    return volume.inodes


def _fresh(volumes: Sequence[KeptVolume], uptime_s: float) -> list[KeptVolume]:
    return [each for each in volumes if not each.displaced and uptime_s < each.uptime_s + FRESH_S]


def _newest(volumes: Sequence[KeptVolume]) -> set[KeptVolume]:
    """Return the `MAX_FRESH` last deletions of each namespace."""
    found = set()
    counts = Counter[str]()
    for each in sorted(volumes, key=lambda each: -each.uptime_s):
        counts[each.namespace] += 1
        if counts[each.namespace] <= MAX_FRESH:
            found.add(each)
    return found


def _choose(
    volumes: Sequence[KeptVolume],
    needed: int,
    weight: Weight,
    *,
    last: Collection[KeptVolume] = (),
    never: Collection[KeptVolume] = (),
) -> list[KeptVolume]:
    """Return volumes that weigh `needed` together; none if all of them weigh less."""
    totals = Counter[str]()
    for each in volumes:
        totals[each.namespace] += weight(each)
    left = [each for each in volumes if not each.displaced and each not in never]
    if sum(map(weight, left)) < needed:
        return []
    chosen = []
    while needed > 0:
        first = min(
            left, key=lambda v: (v in last, -totals[v.namespace], v.reserved_until, v.deleted_at)
        )
        left.remove(first)
        chosen.append(first)
        totals[first.namespace] -= weight(first)
        needed -= weight(first)
    for each in chosen[::-1]:
        if needed + weight(each) <= 0:
            chosen.remove(each)
            needed += weight(each)
    return chosen
