r"""`WritePlan`: a write as a value, computed from the current object and performed as one transaction.

Pure.

    CurrentObject --(transform)--> WritePlan --(compares hold)--> one revision of the store
                                       \+-(not)--> read again, transform again

A transform may run several times; it must have no effect besides its plan.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import msgspec

from wherry.api.errors import StatusError
from wherry.apiserver.cache.entry_codec import decode
from wherry.store.kv import Compare, KeyValue, Op, Put


class StaleEncryptedValue(KeyValue, frozen=True, gc=False):
    """A stored value that was not encrypted with the current write key.

    An update rewrites such a value even if the object does not change.
    """


class CurrentObject(msgspec.Struct, frozen=True):
    """An object's stored value and revision: from the store if `fresh`, else from the cache."""

    key: bytes
    value: bytes
    revision: int
    fresh: bool
    stale: bool = False

    def decode(self) -> dict[str, Any]:
        """Decode the value into a new dict, with `metadata.resourceVersion` set."""
        obj = decode(self.value)
        obj["metadata"]["resourceVersion"] = str(self.revision)
        return obj


Lost = Callable[[], StatusError]


class TxnGuard(msgspec.Struct, frozen=True):
    """A further condition of a write's transaction, besides the object's own revision.

    If the condition fails, the writer raises `lost()`, or without `lost` makes a new plan. `put` is
    written if all conditions hold. With `in_dry_run`, a dry run raises `lost()` too.
    """

    compare: Compare
    lost: Lost | None = None
    put: Put | None = None
    in_dry_run: bool = False


class WritePlan(msgspec.Struct, frozen=True):
    """One write of an object as a store transaction: put `value`, or delete if it is None.

    The transaction requires all `guards` to hold, and also performs the operations in `also`.
    """

    value: bytes | None
    guards: Sequence[TxnGuard] = ()
    also: Sequence[Op] = ()
    lease: int = 0


Transform = Callable[[CurrentObject], Awaitable[WritePlan]]
