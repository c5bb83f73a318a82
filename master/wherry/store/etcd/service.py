"""Shared by all services of etcd's API: admission, headers, errors.

Codes and texts of errors are etcd's, for its clients look at them.

A client that sends the metadata `hasleader: true` would rather go to another member than wait at
one that cannot serve it. As in etcd, its new calls are refused as soon as the member knows no
leader, and its open streams end when the member is cut off (`cut_off.py`).
"""

import asyncio
import contextlib
import functools
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final, NoReturn, TypeVar

import grpc

from wherry.api.errors import TooLargeError, UnavailableError
from wherry.pki.tls import TlsFiles
from wherry.store.cut_off import CutOffDetector
from wherry.store.etcd.answer_size import TOO_LARGE
from wherry.store.etcd.local_client import LocalClient
from wherry.store.kv import (
    CompactedError,
    FutureRevisionError,
    KeyNotFoundError,
    LeaseNotFoundError,
    NoSpaceError,
    Range,
)
from wherry.store.mvcc.log_commands import LeaseExistsError
from wherry.store.replica import Replica
from wherry.store.rpc.framed_connections import PeerIdentity
from wherry.store.rpc.server import may_use_store
from wherry.wire.etcd import rpc_pb2

Request = TypeVar("Request")
Response = TypeVar("Response")
Context = grpc.aio.ServicerContext[Any, Any]
Send = Callable[[Response], Awaitable[None]]
NO_LEADER: Final = (grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader")
_KNOWN_CERTIFICATES: Final = 256
_STREAM_CATCH_UP_S: Final = 10.0  # as long as a request waits for a quorum
_CALL_CATCH_UP_S: Final = 3.0  # etcdctl gives a command 5 s
_ERRORS: Final[Mapping[type[Exception], tuple[grpc.StatusCode, str]]] = {
    CompactedError: (
        grpc.StatusCode.OUT_OF_RANGE,
        "etcdserver: mvcc: required revision has been compacted",
    ),
    FutureRevisionError: (
        grpc.StatusCode.OUT_OF_RANGE,
        "etcdserver: mvcc: required revision is a future revision",
    ),
    KeyNotFoundError: (grpc.StatusCode.INVALID_ARGUMENT, "etcdserver: key not found"),
    LeaseNotFoundError: (grpc.StatusCode.NOT_FOUND, "etcdserver: requested lease not found"),
    LeaseExistsError: (grpc.StatusCode.FAILED_PRECONDITION, "etcdserver: lease already exists"),
    NoSpaceError: (
        grpc.StatusCode.RESOURCE_EXHAUSTED,
        "etcdserver: mvcc: database space exceeded",
    ),
    TooLargeError: (grpc.StatusCode.INVALID_ARGUMENT, "etcdserver: request is too large"),
    UnavailableError: (grpc.StatusCode.UNAVAILABLE, "etcdserver: request timed out"),
}


class RefusedError(Exception):
    """A refusal with the gRPC status code and the text that the client gets."""

    def __init__(self, code: grpc.StatusCode, text: str) -> None:
        super().__init__(text)
        self.code = code
        self.text = text


def answer_too_large(advice: str) -> RefusedError:
    return RefusedError(grpc.StatusCode.RESOURCE_EXHAUSTED, f"{TOO_LARGE}: {advice}")


_TOLD: Final[tuple[type[Exception], ...]] = (RefusedError, ValueError, *_ERRORS)


def grpc_status_for(error: Exception) -> tuple[grpc.StatusCode, str] | None:
    """Return etcd's gRPC status for an error of the store; None if the error is a bug."""
    if isinstance(error, RefusedError):
        return error.code, error.text
    for kind, told in _ERRORS.items():
        if isinstance(error, kind):
            return told
    return (grpc.StatusCode.INVALID_ARGUMENT, str(error)) if isinstance(error, ValueError) else None


@dataclass(frozen=True, slots=True)
class EtcdOptions:
    """The server's settings, and the members that `member list` shows.

    Attributes:
        listen: `host:port`.
        tls: Certificates; None is allowed on loopback only.
        peers: Peer address of each member, by name.
        progress_s: The interval of progress notifications for quiet watches.
    """

    listen: str
    tls: TlsFiles | None
    peers: Mapping[str, str]
    progress_s: float = 60.0


class EtcdBackend:
    """The state that etcd's services share: replica, store client and authorized certificates."""

    def __init__(self, replica: Replica, store: LocalClient, options: EtcdOptions) -> None:
        self.replica = replica
        self.store = store
        self.options = options
        self._known: dict[bytes, bool] = {}
        self._cut_off = CutOffDetector(replica)
        self._streams_requiring_leader: set[asyncio.Timeout] = set()
        self._has_caught_up = asyncio.Event()

    async def run(self) -> None:
        """Run the background work of etcd's services until cancelled.

        The member catches up with the cluster once. Whenever it is cut off, the streams that
        require a leader are ended.
        """
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._cut_off.run(self._end_streams_requiring_leader))
            while not self._has_caught_up.is_set():
                with contextlib.suppress(UnavailableError):
                    await self.catch_up()

    async def catch_up(self) -> None:
        """Wait until this replica has applied every acknowledged write."""
        await self.store.range(Range(b"\0", count_only=True))
        self._has_caught_up.set()

    async def wait_for_first_catch_up(self, within_s: float) -> bool:
        """Wait until this replica has applied at least what it had applied before its restart.

        A replica starts from its last snapshot, and applies its log when a leader has confirmed
        it. Until then its revision is older than those that it has told its clients, and a watch
        from "now" would get old events. Return False if it has not caught up in time.
        """
        if not self._has_caught_up.is_set():
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(within_s):
                    await self._has_caught_up.wait()
        return self._has_caught_up.is_set()

    def header(self, revision: int | None = None) -> rpc_pb2.ResponseHeader:
        """Return etcd's response header with `revision`, by default the replica's current one."""
        return rpc_pb2.ResponseHeader(
            cluster_id=self.replica.cluster_number,
            member_id=self.replica.member_id,
            revision=self.replica.state.revision if revision is None else revision,
            raft_term=self.replica.node.term,
        )

    async def authorize(self, context: Context) -> None:
        """Abort unless the client's certificate may use the store."""
        if self.options.tls is None:
            return
        pem = b"".join(context.auth_context().get("x509_pem_cert", ()))
        allowed = self._known.get(pem)
        if allowed is None:
            # Needs a library of 8 MB, which a store that no tool asks does without.
            from wherry.pki.certificates import identity

            user, groups = identity(pem)
            if len(self._known) > _KNOWN_CERTIFICATES:
                self._known.clear()
            allowed = self._known[pem] = may_use_store(PeerIdentity(user, groups))
        if not allowed:
            await context.abort(grpc.StatusCode.PERMISSION_DENIED, "etcdserver: permission denied")

    async def admit(self, context: Context) -> None:
        """Authorize a call, and abort it if it asks for a leader that this member lacks."""
        await self.authorize(context)
        lacks_leader = self.replica.node.active_leader is None or self._cut_off.is_cut_off
        if lacks_leader and _asks_for_leader(context):
            await context.abort(*NO_LEADER)

    @contextlib.asynccontextmanager
    async def ending_when_cut_off(self, context: Context) -> AsyncIterator[None]:
        """Cancel the block when this member is cut off, if the call asks for a leader.

        Raises:
            RefusedError: the block was cancelled.
        """
        scope = asyncio.timeout(None)
        try:
            async with scope:
                if _asks_for_leader(context):
                    self._streams_requiring_leader.add(scope)
                yield
        except TimeoutError as error:
            if not scope.expired():
                raise
            raise RefusedError(*NO_LEADER) from error
        finally:
            self._streams_requiring_leader.discard(scope)

    def _end_streams_requiring_leader(self) -> None:
        now = asyncio.get_running_loop().time()
        while self._streams_requiring_leader:
            self._streams_requiring_leader.pop().reschedule(now)


def _asks_for_leader(context: Context) -> bool:
    return any(
        key == "hasleader" and value == "true" for key, value in context.invocation_metadata() or ()
    )


async def _abort_for(error: Exception, context: Context) -> NoReturn:
    """End a call with etcd's status for `error`; raise `error` again if it is a bug."""
    told = grpc_status_for(error)
    if told is None:
        raise error
    await context.abort(*told)


def _sender(context: Context) -> Send[Any]:
    """Return the function that sends a stream's responses; call this in the handler's task.

    A send fails when the client has gone, a moment before grpc cancels the handler. That is no
    error, so the handler is cancelled at once.
    """
    handler = asyncio.current_task()

    async def send(response: Any) -> None:
        try:
            await context.write(response)
        except grpc.aio.BaseError:
            if handler is None:
                raise
            handler.cancel()
            await asyncio.get_running_loop().create_future()

    return send


def unary_handler(
    method: Callable[[Any, Request], Awaitable[Response]],
) -> Callable[[Any, Request, Context], Awaitable[Response]]:
    """Wrap a unary method: admit the client, and turn the store's errors into gRPC statuses.

    A call that was admitted never ends with "no leader": clients conclude from that error that
    their write was not proposed. A member that cannot catch up after its start still answers what
    needs no quorum, such as `Status`, because an operator asks exactly then.
    """

    @functools.wraps(method)
    async def call(self: Any, request: Request, context: Context) -> Response:
        try:
            await self.backend.admit(context)
            await self.backend.wait_for_first_catch_up(_CALL_CATCH_UP_S)
            return await method(self, request)
        except _TOLD as error:
            await _abort_for(error, context)

    return call


def streaming_handler(
    method: Callable[[Any, Request, Send[Response]], Awaitable[None]],
) -> Callable[[Any, Request, Context], Any]:
    """Wrap a streaming method as `unary_handler` does, and end it if it loses a required leader.

    The method sends its responses through its last argument. It is no generator, because grpc
    abandons a generator when its client cancels, and the garbage collector must then clean up.
    """

    @functools.wraps(method)
    async def call(self: Any, request: Request, context: Context) -> None:
        try:
            await self.backend.admit(context)
            async with self.backend.ending_when_cut_off(context):
                if not await self.backend.wait_for_first_catch_up(_STREAM_CATCH_UP_S):
                    raise UnavailableError("the member has not caught up since its start")
                await method(self, request, _sender(context))
        except _TOLD as error:
            await _abort_for(error, context)

    return call
