"""`Store` over the sockets of Wherry's stores.

Requests and watches go to the one store that the client has chosen (`selector.py`). Requests are
pipelined on one connection. One that fails or waits is sent again (`attempts.py`), until it
succeeds or `timeout_s` is over. A command keeps its (session, seq) meanwhile, so that it is applied
once however often it arrives.

Each watch has a connection of its own, so that a slow consumer delays no other client. When that
ends, or the choice changes, the watch continues after the last revision that it saw.

Only stores of one cluster are used (`cluster_pin.py`). If the client follows its own store into
another cluster, its watches end with `FutureRevisionError`: their revisions mean nothing there.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from random import Random
from typing import Final, TypeVar

from wherry.api.errors import UnavailableError
from wherry.store.kv import (
    CompactedError,
    Compare,
    FutureRevisionError,
    LeaseNotFoundError,
    Op,
    Range,
    RangeResult,
    TxnResult,
    WatchBatch,
)
from wherry.store.members.membership import Change, MemberError, MemberInfo
from wherry.store.mvcc.log_commands import (
    SESSION_EXPIRED,
    Command,
    CommandOrigin,
    Compact,
    Forget,
    Grant,
    Granted,
    Outcome,
    Refused,
    Register,
    Registered,
    Revoke,
    SessionExpiredError,
    Transacted,
    encode_command,
    refusal_error,
    transaction_command,
    txn_result,
)
from wherry.store.mvcc.operation import RangeOp
from wherry.store.paging import read_all_pages
from wherry.store.rpc import messages
from wherry.store.rpc.attempts import DOUBT_S, Attempts, retry_reason
from wherry.store.rpc.channel import StoreEndpoints, WatchStream
from wherry.store.rpc.cluster_pin import ClusterPin
from wherry.store.rpc.framed_connections import Network
from wherry.store.rpc.messages import replication_allowance_s
from wherry.store.rpc.selector import StoreSelector

_REOPEN_S: Final = 3.0  # if no store is ready for so long, a watch takes what its store still has
_LARGE_BYTES: Final = 32 << 10
_PURGE_S: Final = 600.0
_GOODBYE_S: Final = 0.5
_MakeCommand = Callable[[CommandOrigin], Command]
A = TypeVar("A", bound=messages.Answer)


class StoreClient:
    """Implements `Store` over Wherry's framed protocol, with failover between endpoints.

    Args:
        endpoints: `unix:///path` or `host:port`, the preferred one first.
        network: How to reach them: `SocketNetwork`, or a simulated one.
        rng: Jitter of pauses.
        timeout_s: Deadline of every request; then `UnavailableError`.
        pin: The cluster's id; by default it is learned from the stores, and kept in memory.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        network: Network,
        rng: Random,
        *,
        timeout_s: float = 10.0,
        pin: ClusterPin | None = None,
    ) -> None:
        self._endpoints = StoreEndpoints(endpoints, network, pin or ClusterPin())
        self._selector = StoreSelector(self._endpoints)
        self._rng = rng
        self._timeout_s = timeout_s
        self._session = 0
        self._opening = asyncio.Lock()
        self._seq = 0
        self._outstanding: dict[int, None] = {}  # ascending: the first is the oldest

    # ---- asking

    async def _request_with_failover(
        self,
        make_request: Callable[[int], messages.Request],
        *,
        timeout_s: float | None = None,
        allowance_s: float = 0.0,
    ) -> tuple[messages.Answer, int]:
        """Send a request with retries and failover; return the answer and the attempt count.

        It may take `allowance_s` longer while its store has a leader.

        Raises:
            UnavailableError: there was none in time; it may or may not have been done.
        """
        now = asyncio.get_running_loop().time()
        deadline = now + (timeout_s or self._timeout_s)
        selector = self._selector
        endpoint = selector.chosen
        channel = None if selector.in_doubt else self._endpoints.ready_channel(endpoint)
        sent: dict[str, asyncio.Future[messages.Answer]] = {}
        if channel is not None:  # the usual case, which needs no task and no timer of its own
            sent[endpoint] = channel.send_request(
                make_request, deadline + allowance_s, now + DOUBT_S
            )
            try:
                answer = await sent[endpoint]
                if not retry_reason(answer):
                    return answer, 1
            except (TimeoutError, UnavailableError):
                pass  # `Attempts` finds it in `sent`
        attempts = Attempts(self._endpoints, selector, self._rng, sent)
        answer = await selector.while_asking(attempts.finish(make_request, deadline, allowance_s))
        return answer, attempts.count

    async def _ask(self, expected: type[A], make_request: Callable[[int], messages.Request]) -> A:
        answer, _ = await self._request_with_failover(make_request)
        if isinstance(answer, expected):
            return answer
        raise _error_from_answer(answer)

    async def _propose_exactly_once(self, make: _MakeCommand) -> Outcome:
        """Propose a command and have it applied exactly once.

        Raises:
            UnavailableError: not known whether it was applied.
        """
        while True:
            session = self._session or await self._open_session()
            self._seq += 1
            seq = self._seq
            self._outstanding[seq] = None
            try:
                oldest = next(iter(self._outstanding))
                command = encode_command(make(CommandOrigin(session, seq, oldest)))
                outcome, attempts = await self._propose(command)
            finally:
                del self._outstanding[seq]
            if isinstance(outcome, Refused):
                if outcome.code == SESSION_EXPIRED:
                    if self._session == session:
                        self._session = 0
                    if attempts == 1:
                        continue  # it was certainly not applied
                raise refusal_error(outcome)
            return outcome

    async def _propose(
        self, command: bytes, *, timeout_s: float | None = None
    ) -> tuple[Outcome, int]:
        allowance_s = replication_allowance_s(len(command)) if len(command) > _LARGE_BYTES else 0.0
        answer, attempts = await self._request_with_failover(
            lambda number: messages.Propose(number, command),
            timeout_s=timeout_s,
            allowance_s=allowance_s,
        )
        if isinstance(answer, messages.Result):
            return answer.outcome, attempts
        raise _error_from_answer(answer)

    async def _open_session(self) -> int:
        async with self._opening:
            if not self._session:
                outcome, _ = await self._propose(encode_command(Register()))
                if not isinstance(outcome, Registered):
                    raise SessionExpiredError(f"no session: {outcome}")
                self._session = outcome.session
            return self._session

    # ---- Store

    async def range(self, request: Range, *, serializable: bool = False) -> RangeResult:
        if request.end is None:
            return await self._read_page(request, serializable=serializable)
        return await read_all_pages(partial(self._read_page, serializable=serializable), request)

    async def _read_page(self, request: Range, *, serializable: bool) -> RangeResult:
        op = RangeOp(
            request.key,
            request.end,
            request.limit,
            request.revision,
            request.keys_only,
            request.count_only,
        )
        answer = await self._ask(messages.Found, lambda n: messages.Read(n, op, serializable))
        return answer.result

    def known_revision(self) -> int:
        return self._endpoints.published_revision()

    async def txn(
        self,
        compares: Sequence[Compare],
        success: Sequence[Op],
        failure: Sequence[Op] = (),
    ) -> TxnResult:
        outcome = await self._propose_exactly_once(
            lambda origin: transaction_command(origin, compares, success, failure)
        )
        if not isinstance(outcome, Transacted):
            raise TypeError(f"a transaction gave {outcome!r}")
        return txn_result(outcome)

    async def watch(
        self, key: bytes, end: bytes | None = None, *, revision: int, progress_s: float = 5.0
    ) -> AsyncIterator[WatchBatch]:
        position = revision
        cluster = self._endpoints.pinned_cluster
        selector = self._selector
        while not self._endpoints.is_closed:
            endpoint = selector.chosen
            stream: WatchStream | None = None
            try:
                stream = await self._endpoints.open_stream(
                    endpoint, messages.Watch(1, key, end, position, progress_s), cluster
                )
                if endpoint == selector.chosen:
                    selector.watches[stream] = None
                while stream in selector.watches:
                    batch = await self._next_batch(stream, 2 * progress_s + 2.0)
                    cluster = stream.cluster
                    if batch.revision >= position:
                        position = selector.watched_revision = batch.revision
                        yield WatchBatch(batch.revision, batch.events)
            except (OSError, UnavailableError) as error:
                if stream is None or stream in selector.watches:
                    selector.record_failure(endpoint, error)
            finally:
                if stream is not None:
                    selector.watches.pop(stream, None)
                    stream.close()
            if not self._endpoints.is_closed:
                await selector.while_asking(selector.wait_until_ready(_REOPEN_S))
        raise UnavailableError("the store client is closed")

    async def _next_batch(self, stream: WatchStream, silence_s: float) -> messages.Batch:
        """Return a watch's next batch; `UnavailableError` if its store cannot serve it any more."""
        reading = stream.next(silence_s)
        answer = await (
            self._selector.while_asking(reading) if self._selector.in_doubt else reading
        )
        if self._endpoints.is_pinned_elsewhere(stream.cluster):
            raise UnavailableError("it belongs to another cluster")
        if isinstance(answer, messages.Batch):
            return answer
        raise _error_from_answer(answer)

    async def lease_grant(self, ttl_s: int, lease: int = 0) -> int:
        outcome = await self._propose_exactly_once(lambda origin: Grant(origin, ttl_s, lease))
        if not isinstance(outcome, Granted):
            raise TypeError(f"a grant gave {outcome!r}")
        return outcome.lease

    async def lease_keepalive(self, lease: int) -> int:
        answer = await self._ask(messages.LeaseState, lambda n: messages.KeepAlive(n, lease))
        return answer.ttl_s

    async def lease_revoke(self, lease: int) -> None:
        await self._propose_exactly_once(lambda origin: Revoke(origin, lease))

    async def compact(self, revision: int) -> None:
        await self._propose_exactly_once(lambda origin: Compact(origin, revision))

    # ---- beyond `Store`

    async def lease_state(self, lease: int) -> messages.LeaseState:
        """Return a lease's TTL and the seconds it has left; raises `LeaseNotFoundError`."""
        return await self._ask(messages.LeaseState, lambda number: messages.LeaseGet(number, lease))

    async def status(self) -> messages.Member:
        """Return the Raft status and revisions of the member that answers."""
        return await self._ask(messages.Member, messages.Status)

    async def purge(self) -> None:
        """Ask the chosen member, once, to remove compacted values from its disk."""
        endpoint = self._selector.chosen
        deadline = asyncio.get_running_loop().time() + _PURGE_S
        try:
            channel = await self._endpoints.channel(endpoint)
            why = retry_reason(await channel.send_request(messages.Purge, deadline))
        except (OSError, UnavailableError) as error:
            why = str(error) or "no answer"
        if why:
            raise UnavailableError(f"the store has not replaced its files: {endpoint}: {why}")

    async def members(self, *, serializable: bool = False) -> tuple[MemberInfo, ...]:
        """Return the cluster's members: linearizably, or as one member knows them.

        With `serializable`, a member whose disk is new knows only the members in its flags, and
        none of the later changes.
        """
        answer = await self._ask(messages.Members, lambda n: messages.ListMembers(n, serializable))
        return answer.members

    async def change_members(self, change: Change) -> tuple[MemberInfo, ...] | MemberError:
        """Change the members; return the new list of members, or the refusal."""
        answer, _ = await self._request_with_failover(
            lambda number: messages.ChangeMembers(number, change)
        )
        if isinstance(answer, messages.Members):
            return answer.members
        if isinstance(answer, messages.MembersRefused):
            return MemberError(answer.code, answer.message)
        raise _error_from_answer(answer)

    async def close(self) -> None:
        """Close all connections, after a short attempt to end the session."""
        if self._session and not self._endpoints.is_closed:
            with contextlib.suppress(UnavailableError):
                await self._propose(encode_command(Forget(self._session)), timeout_s=_GOODBYE_S)
        self._selector.close_watches()
        self._endpoints.close()


def _error_from_answer(answer: messages.Answer) -> Exception:
    """Return the exception for a failure or an answer of an unexpected type."""
    if not isinstance(answer, messages.Failed):
        return TypeError(f"the store answered {answer!r}")
    match answer.code:
        case messages.COMPACTED:
            return CompactedError(answer.detail)
        case messages.FUTURE_REVISION:
            return FutureRevisionError(answer.message)
        case messages.LEASE_NOT_FOUND:
            return LeaseNotFoundError("etcdserver: requested lease not found")
        case messages.INVALID:
            return ValueError(answer.message)
        case _:
            return UnavailableError(answer.message or answer.code)
