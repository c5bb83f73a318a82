"""etcd's Lock service, and the queue of keys that Election uses, too.

A client that wants a name puts a key below it, under a lease. The key that was created first owns
the name. Every other client waits until all keys created before its own are deleted, by their
owners or by the end of their leases. etcd's own clients (`etcdctl lock`) do the same by
KV, Watch and Lease, and stand in the same queue.
"""

import contextlib
from collections.abc import Sequence
from typing import Final

import grpc

from wherry.store.etcd.service import EtcdBackend, RefusedError, unary_handler
from wherry.store.kv import (
    Compare,
    CompareTarget,
    DeleteRange,
    KeyValue,
    LeaseNotFoundError,
    Put,
    Range,
    RangeResult,
    TxnResult,
    prefix_end,
)
from wherry.store.rpc.client import StoreClient
from wherry.wire.etcd import lock_pb2, lock_pb2_grpc

_TTL_S: Final = 60  # of a lease that the client did not bring

# etcd's own services are its clients, and lose the codes of errors on the way.
_NO_LEASE: Final = (grpc.StatusCode.UNKNOWN, "etcdserver: requested lease not found")


class WaiterQueue:
    """The waiters for an etcd lock or election: its keys, ordered by create revision."""

    def __init__(self, store: StoreClient, name: bytes) -> None:
        self._store = store
        self.prefix = name + b"/"

    async def enqueue(self, lease: int, value: bytes = b"") -> KeyValue:
        """Enqueue the key `name/lease` unless it exists; return it. Lease 0 grants a new lease."""
        if not lease:
            lease = await self._store.lease_grant(_TTL_S)
        key = b"%b%x" % (self.prefix, lease)
        absent = Compare(key, CompareTarget.CREATE, "=", 0)
        mine = Range(key)
        try:
            done = await self._store.txn([absent], [Put(key, value, lease), mine], [mine])
        except LeaseNotFoundError as error:
            raise RefusedError(*_NO_LEASE) from error
        return _last_range_key_value(done)

    async def wait_for_turn(self, mine: KeyValue) -> int:
        """Wait until no older key than `mine` is left, and return a revision at which that holds.

        If the wait is cancelled, `mine` is deleted.

        Raises:
            RefusedError: our own key is gone: its lease is over.
        """
        try:
            while True:
                found = await self._store.range(Range(self.prefix, prefix_end(self.prefix)))
                _require_own_key(mine, found.kvs)
                before = [kv for kv in found.kvs if kv.create_revision < mine.create_revision]
                if not before:
                    return found.revision
                last = max(before, key=lambda kv: kv.create_revision)
                await self._wait_until_deleted(last.key, mine.key, found.revision)
        except BaseException:
            with contextlib.suppress(Exception):  # it ends with the lease, at the latest
                await self.dequeue(mine.key, mine.create_revision)
            raise

    async def _wait_until_deleted(self, key: bytes, own: bytes, revision: int) -> None:
        watch = self._store.watch(self.prefix, prefix_end(self.prefix), revision=revision)
        async with contextlib.aclosing(watch) as batches:  # type: ignore[type-var]  # a generator
            async for batch in batches:
                if any(e.deleted and e.kv.key in (key, own) for e in batch.events):
                    return

    async def current_holder(self) -> tuple[KeyValue | None, int]:
        """Return the oldest key, which holds the lock (None if empty), and the read's revision."""
        found = await self._store.range(Range(self.prefix, prefix_end(self.prefix)))
        return first_created(found.kvs), found.revision

    async def dequeue(self, key: bytes, created: int) -> int:
        """Delete a key if its create revision is still `created`; return the store's revision."""
        same = Compare(key, CompareTarget.CREATE, "=", created)
        done = await self._store.txn([same], [DeleteRange(key)])
        return done.revision


def _require_own_key(mine: KeyValue, kvs: Sequence[KeyValue]) -> None:
    if all(kv.create_revision != mine.create_revision for kv in kvs):
        raise RefusedError(*_NO_LEASE)


def first_created(kvs: Sequence[KeyValue]) -> KeyValue | None:
    """Return the key with the lowest create revision, or None if `kvs` is empty."""
    return min(kvs, key=lambda kv: kv.create_revision, default=None)


def _last_range_key_value(done: TxnResult) -> KeyValue:
    result = done.results[-1]
    if not isinstance(result, RangeResult):
        raise TypeError(f"a range gave {result!r}")
    return result.kvs[0]


class LockService(lock_pb2_grpc.LockServicer):
    """etcd's Lock service."""

    def __init__(self, backend: EtcdBackend) -> None:
        self.backend = backend

    @unary_handler
    async def Lock(self, request: lock_pb2.LockRequest) -> lock_pb2.LockResponse:
        """Wait for the lock. It is held until `Unlock`, or until the lease ends."""
        queue = WaiterQueue(self.backend.store, request.name)
        mine = await queue.enqueue(request.lease)
        revision = await queue.wait_for_turn(mine)
        return lock_pb2.LockResponse(header=self.backend.header(revision), key=mine.key)

    @unary_handler
    async def Unlock(self, request: lock_pb2.UnlockRequest) -> lock_pb2.UnlockResponse:
        """Release the lock."""
        if not request.key:
            raise ValueError("etcdserver: key is not provided")
        done = await self.backend.store.txn([], [DeleteRange(request.key)])
        return lock_pb2.UnlockResponse(header=self.backend.header(done.revision))
