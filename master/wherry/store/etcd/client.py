"""`Store` on a real etcd v3 cluster.

etcd has no session table: a write whose answer got lost may or may not be applied. It is never
sent twice, and the caller is told by `UnavailableError`. To make that rare, a write only goes to a
member that has answered a linearizable read or another write within the last second; one that is
frozen, cut off or without a leader is noticed by the read, and the write goes elsewhere. What
surely was not proposed goes elsewhere, too. Reads, renewals and watches can be repeated, and are.
A member that answers with another cluster id counts as one that does not answer.

The content was replaced if all members show a new id, if the revision has gone back, or if the
record (`cluster_identity_key.py`) was rewritten. Every watch then ends with `FutureRevisionError`,
and until it has, reads and writes wait: their answers would not fit the caches that the watches
feed.

    frozen or cut off     noticed by                          after
    at rest               the read before the next write      1.5 s
    with reads under way  a read that is not answered         3 s
    watched               progress that is not reported       4 s
    writes under way      `timeout_s`; their outcome is unknown
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from random import Random
from typing import Final, NoReturn, Protocol, TypeVar

import grpc

from wherry.api.errors import TooLargeError, UnavailableError
from wherry.client.backoff import Backoff
from wherry.client.grpc_failure import was_never_sent
from wherry.pki.tls import TlsFiles
from wherry.store.etcd import client_messages as wire
from wherry.store.etcd import cluster_identity_key
from wherry.store.etcd import large_transaction as large
from wherry.store.etcd.client_watch import EOF, WatchStream, open_stream
from wherry.store.etcd.credentials import explain_connection_error
from wherry.store.etcd.endpoints import EtcdEndpoint, EtcdEndpoints
from wherry.store.kv import (
    CompactedError,
    Compare,
    FutureRevisionError,
    KeyNotFoundError,
    LeaseNotFoundError,
    NoSpaceError,
    Op,
    Range,
    RangeResult,
    TxnResult,
    WatchBatch,
    prefix_end,
)
from wherry.store.mvcc.log_commands import NOBODY, LeaseExistsError, transaction_command
from wherry.store.rpc.cluster_pin import ClusterPin
from wherry.wire.etcd import rpc_pb2, rpc_pb2_grpc

_ATTEMPT_S: Final = 3.0  # of a read; the next one may take twice as long
_AGREED_S: Final = 1.0  # for so long after an answer a member is taken to have a majority
_RELOAD_S: Final = 0.05
_CHECK_S: Final = 1.5  # of the read that shows it again
_ELSEWHERE: Final = (
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.CANCELLED,
    grpc.StatusCode.UNKNOWN,
    grpc.StatusCode.INTERNAL,
)
_NOT_PROPOSED: Final = ("etcdserver: no leader", "etcdserver: too many requests")
_CHECK: Final = rpc_pb2.RangeRequest(key=b"\0", count_only=True)  # a key that nobody has
_BY_REQUEST: Final = -1  # the watch id of progress that was asked for
_LAG: Final = 50
"""A watch that is so many revisions behind is begun anew. etcd sends a running watch one message
for each revision, and a busy event loop reads only one in each turn; a new one gets them in
batches.
"""
Channel = grpc.aio.Channel


class _HasHeader(Protocol):
    @property
    def header(self) -> rpc_pb2.ResponseHeader: ...


Reply = TypeVar("Reply", bound=_HasHeader)
T = TypeVar("T")


class _ContentReplacedError(UnavailableError):
    """A read has shown that etcd's content is no longer what this client has followed."""


class EtcdStore:
    """Implements `Store` as a client of etcd's v3 API.

    Args:
        endpoints: `host:port` of etcd's members, the preferred one first.
        rng: Jitter of pauses.
        tls: Client certificate; None for plaintext.
        timeout_s: Deadline of every request; then `UnavailableError`.
        pin: The cluster's id; by default it is learned from the members, and kept in memory.
        holds: The id that the record must have; by default any content is served.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        rng: Random,
        *,
        tls: TlsFiles | None = None,
        timeout_s: float = 10.0,
        pin: ClusterPin | None = None,
        holds: str = "",
    ) -> None:
        self._holds = holds
        self._offset: int | None = None
        self._newest = 0  # of etcd's revisions, in a linearizable answer
        self._watches: dict[object, bool] = {}  # whether each began before the content was replaced
        self._addresses = tuple(endpoints)
        self._pin = pin or ClusterPin()
        self._endpoints = EtcdEndpoints(endpoints, tls)
        self._rng = rng
        self._timeout_s = timeout_s
        self._checking = asyncio.Lock()

    # ---- asking

    def _check_cluster(self, endpoint: EtcdEndpoint, reply: _HasHeader) -> None:
        """Raise `UnavailableError` for the reply of another cluster's member."""
        number = reply.header.cluster_id  # 0 in a reply without a header
        cluster = f"{number:016x}"
        before = self._pin.cluster
        if number and not self._pin.admits(endpoint.address, cluster, self._addresses, own=False):
            raise UnavailableError(f"{endpoint.address}: {self._pin.mismatch_message(cluster)}")
        if before not in ("", self._pin.cluster):
            self._raise_content_replaced()

    def _raise_content_replaced(self) -> NoReturn:
        self._offset = None
        self._newest = 0
        self._watches = dict.fromkeys(self._watches, True)
        raise _ContentReplacedError("etcd was restored, or its content replaced")

    async def _current_offset(self) -> int:
        """Return the record's offset.

        Raises:
            UnavailableError: etcd does not answer, or does not hold the cluster `holds`.
        """
        if self._offset is None:
            request = rpc_pb2.RangeRequest(key=cluster_identity_key.KEY)
            reply = await self._read_with_failover(
                lambda ch: rpc_pb2_grpc.KVStub(ch).Range(request), agreed=True
            )
            found = cluster_identity_key.parse_record(reply.kvs[0].value if reply.kvs else b"")
            if self._holds not in ("", found.id):
                raise UnavailableError(f"etcd does not hold the cluster {self._holds}")
            self._offset = found.offset
        return self._offset

    async def _call_with_current_offset(self, attempt: Callable[[int], Awaitable[T]]) -> T:
        """Call `attempt` with the offset, once no watch follows replaced content."""
        deadline = asyncio.get_running_loop().time() + self._timeout_s
        while asyncio.get_running_loop().time() < deadline:
            if not any(self._watches.values()):
                with suppress(_ContentReplacedError):
                    return await attempt(await self._current_offset())
            await asyncio.sleep(_RELOAD_S)
        raise UnavailableError("etcd was restored, and its content is being read again")

    async def _read_with_failover(
        self,
        call: Callable[[Channel], Awaitable[Reply]],
        *,
        deadline: float | None = None,
        patience_s: float = _ATTEMPT_S,
        agreed: bool = False,
    ) -> Reply:
        """Run `call` on etcd members in turn until one answers; it must be safe to repeat.

        Args:
            call: Sends the request on a member's channel.
            deadline: The loop time at which `UnavailableError` is raised; None: after `timeout_s`.
            patience_s: How long the first one is waited for; every other one twice as long as
                the one before, for it may be the whole cluster that is slow.
            agreed: Whether an answer proves that the member has a quorum.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._timeout_s if deadline is None else deadline
        backoff = Backoff(self._rng, first_s=0.02, most_s=0.2)
        why = "no answer"
        while (now := loop.time()) < deadline:
            endpoint = self._endpoints.current
            newest = self._newest
            try:
                async with asyncio.timeout_at(min(deadline, now + patience_s)):
                    reply = await call(endpoint.channel)
                self._check_cluster(endpoint, reply)
                if agreed and isinstance(reply, rpc_pb2.RangeResponse):
                    if reply.header.revision < newest:
                        self._raise_content_replaced()
                    self._newest = max(self._newest, reply.header.revision)
            except _ContentReplacedError:
                raise
            except UnavailableError as error:
                why = str(error)
            except TimeoutError:
                why = f"{endpoint.address}: no answer"
                patience_s = 2 * patience_s
            except grpc.aio.AioRpcError as error:
                if error.code() not in _ELSEWHERE:
                    raise _to_store_error(error) from error
                why = (
                    f"{endpoint.address}: "
                    f"{explain_connection_error(error.details() or '', self._endpoints.tls)}"
                )
            else:
                if agreed:
                    endpoint.record_quorum_reply(loop.time())
                return reply
            self._endpoints.fail_over_from(endpoint)
            await asyncio.sleep(backoff.next_s())
        raise UnavailableError(f"etcd does not answer: {why}")

    async def _write_at_most_once(self, call: Callable[[Channel], Awaitable[Reply]]) -> Reply:
        """Send a write so that it is proposed at most once.

        Raises:
            UnavailableError: it may or may not have been applied, unless no member could be found
                that has a majority.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._timeout_s
        backoff = Backoff(self._rng, first_s=0.02, most_s=0.2)
        while True:
            endpoint = await self._endpoint_with_quorum(deadline)
            try:
                async with asyncio.timeout_at(deadline):
                    reply = await call(endpoint.channel)
            except TimeoutError as error:
                self._endpoints.fail_over_from(endpoint)
                raise UnavailableError(f"etcd does not answer: {endpoint.address}") from error
            except grpc.aio.AioRpcError as error:
                if error.code() in _ELSEWHERE:
                    self._endpoints.fail_over_from(endpoint)
                if not _was_not_proposed(error) or loop.time() >= deadline:
                    raise _to_store_error(error) from error
                await asyncio.sleep(backoff.next_s())
            else:
                try:
                    self._check_cluster(endpoint, reply)
                except _ContentReplacedError as error:  # it was applied, so it must not be repeated
                    raise UnavailableError(str(error)) from error
                self._newest = max(self._newest, reply.header.revision)
                endpoint.record_quorum_reply(loop.time())
                return reply

    async def _endpoint_with_quorum(self, deadline: float) -> EtcdEndpoint:
        """Return a member that has just shown by an answer that it has a quorum.

        If none has, a read probes the members. Concurrent callers share that probe.
        """
        loop = asyncio.get_running_loop()
        endpoint = self._endpoints.current
        if endpoint.had_quorum_within(_AGREED_S, loop.time()):
            return endpoint
        try:
            async with asyncio.timeout_at(deadline) as waiting, self._checking:
                waiting.reschedule(None)  # the read keeps the deadline, and says why it failed
                while not (endpoint := self._endpoints.current).had_quorum_within(
                    _AGREED_S, loop.time()
                ):
                    await self._read_with_failover(
                        lambda channel: rpc_pb2_grpc.KVStub(channel).Range(_CHECK),
                        deadline=deadline,
                        patience_s=_CHECK_S,
                        agreed=True,
                    )
                return endpoint
        except TimeoutError as error:
            raise UnavailableError("etcd does not answer") from error

    # ---- Store

    async def range(self, request: Range, *, serializable: bool = False) -> RangeResult:
        async def attempt(offset: int) -> RangeResult:
            if 0 < request.revision <= offset:
                raise CompactedError(offset + 1)
            message = wire.range_request(request, offset, serializable=serializable)
            reply = await self._read_with_failover(
                lambda channel: rpc_pb2_grpc.KVStub(channel).Range(message), agreed=not serializable
            )
            return wire.range_result(reply, reply.header.revision, offset)

        return await self._call_with_current_offset(attempt)

    def known_revision(self) -> int:
        """Return 0: etcd's revision is never known without asking it."""
        return 0

    async def txn(
        self,
        compares: Sequence[Compare],
        success: Sequence[Op],
        failure: Sequence[Op] = (),
    ) -> TxnResult:
        transaction_command(NOBODY, compares, success, failure)  # raises what ours would
        if not large.is_too_large(compares, success, failure):
            return await self._send_txn(compares, success, failure)
        if directory := large.directory_to_fold(compares):
            found = await self.range(Range(directory, prefix_end(directory), keys_only=True))
            compares = large.fold_compares(compares, directory, found)
        done = await self._send_txn(compares, large.nest_ops(success), large.nest_ops(failure))
        results = large.flatten_results(done.results, len(success if done.succeeded else failure))
        return TxnResult(done.revision, done.succeeded, results)

    async def _send_txn(
        self, compares: Sequence[Compare], success: Sequence[Op], failure: Sequence[Op]
    ) -> TxnResult:
        async def attempt(offset: int) -> TxnResult:
            message = wire.txn_request(compares, success, failure, offset)
            reply = await self._write_at_most_once(
                lambda channel: rpc_pb2_grpc.KVStub(channel).Txn(message)
            )
            results = wire.op_results(reply.responses, reply.header.revision, offset)
            return TxnResult(reply.header.revision + offset, reply.succeeded, results)

        return await self._call_with_current_offset(attempt)

    async def watch(
        self, key: bytes, end: bytes | None = None, *, revision: int, progress_s: float = 5.0
    ) -> AsyncIterator[WatchBatch]:
        """Watch a range on etcd.

        A progress batch repeats the last revision seen, which may be old.
        """
        own = object()
        self._watches[own] = False
        try:
            offset = await self._current_offset()
            if revision < offset:
                raise CompactedError(offset + 1)
            batches = self._watch(key, end, revision - offset, offset, progress_s)
            async with aclosing(batches):
                async for batch in batches:
                    if self._watches[own]:
                        raise FutureRevisionError("etcd was restored, or its content replaced")
                    if batch is not None:
                        yield batch
        except _ContentReplacedError as error:
            raise FutureRevisionError(str(error)) from error
        finally:
            del self._watches[own]

    async def _watch(
        self, key: bytes, end: bytes | None, position: int, offset: int, progress_s: float
    ) -> AsyncGenerator[WatchBatch | None, None]:
        """Follow etcd from its revision `position`; yield None before each new connection."""
        backoff = Backoff(self._rng, first_s=0.02, most_s=0.2)
        while True:
            request = rpc_pb2.WatchRequest(
                create_request=rpc_pb2.WatchCreateRequest(
                    key=key,
                    range_end=end or b"",
                    start_revision=position + 1,
                    prev_kv=True,
                    progress_notify=True,
                )
            )
            endpoint = self._endpoints.current
            stream = WatchStream(endpoint.channel)
            lags = False
            try:
                await stream.begin(request)
                while not lags:
                    response = await stream.next_response(progress_s)
                    events = []
                    if response is not None:
                        self._check_cluster(endpoint, response)
                        backoff.reset()
                        _check_canceled(response, offset)
                        position = max(position, _revision_reached(response))
                        self._newest = max(self._newest, position if response.events else 0)
                        if self._holds and any(
                            e.kv.key == cluster_identity_key.KEY for e in response.events
                        ):
                            self._raise_content_replaced()
                        events = [wire.parse_event(one, offset) for one in response.events]
                    yield WatchBatch(position + offset, events)
                    is_single = bool(events) and events[0].kv.mod_revision == position + offset
                    lags = is_single and self._newest - position > _LAG
            except _ContentReplacedError:
                raise
            except grpc.aio.AioRpcError as error:
                if error.code() not in _ELSEWHERE:
                    raise _to_store_error(error) from error
            except (TimeoutError, UnavailableError):
                pass  # silent, or ended by the server: go on elsewhere
            finally:
                stream.close()
            if not lags:
                self._endpoints.fail_over_from(endpoint)
                await asyncio.sleep(backoff.next_s())
            while not await self._has_quorum():
                yield None
            yield None

    async def _has_quorum(self) -> bool:
        """Tell whether a majority answers; the read notices a revision that has gone back."""
        try:
            await self._read_with_failover(
                lambda ch: rpc_pb2_grpc.KVStub(ch).Range(_CHECK), patience_s=_CHECK_S, agreed=True
            )
        except _ContentReplacedError:
            raise
        except UnavailableError:
            return False
        return True

    async def lease_grant(self, ttl_s: int, lease: int = 0) -> int:
        message = rpc_pb2.LeaseGrantRequest(TTL=ttl_s, ID=lease)

        async def send_grant(channel: Channel) -> rpc_pb2.LeaseGrantResponse:
            return await rpc_pb2_grpc.LeaseStub(channel).LeaseGrant(message)

        if lease:
            return (await self._write_at_most_once(send_grant)).ID
        return (
            await self._read_with_failover(send_grant, agreed=True)
        ).ID  # one that nobody knows of ends by itself

    async def lease_keepalive(self, lease: int) -> int:

        async def send_keepalive(channel: Channel) -> rpc_pb2.LeaseKeepAliveResponse:
            call = open_stream(rpc_pb2_grpc.LeaseStub(channel).LeaseKeepAlive)
            try:
                await call.write(rpc_pb2.LeaseKeepAliveRequest(ID=lease))
                await call.done_writing()
                reply = await call.read()
            finally:
                call.cancel()
            return reply if reply is not EOF else rpc_pb2.LeaseKeepAliveResponse()

        ttl_s = (await self._read_with_failover(send_keepalive)).TTL
        if ttl_s <= 0:
            raise LeaseNotFoundError("etcdserver: requested lease not found")
        return ttl_s

    async def lease_revoke(self, lease: int) -> None:
        message = rpc_pb2.LeaseRevokeRequest(ID=lease)
        await self._write_at_most_once(
            lambda channel: rpc_pb2_grpc.LeaseStub(channel).LeaseRevoke(message)
        )

    async def compact(self, revision: int) -> None:
        offset = await self._current_offset()
        if revision <= offset and offset:
            raise CompactedError(offset + 1)
        message = rpc_pb2.CompactionRequest(revision=revision - offset, physical=True)
        await self._write_at_most_once(
            lambda channel: rpc_pb2_grpc.KVStub(channel).Compact(message)
        )

    async def close(self) -> None:
        """Close the gRPC channels to all etcd members."""
        await self._endpoints.close()


def _check_canceled(response: rpc_pb2.WatchResponse, offset: int) -> None:
    if response.compact_revision:
        raise CompactedError(response.compact_revision + offset)
    if response.canceled:
        raise UnavailableError(response.cancel_reason or "etcd cancelled the watch")


def _revision_reached(response: rpc_pb2.WatchResponse) -> int:
    """Return the revision that a watch response reaches: its last event's, or its header's.

    Progress that was asked for is no more than a sign of life: before 3.4.25 and 3.5.8 etcd may
    send it ahead of earlier events (etcd-io/etcd#15220).
    """
    if response.events:
        return response.events[-1].kv.mod_revision
    return 0 if response.created or response.watch_id == _BY_REQUEST else response.header.revision


def _was_not_proposed(error: grpc.aio.AioRpcError) -> bool:
    return was_never_sent(error) or (error.details() or "") in _NOT_PROPOSED


_TEXTS: Final[tuple[tuple[str, Callable[[str], Exception]], ...]] = (
    ("required revision has been compacted", lambda _: CompactedError(0)),
    ("required revision is a future revision", FutureRevisionError),
    ("requested lease not found", LeaseNotFoundError),
    ("lease already exists", LeaseExistsError),
    ("key not found", KeyNotFoundError),
    ("database space exceeded", NoSpaceError),
    ("request is too large", TooLargeError),
    ("received message larger than max", TooLargeError),
)


def _to_store_error(error: grpc.aio.AioRpcError) -> Exception:
    details = error.details() or ""
    for text, make in _TEXTS:
        if text in details:
            return make(details)
    if error.code() == grpc.StatusCode.INVALID_ARGUMENT:
        return ValueError(details)
    return UnavailableError(f"etcd: {details or error.code().name}")
