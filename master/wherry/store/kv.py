"""`Store`, the interface to the store, with etcd's data model. Pure.

A *revision* counts mutating transactions; every key remembers the revision of its creation
(`create_revision`) and last change (`mod_revision`), and its `version` (changes since
creation). One transaction is one revision. Old revisions are readable and watchable until
they are compacted.

The classes below are msgspec structs because millions of them are created. Constructing one takes
an eighth of the time that a dataclass takes, and encoding it takes half.

`Store` has three implementations, held to one contract suite: the Raft store over its
socket (`wherry.store.rpc.client`), the state machine in this process (`wherry.store.memory`),
and a real etcd v3 cluster (`wherry.store.etcd.client`).
"""

from collections.abc import AsyncIterator, Sequence
from enum import StrEnum
from typing import Protocol

import msgspec

from wherry.api.errors import WherryError


class CompactedError(WherryError):
    """The revision asked for is no longer kept; `compact_revision` is the oldest that is."""

    def __init__(self, compact_revision: int) -> None:
        super().__init__("required revision has been compacted")
        self.compact_revision = compact_revision


class FutureRevisionError(WherryError):
    """The revision asked for does not exist yet."""


class LeaseNotFoundError(WherryError):
    """There is no such lease, or it has expired."""


class KeyNotFoundError(WherryError):
    """A put with `ignore_value` or `ignore_lease` named a key that does not exist."""


class NoSpaceError(WherryError):
    """The store is out of space (quota, disk or NOSPACE alarm), and refuses puts."""


class KeyValue(msgspec.Struct, frozen=True, gc=False):
    """A key with its value, revisions, version and lease, as in etcd's KeyValue."""

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int = 0


class CompareTarget(StrEnum):
    """The field that a comparison reads. An absent key has version, create and mod revision 0."""

    VERSION = "version"
    CREATE = "create"
    MOD = "mod"
    VALUE = "value"
    LEASE = "lease"


class Compare(msgspec.Struct, frozen=True, gc=False):
    """A transaction's condition: compares the field `target` of `key` with `operand`.

    `op` is `=`, `!=`, `<` or `>`. With `end`, every key in [key, end) must pass; an empty range is
    compared like an absent key.
    """

    key: bytes
    target: CompareTarget
    op: str
    operand: int | bytes
    end: bytes | None = None


class Put(msgspec.Struct, frozen=True, gc=False):
    """Write a key; `lease` 0 is none; `ignore_value` and `ignore_lease` keep the stored ones."""

    key: bytes
    value: bytes
    lease: int = 0
    ignore_value: bool = False
    ignore_lease: bool = False


class DeleteRange(msgspec.Struct, frozen=True, gc=False):
    """Delete `key`, or with `end` every key in [key, end)."""

    key: bytes
    end: bytes | None = None


class Range(msgspec.Struct, frozen=True, gc=False):
    """Read `key`, or with `end` every key in [key, end), as of `revision` (0: now)."""

    key: bytes
    end: bytes | None = None
    limit: int = 0
    revision: int = 0
    keys_only: bool = False
    count_only: bool = False


class NestedTxn(msgspec.Struct, frozen=True):
    """A transaction inside another transaction.

    Its comparisons look at what was there before the outer one wrote anything; its writes are
    part of the same revision.
    """

    compares: Sequence[Compare]
    success: Sequence["Op"]
    failure: Sequence["Op"] = ()


Op = Put | DeleteRange | Range | NestedTxn


class RangeResult(msgspec.Struct, frozen=True):
    """The result of a range read: its keys in order; `count` ignores the limit."""

    revision: int
    kvs: Sequence[KeyValue]
    count: int
    more: bool = False


class PutResult(msgspec.Struct, frozen=True):
    """The result of a put; `prev` is the key's previous version, or None if it was new."""

    prev: KeyValue | None = None


class DeleteResult(msgspec.Struct, frozen=True):
    """The keys that a deletion removed."""

    deleted: Sequence[KeyValue] = ()


class NestedResult(msgspec.Struct, frozen=True):
    """The result of a nested transaction, with one result per operation of the branch taken."""

    succeeded: bool
    results: Sequence["OpResult"]


OpResult = RangeResult | PutResult | DeleteResult | NestedResult


class TxnResult(msgspec.Struct, frozen=True):
    """A transaction's result: the store's revision after it, and one result per operation run."""

    revision: int
    succeeded: bool
    results: Sequence[OpResult]


class Event(msgspec.Struct, frozen=True, gc=False):
    """A watch event: a put or, with `deleted`, a deletion; `prev` is the previous version."""

    kv: KeyValue
    prev: KeyValue | None
    deleted: bool = False


class WatchBatch(msgspec.Struct, frozen=True):
    """Watch events of whole revisions up to `revision`; empty for a progress notification."""

    revision: int
    events: Sequence[Event]


class Store(Protocol):
    """The key-value store's interface, modelled on etcd: range, txn, watch, leases, compact.

    Every method raises `UnavailableError` when there is no quorum in time.
    """

    async def range(self, request: Range, *, serializable: bool = False) -> RangeResult:
        """Read a key or range: linearizably, or from the local replica if `serializable`.

        Raises:
            CompactedError: `request.revision` is compacted.
            FutureRevisionError: `request.revision` is beyond the current one.
        """
        ...

    def known_revision(self) -> int:
        """Return the current revision if this process knows it without asking the store, else 0.

        The in-process store knows it, and a store on the same machine may publish it in shared
        memory. A revision other than 0 includes every write that was acknowledged before the call.
        """
        ...

    async def txn(
        self,
        compares: Sequence[Compare],
        success: Sequence[Op],
        failure: Sequence[Op] = (),
    ) -> TxnResult:
        """If all comparisons hold perform `success`, else `failure`, atomically.

        Applied exactly once however often the implementation had to retry. After
        `UnavailableError` it may or may not have been applied.

        Raises:
            LeaseNotFoundError: a put names a lease that does not exist; nothing was applied.
            KeyNotFoundError: a put ignores the value or lease of a key that does not exist.
            NoSpaceError: there is an alarm.
        """
        ...

    def watch(
        self, key: bytes, end: bytes | None = None, *, revision: int, progress_s: float = 5.0
    ) -> AsyncIterator[WatchBatch]:
        """Yield changes in [key, end) after `revision`, with `prev` filled in.

        An empty batch tells progress, at least every `progress_s` seconds. Survives the
        death of a store by continuing on another.

        Raises:
            CompactedError: changes after `revision` are no longer kept, or this watcher was
                too slow; read again and watch from there.
            FutureRevisionError: the store was restored or replaced; do the same.
        """
        ...

    async def lease_grant(self, ttl_s: int, lease: int = 0) -> int:
        """Grant a lease of `ttl_s` seconds (id 0: the store chooses) and return its id."""
        ...

    async def lease_keepalive(self, lease: int) -> int:
        """Renew a lease and return its TTL in seconds; raises `LeaseNotFoundError`."""
        ...

    async def lease_revoke(self, lease: int) -> None:
        """End the lease and delete its keys; raises `LeaseNotFoundError`."""
        ...

    async def compact(self, revision: int) -> None:
        """Discard revisions before `revision`; raises `CompactedError`, `FutureRevisionError`."""
        ...

    async def close(self) -> None:
        """Close the connections to the store."""
        ...


def prefix_end(prefix: bytes) -> bytes:
    """Return the range end that selects all keys with `prefix`; a zero byte means no end."""
    trimmed = prefix.rstrip(b"\xff")
    return trimmed[:-1] + bytes([trimmed[-1] + 1]) if trimmed else b"\0"
