r"""`WritePlan`: a write as a value. Pure.

A verb computes the new object from the current one, `registry/side_effects.py` makes a plan of the
two, and the plan is performed as one transaction.

    CurrentObject --(transform)--> new value --> WritePlan --(guards hold)--> one revision
                                                     \+-(not)--> read again, transform again

A transform may run several times; it must have no effect besides its result and its guards.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import msgspec

from wherry.api.errors import StatusError
from wherry.apiserver.cache.entry_codec import decode
from wherry.store.kv import Compare, KeyValue, Put


class StaleEncryptedValue(KeyValue, frozen=True, gc=False):
    """A stored value that was not encrypted with the current write key.

    An update rewrites such a value even if the object does not change.
    """


class CurrentObject(msgspec.Struct, frozen=True):
    """An object's stored value and revision.

    Attributes:
        fresh: It was read from the store, not from the cache.
        needs_reencryption: It is a `StaleEncryptedValue`, so an update writes it in any case.
    """

    key: bytes
    value: bytes
    revision: int
    fresh: bool
    needs_reencryption: bool = False

    def decode(self) -> dict[str, Any]:
        """Decode the value into a new dict, with `metadata.resourceVersion` set."""
        obj = decode(self.value)
        obj["metadata"]["resourceVersion"] = str(self.revision)
        return obj


MakeRaceError = Callable[[], StatusError]
"""Makes the error for a request that has lost a race against another writer."""


class TxnGuard(msgspec.Struct, frozen=True):
    """A further condition of a write's transaction, besides the object's own revision.

    If the condition fails, the writer raises `lost()`, or without `lost` makes a new plan. `put` is
    written if all conditions hold. With `in_dry_run`, a dry run raises `lost()` too.
    """

    compare: Compare
    lost: MakeRaceError | None = None
    put: Put | None = None
    in_dry_run: bool = False


class WritePlan(msgspec.Struct, frozen=True):
    """One write of an object as a store transaction: put `value`, or delete if it is None.

    The transaction requires all `guards` to hold, and also deletes the keys in `freed`. If the
    object `expires`, it is put with a lease.
    """

    value: bytes | None
    guards: Sequence[TxnGuard] = ()
    freed: Sequence[bytes] = ()
    expires: bool = False


Make = Callable[[int, list[TxnGuard]], Awaitable[bytes]]
"""Returns a new object's value, given the number of failed attempts. It appends to the list the
guards that its decision rests on."""
Transform = Callable[[CurrentObject, list[TxnGuard]], Awaitable[bytes | None]]
"""Returns an object's next value, or None to remove it; it appends guards as `Make` does."""
