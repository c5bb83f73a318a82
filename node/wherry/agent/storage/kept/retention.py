"""Decides which kept volumes a node erases. Pure.

When there are too many, or the disk lacks room, the namespace that keeps most gives up its oldest.
With 5 GiB to free:

    ci     4 GiB (09:00), 3 GiB (10:00), 1 GiB (11:00)
    shop   2 GiB (08:00)

ci keeps 8 GiB and loses the first, then keeps 4 GiB and loses the second. The volume of shop stays,
although it is the oldest. Displaced files are never chosen, but count for their namespace.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final

from wherry.api.volumes.kept import KeptVolume

MAX_KEPT: Final = 256
"""Deleted volumes on one node."""
MAX_DISPLACED: Final = 64
"""Displaced volumes of one namespace on one node, beyond which a restore is refused."""
RESERVE_S: Final = 3600.0
"""For how long the start of a restore delays the expiry."""
_RESTORED_S: Final = 30 * 24 * 3600.0
"""For how long the record of an interrupted restore stays; it has no files."""


def expiry(volume: KeptVolume, keep_s: float) -> float | None:
    """Return when a volume expires under the node's present setting; None for never."""
    if volume.restored_into:
        return max(volume.deleted_at, volume.reserved_until) + _RESTORED_S
    return None if volume.displaced else max(volume.deleted_at + keep_s, volume.reserved_until)


def expired(volumes: Sequence[KeptVolume], now: float) -> list[KeptVolume]:
    """Return the volumes whose time is over."""
    return [each for each in volumes if each.expires_at is not None and each.expires_at <= now]


def over_limit(volumes: Sequence[KeptVolume]) -> list[KeptVolume]:
    """Return the volumes to erase so that `MAX_KEPT` are left."""
    excess = sum(not each.displaced for each in volumes) - MAX_KEPT
    return _choose(volumes, excess, lambda _: 1)


def to_free(volumes: Sequence[KeptVolume], size_bytes: int, inodes: int) -> list[KeptVolume]:
    """Return the volumes to erase for `size_bytes` of space, or if that is 0, for `inodes`."""
    with_files = [each for each in volumes if not each.restored_into]
    if size_bytes > 0:
        return _choose(with_files, size_bytes, lambda each: each.size_bytes or 0)
    return _choose(with_files, inodes, lambda each: each.inodes)


def _choose(
    volumes: Sequence[KeptVolume], needed: int, weight: Callable[[KeptVolume], int]
) -> list[KeptVolume]:
    totals = Counter[str]()
    for each in volumes:
        totals[each.namespace] += weight(each)
    left = [each for each in volumes if not each.displaced]
    chosen = []
    while needed > 0 and left:
        first = min(left, key=lambda v: (-totals[v.namespace], v.reserved_until, v.deleted_at))
        left.remove(first)
        chosen.append(first)
        totals[first.namespace] -= weight(first)
        needed -= weight(first)
    return chosen
