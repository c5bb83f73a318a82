"""The client's connections to stores, which match answers to requests.

With a `ClusterPin`, each connection begins with `Status`. No request is sent, and no event is
delivered, before the answer has shown the id of the client's cluster.
"""

import asyncio
import math
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from wherry.api.errors import UnavailableError
from wherry.client.endpoints import expand
from wherry.store.kv import FutureRevisionError
from wherry.store.rpc import messages
from wherry.store.rpc.cluster_pin import ClusterPin
from wherry.store.rpc.framed_connections import (
    HANDSHAKE_S,
    Connection,
    ConnectionHandler,
    Network,
    unix_path,
)

_DIAL_S: Final = 2.0  # twice as long after each round in which no endpoint was fast enough
_TRANSFER_PAUSE_S: Final = 2.0  # a large frame that has not moved for so long has stalled
_MAX_TRANSFER_S: Final = 60.0  # by so much large frames can put off a request's deadline
_MAX_QUEUED: Final = 64  # frames of a watch that wait for the consumer
_LOOK_S: Final = 0.1  # by so much a request's timeout may be late
_NOBODY: Final = (None, 0.0, 0.0)  # who asked has given up
_GREETING: Final = messages.encode(messages.Status(0))  # other requests are numbered from 1
_ENDED: Final = "the connection to the store ended"
Check = Callable[[messages.Answer], str]
"""Is given a store's cluster id, and returns why that store must not be used; "" if it may."""


class ConnectionLostError(UnavailableError):
    """The connection ended before the answer came."""


class OverdueError(TimeoutError):
    """The answer has not come in the usual time; `answer` gets it if it still comes."""

    def __init__(self, answer: asyncio.Future[messages.Answer]) -> None:
        super().__init__()
        self.answer = answer


def _cluster_id_from_status(answer: messages.Answer) -> str:
    if not isinstance(answer, messages.Member):
        raise ValueError("the store does not name its cluster")  # noqa: TRY004  # see `ConnectionHandler`
    return answer.cluster


class Channel:
    """One client connection to a store, on which requests are pipelined.

    Attributes:
        cluster: The store's cluster id, once `check` has accepted it.
    """

    def __init__(self, check: Check | None = None) -> None:
        self._check = check  # None once it has passed
        self._held: dict[int, bytes] = {}  # requests that wait for it
        self._why_ended = _ENDED
        self.cluster = ""
        self._loop = asyncio.get_running_loop()
        self._connection: Connection | None = None
        # By number: the future, the time at which it is overdue, and its deadline.
        self._pending: dict[int, tuple[asyncio.Future[messages.Answer], float, float]] = {}
        self._number = 0
        self._looks = False  # whether a look for what is overdue is arranged
        self._moved_at = float("-inf")  # when a part of a large frame last came or went
        self._uploaded_bytes = 0
        self.alive = True

    def attach(self, connection: Connection) -> None:
        """Send requests on `connection`, whose handler is this channel."""
        self._connection = connection
        if self._check is not None:
            connection.send(_GREETING)

    def send_request(
        self,
        make_request: Callable[[int], messages.Request],
        deadline: float,
        overdue_at: float = math.inf,
    ) -> "asyncio.Future[messages.Answer]":
        """Send a request; the future gets its answer, or `ConnectionLostError`.

        It gets `TimeoutError` soon after `deadline` (loop time), unless a large frame is still
        moving, behind which it may wait. In the same way, it gets `OverdueError` after an earlier
        `overdue_at`. All requests share one timer, because a timer per request costs an eighth of a
        put.
        """
        self._number += 1
        number = self._number
        future: asyncio.Future[messages.Answer] = self._loop.create_future()
        if not self.alive or self._connection is None:
            future.set_exception(ConnectionLostError(self._why_ended))
            return future
        self._pending[number] = future, overdue_at, deadline
        if not self._looks:
            self._looks = True
            self._loop.call_later(_LOOK_S, self._fail_overdue_requests)
        frame = messages.encode(make_request(number))
        if self._check is None:
            self._connection.send(frame)
        else:
            self._held[number] = frame
        return future

    def published_revision(self) -> int:
        return (
            self._connection.published_revision()
            if self.alive and self._connection is not None
            else 0
        )

    def _fail_overdue_requests(self) -> None:
        """Fail the overdue requests, and set the timer again while requests are pending."""
        now = self._loop.time()
        if self._is_transferring(now):
            now -= _MAX_TRANSFER_S
        for number, (future, overdue_at, deadline) in list(self._pending.items()):
            if future.done() or deadline <= now:
                del self._pending[number]
                self._held.pop(number, None)
                if not future.done():
                    future.set_exception(TimeoutError())
            elif overdue_at <= now:
                later: asyncio.Future[messages.Answer] = self._loop.create_future()
                self._pending[number] = later, math.inf, deadline
                future.set_exception(OverdueError(later))
        self._looks = bool(self._pending)
        if self._looks:
            self._loop.call_later(_LOOK_S, self._fail_overdue_requests)

    def _is_transferring(self, now: float) -> bool:
        uploaded = self._connection.uploaded_bytes if self._connection else 0
        if uploaded > self._uploaded_bytes:
            self._moved_at = now
        self._uploaded_bytes = uploaded
        return now - self._moved_at < _TRANSFER_PAUSE_S

    def frames(self, frames: Sequence[bytes]) -> None:
        if not frames:
            self._moved_at = self._loop.time()
        for frame in frames:
            answer = messages.decode_answer(frame)
            if self._check is not None:
                self._check_status_reply(self._check, answer)
                continue
            future, _, _ = self._pending.pop(answer.id, _NOBODY)
            if future is not None and not future.done():
                future.set_result(answer)

    def _check_status_reply(self, check: Check, status: messages.Answer) -> None:
        """Check the store's `status` reply: send the held requests, or fail them on a mismatch."""
        held = self._held
        self._held = {}
        if why := check(status):
            self._why_ended = why
            self.close()
            self.on_closed()
        elif self._connection is not None:
            self._check, self.cluster = None, _cluster_id_from_status(status)
            for frame in held.values():
                self._connection.send(frame)

    def on_closed(self) -> None:
        self.alive = False
        pending = self._pending
        self._pending = {}
        for future, _, _ in pending.values():
            if not future.done():
                future.set_exception(ConnectionLostError(self._why_ended))
                future.exception()  # whoever asked may have gone

    def close(self) -> None:
        """End the connection, without TLS's shutdown: that would outlast a command's event loop."""
        self.alive = False
        if self._connection is not None:
            self._connection.abort()


class WatchStream:
    """A connection that carries one watch, or one snapshot, at the consumer's pace.

    Args:
        check: Judges the store's cluster id.
        continued: The cluster from which the watch has its revision, if that is known.

    Attributes:
        cluster: The store's cluster id, once `check` has accepted it.
    """

    def __init__(self, check: Check | None = None, continued: str = "") -> None:
        self._check = check  # None once it has passed
        self._continued = continued
        self.cluster = ""
        self._connection: Connection | None = None
        self._answers: deque[messages.Answer] = deque()
        self._waiter: asyncio.Future[None] | None = None
        self._due = 0.0  # when it has waited for too long
        self._timer: asyncio.TimerHandle | None = None
        self._paused = False
        self._has_ended = False

    def begin(self, connection: Connection, request: messages.Watch | messages.SnapshotGet) -> None:
        """Send the watch or snapshot `request` on `connection`, after any cluster id query."""
        self._connection = connection
        if self._check is not None:
            connection.send(_GREETING)  # answered first; the request changes nothing
        connection.send(messages.encode(request))

    def frames(self, frames: Sequence[bytes]) -> None:
        self._answers.extend(map(messages.decode_answer, frames))
        self._wake()
        if len(self._answers) > _MAX_QUEUED and not self._paused and self._connection is not None:
            self._paused = True
            self._connection.pause()

    def on_closed(self) -> None:
        self._has_ended = True
        self._wake()
        if self._timer is not None:
            self._timer.cancel()

    async def next(self, timeout_s: float) -> messages.Answer:
        """Return the stream's next message, waiting until no byte has come for `timeout_s`.

        Raises:
            ConnectionLostError: the connection ended, or the store is another cluster's.
            FutureRevisionError: the client has moved to another cluster since the watch began.
            TimeoutError: nothing came for so long.
        """
        if self._check is not None:
            status = await self._next(timeout_s)
            if why := self._check(status):
                raise ConnectionLostError(why)
            self._check, self.cluster = None, _cluster_id_from_status(status)
            if self._continued not in ("", self.cluster):
                raise FutureRevisionError("the store was restored or replaced")
        return await self._next(timeout_s)

    async def _next(self, timeout_s: float) -> messages.Answer:
        while not self._answers:
            if self._has_ended:
                raise ConnectionLostError(_ENDED)
            await self._wait(timeout_s)
        answer = self._answers.popleft()
        if self._paused and not self._answers and self._connection is not None:
            self._paused = False
            self._connection.resume()
        return answer

    async def _wait(self, timeout_s: float) -> None:
        """Wait for the next frame or the end; one timer serves the deadlines of many waits."""
        loop = asyncio.get_running_loop()
        self._waiter = loop.create_future()
        self._due = loop.time() + timeout_s
        if self._timer is None:
            self._timer = loop.call_at(self._due, self._check_deadline)
        try:
            await self._waiter
        finally:
            self._waiter = None

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def _check_deadline(self) -> None:
        """End the wait if it is overdue; otherwise set the timer for its deadline."""
        self._timer = None
        if self._waiter is None or self._waiter.done():
            return
        loop = asyncio.get_running_loop()
        if self._due > loop.time():
            self._timer = loop.call_at(self._due, self._check_deadline)
        else:
            self._waiter.set_exception(TimeoutError())

    def close(self) -> None:
        """End the connection at once, without waiting for what is under way on a slow link."""
        if self._connection is not None:
            self._connection.abort()


class StoreEndpoints:
    """A client's store endpoints in order of preference, with their connections.

    A Unix socket in the first place is this machine's own store. Without a `pin`, stores of any
    cluster are used.

    Attributes:
        listed: The endpoints, with those that the files listed when they were last read.
        own_store: The endpoint of this machine's own store; None if the client has none.
    """

    def __init__(
        self, endpoints: Sequence[str], network: Network, pin: ClusterPin | None = None
    ) -> None:
        if not endpoints:
            raise ValueError("no store to connect to")
        self._given = tuple(endpoints)  # with files, which may name other stores later
        self.listed = tuple(expand(endpoints))
        self.own_store = endpoints[0] if unix_path(endpoints[0]) is not None else None
        self._network = network
        self._pin = pin
        self._channels: dict[str, Channel] = {}
        self._dialling: dict[str, asyncio.Lock] = {}
        self._dial_timeouts = 0  # in a row
        self.is_closed = False

    def reload(self) -> None:
        """Read the files that list endpoints again."""
        self.listed = tuple(expand(self._given)) or self.listed

    async def channel(self, endpoint: str) -> Channel:
        """Return the request connection to `endpoint`, dialling it if there is none.

        Raises:
            OSError, TimeoutError: it cannot be made.
        """
        async with self._dialling.setdefault(endpoint, asyncio.Lock()):
            channel = self.ready_channel(endpoint)
            if channel is None:
                channel = Channel(self._cluster_check_for(endpoint))
                channel.attach(await self._dial(endpoint, channel))
                self._channels[endpoint] = channel
            return channel

    def ready_channel(self, endpoint: str) -> Channel | None:
        """Return the live request connection to `endpoint`, or None if there is none."""
        channel = self._channels.get(endpoint)
        if channel is not None and self.is_pinned_elsewhere(channel.cluster):
            channel.close()
        return channel if channel is not None and channel.alive else None

    @property
    def pinned_cluster(self) -> str:
        """The id of the cluster that the client uses; "" if it knows none."""
        return self._pin.cluster if self._pin is not None else ""

    def is_pinned_elsewhere(self, cluster: str) -> bool:
        """Tell whether the client is now pinned to a cluster id other than `cluster`."""
        return self._pin is not None and cluster not in (self._pin.cluster, "")

    def _cluster_check_for(self, endpoint: str) -> Check | None:
        return None if self._pin is None else partial(self._why_refused, self._pin, endpoint)

    def _why_refused(self, pin: ClusterPin, endpoint: str, status: messages.Answer) -> str:
        own = endpoint == self.own_store
        cluster = _cluster_id_from_status(status)
        if not pin.admits(endpoint, cluster, self.listed, own=own):
            return pin.mismatch_message(cluster)
        lone = isinstance(status, messages.Member) and len(status.members) == 1
        if lone and pin.of_member and not own:
            return "it is a cluster of one, to which this machine's store does not belong"
        return ""

    def published_revision(self) -> int:
        """Return the revision that the preferred store publishes in shared memory, or 0."""
        channel = self._channels.get(self.listed[0])
        return channel.published_revision() if channel is not None else 0

    async def open_stream(
        self, endpoint: str, request: messages.Watch | messages.SnapshotGet, continued: str = ""
    ) -> WatchStream:
        """Open a new connection to `endpoint`, and start the watch or snapshot `request` on it.

        Raises:
            OSError, TimeoutError: it cannot be made.
        """
        stream = WatchStream(self._cluster_check_for(endpoint), continued)
        stream.begin(await self._dial(endpoint, stream), request)
        return stream

    async def _dial(self, endpoint: str, handler: ConnectionHandler) -> Connection:
        rounds = min(self._dial_timeouts // len(self.listed), 3)
        try:
            async with asyncio.timeout(min(HANDSHAKE_S, _DIAL_S * 2**rounds)):
                connection = await self._network.dial(endpoint, handler)
        except TimeoutError:
            self._dial_timeouts += 1
            raise
        self._dial_timeouts = 0
        return connection

    def close(self) -> None:
        """Close the request connections to all endpoints."""
        self.is_closed = True
        for channel in self._channels.values():
            channel.close()
        self._channels.clear()
