"""Serves API servers: framed msgpack on a Unix socket, and TLS for other masters.

One connection carries any number of requests at once. The local socket is guarded by its
file mode; over TCP the certificate must be an API server's, a store's or an administrator's.
A client that does not read is not read from; a watcher that does not read is not served, and
if it falls too far behind it is told to start over.
"""

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from wherry.api.errors import UnavailableError
from wherry.store.backup.stream import snapshot_bytes
from wherry.store.compacted_data_purge import purge_compacted
from wherry.store.cut_off import CutOffDetector
from wherry.store.kv import CompactedError, FutureRevisionError, WatchBatch
from wherry.store.members.changes import members_answer
from wherry.store.members.membership import ReplaceMember
from wherry.store.mvcc.watch import Watcher
from wherry.store.paging import PAGE_BYTES
from wherry.store.raft.state_machine import NoResult
from wherry.store.replica import Replica
from wherry.store.rpc import messages
from wherry.store.rpc.forwarding import lease_answer
from wherry.store.rpc.framed_connections import (
    Connection,
    ConnectionHandler,
    Listener,
    Network,
    PeerIdentity,
)
from wherry.system.silence_timeout import SilenceTimeout

log = logging.getLogger(__name__)
MAX_UNSENT_BYTES: Final = 1 << 20  # then the peer must take some of it first
_LEAST_PROGRESS_S: Final = 0.01
MAX_OUTSTANDING: Final = 4096  # requests of one connection; then it is not read from
_STALLED_S: Final = 30.0  # who takes no byte of a snapshot for so long is sent away
_SHARED_EVENTS: Final = 64  # a frame with more is not kept for other watchers


class StoreServer:
    """Serves one replica to its clients.

    Args:
        replica: What is served; its `run` is part of this `run`.
        network: How to listen.
        listen: Endpoints; `unix:///...` for this machine, `host:port` for others.
    """

    def __init__(self, replica: Replica, network: Network, listen: Sequence[str]) -> None:
        self.replica = replica
        self._network = network
        self._listen = tuple(listen)
        self._connections: dict[ClientConnection, None] = {}
        self.tasks: asyncio.TaskGroup | None = None
        self._encoded: dict[tuple[int, int], tuple[WatchBatch, bytes]] = {}
        self._encoded_at = 0  # the revision at which this was done

    async def run(self) -> None:
        """Run the replica and serve clients until cancelled; a leader hands over before exit."""
        listeners: list[Listener] = []
        async with asyncio.TaskGroup() as tasks:
            self.tasks = tasks
            tasks.create_task(self.replica.run())
            tasks.create_task(CutOffDetector(self.replica).run(self._cancel_watches))
            try:
                for endpoint in self._listen:
                    listener = await self._network.listen(endpoint, self._accept)
                    listeners.append(listener)
                await asyncio.get_running_loop().create_future()
            finally:
                self.tasks = None
                for listener in listeners:
                    listener.close()
                await self.replica.transfer_leadership()
                for client in list(self._connections):
                    client.connection.close()

    def _accept(self, connection: Connection) -> ConnectionHandler:
        client = ClientConnection(self, connection)
        if connection.identity is not None and not may_use_store(connection.identity):
            log.warning("refused", extra={"user": connection.identity.user})
            connection.close()
        else:
            self._connections[client] = None
        return client

    def remove_client(self, client: "ClientConnection") -> None:
        """Drop a client whose connection has ended."""
        self._connections.pop(client, None)

    def encode_batch(self, number: int, batch: WatchBatch) -> bytes:
        """Return a batch as a frame, encoded once for all watchers that get it now."""
        revision = self.replica.state.revision
        if revision != self._encoded_at:
            self._encoded = {}
            self._encoded_at = revision
        where = (number, id(batch))
        known = self._encoded.get(where)
        if known is None:
            frame = messages.encode(messages.Batch(number, batch.revision, list(batch.events)))
            if batch.revision != revision or len(batch.events) > _SHARED_EVENTS:
                return frame  # of somebody who catches up: nobody else needs it
            known = self._encoded[where] = (batch, frame)  # kept, so that the id stays its own
        return known[1]

    def is_authorized(self, client: "ClientConnection") -> bool:
        """Whether this client's connection was authorized and is still open."""
        return client in self._connections

    def _cancel_watches(self) -> None:
        for client in list(self._connections):
            client.cancel_watches()


class ClientConnection:
    """The server's side of one client connection."""

    def __init__(self, server: StoreServer, connection: Connection) -> None:
        self._server = server
        self._replica = server.replica
        self.connection = connection
        self._outstanding = 0
        self._paused = False
        self._unsent: deque[messages.Answer] = deque()  # not encoded: they share the store's values
        self._watches: dict[int, WatchSender] = {}
        self._backup: asyncio.Task[None] | None = None  # goes on without a leader, unlike watches

    # ---- net.Handler

    def frames(self, frames: Sequence[bytes]) -> None:
        if not self._server.is_authorized(self):
            return
        for frame in frames:
            self._start_request(messages.decode_request(frame))
        self._throttle()

    def on_closed(self) -> None:
        self._server.remove_client(self)
        self._unsent.clear()
        for push in self._watches.values():
            push.close()
        if self._backup is not None:
            self._backup.cancel()

    def cancel_watches(self) -> None:
        """Fail this client's watches with "no leader".

        The client then resumes them on another member.
        """
        watches = self._watches
        self._watches = {}
        for number, push in watches.items():
            push.close()
            self._send(messages.Failed(number, messages.RETRY, "no leader"))

    # ---- requests

    def _start_request(self, request: messages.Request) -> None:
        number = request.id
        if isinstance(request, messages.Watch):
            if self._server.tasks is not None and number not in self._watches:
                self._watch(request, self._server.tasks)
            return
        if isinstance(request, messages.SnapshotGet):
            if self._server.tasks is not None and self._backup is None:
                self._backup = self._server.tasks.create_task(self._send_snapshot(number))
            return
        self._outstanding += 1
        self._dispatch_request(request)

    def _dispatch_request(self, request: messages.Request) -> None:
        number = request.id
        match request:
            case messages.Propose():
                self._propose(request)
            case messages.Read():
                self._read(request)
            case messages.KeepAlive() | messages.LeaseGet():
                self._replica.read_or_renew_lease(
                    request.lease,
                    lambda got: self._finish_request(lease_answer(number, got)),
                    renew=isinstance(request, messages.KeepAlive),
                )
            case messages.Status():
                self._finish_request(self._replica.status(number))
            case messages.ListMembers() | messages.ChangeMembers():
                self._handle_members_request(request)
            case messages.Purge() if self._server.tasks is not None:
                self._server.tasks.create_task(self._purge(number))

    async def _purge(self, number: int) -> None:
        try:
            await purge_compacted(self._replica)
        except UnavailableError as error:
            self._finish_request(messages.Failed(number, messages.RETRY, str(error)))
        else:
            self._finish_request(self._replica.status(number))

    def _finish_request(self, answer: messages.Answer) -> None:
        """Send a request's answer, or hold it back until the client has read the earlier ones."""
        self._outstanding -= 1
        if self._unsent:
            self._unsent.append(answer)
        elif self.connection.buffered_bytes > MAX_UNSENT_BYTES and self._server.tasks is not None:
            self._unsent.append(answer)
            self._server.tasks.create_task(self._send_unsent())
        else:
            self._send(answer)
        self._throttle()

    async def _send_unsent(self) -> None:
        while self._unsent:
            await self.connection.wait_drained()
            if self._unsent:
                self._send(self._unsent.popleft())
            while self._unsent and self.connection.buffered_bytes <= MAX_UNSENT_BYTES:
                self._send(self._unsent.popleft())
        self._throttle()

    def _throttle(self) -> None:
        """Read no requests while answers are held back, or too many are outstanding."""
        most = MAX_OUTSTANDING // 2 if self._paused else MAX_OUTSTANDING
        pause = bool(self._unsent) or self._outstanding > most
        if pause != self._paused:
            self._paused = pause
            if pause:
                self.connection.pause()
            else:
                self.connection.resume()

    def _send(self, answer: messages.Answer) -> None:
        self.connection.send(messages.encode(answer))

    def _propose(self, request: messages.Propose) -> None:
        number = request.id
        try:
            self._replica.propose(
                request.command,
                lambda got: self._finish_request(
                    messages.Failed(number, messages.RETRY, got.value)
                    if isinstance(got, NoResult)
                    else messages.Result(number, got)
                ),
            )
        except ValueError as error:
            self._finish_request(messages.Failed(number, messages.INVALID, str(error)))

    def _handle_members_request(
        self, request: messages.ListMembers | messages.ChangeMembers
    ) -> None:
        number = request.id
        if isinstance(request, messages.ListMembers):
            if request.serializable:
                self._answer_members(number, 0)
            else:
                self._replica.read_index(lambda got: self._answer_members(number, got))
        elif isinstance(request.change, ReplaceMember):
            self._finish_request(
                messages.Failed(number, messages.INVALID, "only the leader replaces members")
            )
        else:
            self._replica.change_members(
                request.change, lambda got: self._finish_request(members_answer(number, got))
            )

    def _answer_members(self, number: int, index: int | NoResult) -> None:
        if isinstance(index, NoResult):
            self._finish_request(messages.Failed(number, messages.RETRY, index.value))
        else:
            self._finish_request(messages.Members(number, self._replica.members()))

    def _read(self, request: messages.Read) -> None:
        if request.serializable:
            self._answer_read(request, 0)
        else:
            self._replica.read_index(lambda got: self._answer_read(request, got))

    def _answer_read(self, request: messages.Read, index: int | NoResult) -> None:
        number = request.id
        if isinstance(index, NoResult):
            self._finish_request(messages.Failed(number, messages.RETRY, index.value))
            return
        try:
            self._finish_request(
                messages.Found(number, self._replica.state.range(request.range, PAGE_BYTES))
            )
        except CompactedError as error:
            self._finish_request(
                messages.Failed(number, messages.COMPACTED, str(error), error.compact_revision)
            )
        except FutureRevisionError as error:
            self._finish_request(messages.Failed(number, messages.FUTURE_REVISION, str(error)))

    def _watch(self, request: messages.Watch, tasks: asyncio.TaskGroup) -> None:
        watcher = self._replica.hub.watch(request.key, request.end, request.revision)
        push = WatchSender(
            request, watcher, self.connection, self._server.encode_batch, self._watch_ended, tasks
        )
        self._watches[request.id] = push
        push.begin()

    def _watch_ended(self, why: messages.Failed) -> None:
        self._watches.pop(why.id, None)
        self._send(why)

    async def _send_snapshot(self, number: int) -> None:
        """Send a snapshot to the client, piece by piece.

        A client that stalls is disconnected, because an open snapshot keeps memory from being
        freed.
        """
        try:
            async with contextlib.aclosing(snapshot_bytes(self._replica)) as pieces:
                async for data in pieces:
                    self._send(messages.Piece(number, data))
                    async with SilenceTimeout(_STALLED_S, lambda: self.connection.uploaded_bytes):
                        await self.connection.wait_drained()
            self._send(messages.Piece(number, b""))
        except UnavailableError as error:
            self._send(messages.Failed(number, messages.RETRY, str(error)))
        except TimeoutError:
            self.connection.close()
        finally:
            self._backup = None


class WatchSender:
    """Streams one watcher's batches to its client, in the loop turn that applied the change.

    An event needs no task and no timer: with 200 watchers and 500 writes a second these would cost
    more than the sending. A client that does not keep up is waited for by a task, and then reads on
    from its position (`watch.py`), so it costs no memory while it is slow.

    Args:
        request: What is watched; its id is in every answer.
        watcher: The source of the batches; `close` closes it too.
        connection: The client's connection.
        encoded: Makes the frame of a batch.
        ended: Called when it is over, with the answer that says why.
        tasks: The task group in which a slow client is waited for.
    """

    def __init__(
        self,
        request: messages.Watch,
        watcher: Watcher,
        connection: Connection,
        encoded: Callable[[int, WatchBatch], bytes],
        ended: Callable[[messages.Failed], None],
        tasks: asyncio.TaskGroup,
    ) -> None:
        self._number = request.id
        self._watcher = watcher
        self._connection = connection
        self._encoded = encoded
        self._ended = ended
        self._tasks = tasks
        self._progress_s = max(_LEAST_PROGRESS_S, request.progress_s)
        self._loop = asyncio.get_running_loop()
        self._sent_at = self._loop.time()
        self._timer: asyncio.TimerHandle | None = None
        self._waiting: asyncio.Task[None] | None = None

    def begin(self) -> None:
        """Start the watch: send the batches that are due, and then each new one."""
        self._timer = self._loop.call_later(self._progress_s, self._send_progress_if_idle)
        self._send_pending_batches()

    def close(self) -> None:
        """Stop the watch: close the watcher, and cancel its timer and waiting task."""
        self._watcher.close()
        if self._timer is not None:
            self._timer.cancel()
        if self._waiting is not None:
            self._waiting.cancel()

    def _send_pending_batches(self) -> None:
        """Send batches until none is left, or the connection's buffer is full."""
        try:
            while (batch := self._watcher.poll()) is not None:
                self._send(batch)
                if self._connection.buffered_bytes > MAX_UNSENT_BYTES:
                    self._waiting = self._tasks.create_task(self._resume_when_drained())
                    return
        except CompactedError as error:
            why = messages.Failed(
                self._number, messages.COMPACTED, str(error), error.compact_revision
            )
        except UnavailableError as error:
            why = messages.Failed(self._number, messages.RETRY, str(error))
        else:
            self._watcher.call_when_ready(self._send_pending_batches)
            return
        self.close()
        self._ended(why)

    async def _resume_when_drained(self) -> None:
        await self._connection.wait_drained()
        self._waiting = None
        self._send_pending_batches()

    def _send(self, batch: WatchBatch) -> None:
        self._sent_at = self._loop.time()
        self._connection.send(self._encoded(self._number, batch))

    def _send_progress_if_idle(self) -> None:
        """Send an empty batch with the current revision if the watch has been idle for a while."""
        now = self._loop.time()
        if self._waiting is None and now >= self._sent_at + self._progress_s:
            self._send(WatchBatch(self._watcher.position, []))
        again = now if self._waiting is not None else self._sent_at
        self._timer = self._loop.call_at(again + self._progress_s, self._send_progress_if_idle)


def may_use_store(identity: PeerIdentity) -> bool:
    """Tell whether a certificate's identity may use the store.

    API servers, stores and members of the group `system:masters` may.
    """
    return (
        identity.user in ("system:apiserver", "system:store") or "system:masters" in identity.groups
    )
