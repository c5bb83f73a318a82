r"""`Plan`: a write as a value, computed from the current object and performed as one transaction.

Pure.

    Current --(transform)--> Plan --(compares hold)--> one revision of the store
                                  \+-(not)--> read again, transform again

A transform may run several times; it must have no effect besides its plan.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import msgspec

from wherry.api.errors import StatusError
from wherry.apiserver.cache.storage import decode
from wherry.store.kv import Compare, KeyValue, Op, Put


class Stale(KeyValue, frozen=True, gc=False):
    """Stored with another encryption key than a write would use: an update writes it even unchanged."""


class Current(msgspec.Struct, frozen=True):
    """An object as the store has it (`fresh`), or as the cache believes."""

    key: bytes
    value: bytes
    revision: int
    fresh: bool
    stale: bool = False

    def decode(self) -> dict[str, Any]:
        """Return a fresh dict with the resourceVersion in it."""
        obj = decode(self.value)
        obj["metadata"]["resourceVersion"] = str(self.revision)
        return obj


Lost = Callable[[], StatusError]


class Guard(msgspec.Struct, frozen=True):
    """A condition of a plan besides the object's own revision.

    If the condition fails, the writer raises `lost()`, or without `lost` makes a new plan. `put` is
    written if all conditions hold.
    """

    compare: Compare
    lost: Lost | None = None
    put: Put | None = None


class Plan(msgspec.Struct, frozen=True):
    """`value` is written, None deletes; `also` is done in the same transaction."""

    value: bytes | None
    guards: Sequence[Guard] = ()
    also: Sequence[Op] = ()
    lease: int = 0


Transform = Callable[[Current], Awaitable[Plan]]
