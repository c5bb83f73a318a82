"""Decides how long the history keeps the values that Secrets have lost. Pure.

The history's changes have no values of Secrets. But `wherry undo` can bring a deleted volume back
for a day, and the database in it needs its password. So each version of a Secret that is replaced
or deleted gets a block of its own, which is encrypted as the store's Secrets are. No change refers
to that block, so no route serves it: only a reader of the file gets it, who can read the store too.
"""

from collections import defaultdict, deque
from collections.abc import Iterable
from typing import Final

import msgspec

KEEP_S: Final = 86_400
_MAX_BYTES: Final = 32 << 20
_SHARE_OF_HISTORY: Final = 8
ROW_BYTES: Final = 200
"""About what a version takes in the file besides its block."""


class SecretValue(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A version of a Secret, which was replaced or deleted at `time` (microseconds)."""

    time: int
    key: str
    revision: int
    is_deleted: bool
    size_bytes: int

    @property
    def block(self) -> int:
        """The id of its block. Those of changes are positive."""
        return -self.time


def byte_limit(history_bytes: int) -> int:
    """Return the room for the values in a history of at most `history_bytes`."""
    return min(_MAX_BYTES, history_bytes // _SHARE_OF_HISTORY)


def over_limit(values: Iterable[SecretValue], limit_bytes: int) -> list[SecretValue]:
    """Return the values to drop, so that the others fit.

    The namespace that keeps most loses first, so that one busy program cannot take everybody's
    protection. It loses replaced versions before those of deleted Secrets, and the oldest first.
    """
    queues = defaultdict[str, deque[SecretValue]](deque)
    sizes = defaultdict[str, int](int)
    for each in sorted(values, key=lambda each: (each.is_deleted, each.time)):
        namespace = each.key.rpartition("/")[0]
        queues[namespace].append(each)
        sizes[namespace] += each.size_bytes
    excess = sum(sizes.values()) - limit_bytes
    dropped = []
    while excess > 0:
        largest = max(sizes, key=sizes.__getitem__)
        dropped.append(value := queues[largest].popleft())
        sizes[largest] -= value.size_bytes
        excess -= value.size_bytes
    return dropped
