"""etcd's Watch service: one gRPC stream carries any number of watches.

A progress notification with revision R promises that every event up to R has been sent, and a
client that loses its stream resumes at R + 1. So R must be neither above an event that is still to
be sent, nor below one that the client has. As in etcd, R is therefore always the member's current
revision, and a stream stays silent about progress while that is not true of its watches:

    the watch                                      member's revision   notification
    from 8, has sent everything                    24                  24
    from 8, has more than one batch to catch up    24                  none
    from 25, resumed at a member that is behind    17                  none

Responses are decided and sent under one lock, so that they leave in the order of the decisions.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from wherry.api.errors import UnavailableError
from wherry.store.etcd import messages as wire
from wherry.store.etcd.answer_size import MAX_ANSWER_BYTES, TOO_LARGE, size_bytes
from wherry.store.etcd.service import EtcdBackend, Send, streaming_handler
from wherry.store.kv import CompactedError, Event
from wherry.store.mvcc.log_commands import MAX_COMMAND_BYTES
from wherry.store.mvcc.watch import Watcher
from wherry.wire.etcd import rpc_pb2, rpc_pb2_grpc

MAX_FRAGMENT_BYTES: Final = MAX_COMMAND_BYTES  # as in etcd: what a request may have
_NO_WATCH_ID: Final = -1  # of a refusal, and of progress that holds for all watches of the stream
Responses = Iterator[rpc_pb2.WatchResponse]


class WatchService(rpc_pb2_grpc.WatchServicer):
    """etcd's Watch service; a `WatchSession` serves each stream."""

    def __init__(self, backend: EtcdBackend) -> None:
        self.backend = backend

    @streaming_handler
    async def Watch(
        self, requests: AsyncIterator[rpc_pb2.WatchRequest], send: Send[rpc_pb2.WatchResponse]
    ) -> None:
        """Serve one gRPC Watch stream."""
        await WatchSession(self.backend, send).serve(requests)


@dataclass(slots=True, eq=False)
class _Watch:
    number: int
    request: rpc_pb2.WatchCreateRequest
    watcher: Watcher
    is_quiet: bool = True  # it has sent no event since the last periodic progress was due


class WatchSession:
    """The watches of one gRPC stream. Call `serve` once."""

    def __init__(self, backend: EtcdBackend, send: Send[rpc_pb2.WatchResponse]) -> None:
        self._hub = backend.replica.hub
        self._header = backend.header
        self._progress_s = backend.options.progress_s
        self._send = send
        self._sending = asyncio.Lock()
        self._watches: dict[int, _Watch] = {}
        # The watches that may have events, in the order of their turns.
        self._due: dict[_Watch, None] = {}
        self._has_due = asyncio.Event()
        self._ended = asyncio.Event()
        self._next_id = 0

    async def serve(self, requests: AsyncIterator[rpc_pb2.WatchRequest]) -> None:
        """Serve the stream until the store closes, or the requests end and leave no watch."""
        try:
            async with asyncio.TaskGroup() as tasks:
                running = [
                    tasks.create_task(self._answer_requests(requests)),
                    tasks.create_task(self._send_events()),
                    tasks.create_task(self._send_progress_periodically()),
                ]
                await self._ended.wait()
                for task in running:
                    task.cancel()
        finally:
            for watch in self._watches.values():
                watch.watcher.close()

    # ---- the tasks. Their generators decide nothing before `_send_all` has the lock.

    async def _answer_requests(self, requests: AsyncIterator[rpc_pb2.WatchRequest]) -> None:
        async for request in requests:
            match request.WhichOneof("request_union"):
                case "create_request":
                    await self._send_all(self._create_watch(request.create_request))
                case "cancel_request":
                    await self._send_all(self._cancel_watch(request.cancel_request.watch_id))
                case "progress_request":
                    await self._send_all(self._report_progress())
                case None:
                    pass
        async with self._sending:
            if not self._watches:
                self._ended.set()

    async def _send_events(self) -> None:
        while True:
            await self._has_due.wait()
            await self._send_all(self._serve_next_due_watch())

    async def _send_progress_periodically(self) -> None:
        while True:
            await asyncio.sleep(self._progress_s)
            await self._send_all(self._report_progress_of_quiet_watches())

    async def _send_all(self, responses: Responses) -> None:
        async with self._sending:
            for response in responses:
                await self._send(response)

    # ---- creating and cancelling

    def _create_watch(self, request: rpc_pb2.WatchCreateRequest) -> Responses:
        key = request.key or b"\0"  # as in etcd
        end = request.range_end or None
        header = self._header()
        if reason := self._refusal(request, key, end):
            yield rpc_pb2.WatchResponse(
                header=header,
                watch_id=_NO_WATCH_ID,
                created=True,
                canceled=True,
                cancel_reason=reason,
            )
            return
        start = request.start_revision or header.revision + 1
        first = self._events_at_compact_revision(start)
        watcher = self._hub.watch(key, end, start - 1 if first is None else start)
        watch = _Watch(request.watch_id or self._next_free_watch_id(), request, watcher)
        self._watches[watch.number] = watch
        self._mark_due(watch)
        yield rpc_pb2.WatchResponse(header=header, watch_id=watch.number, created=True)
        yield from self._event_responses(
            watch, watcher.matching_events(first or ()), header.revision
        )

    def _refusal(self, request: rpc_pb2.WatchCreateRequest, key: bytes, end: bytes | None) -> str:
        """Return etcd's reason for not creating a watch, or ""."""
        if request.start_revision < 0:
            return "etcdserver: mvcc: required revision has been compacted"
        if end is not None and end != b"\0" and key >= end:
            return "mvcc: watcher range is empty"
        if request.watch_id and request.watch_id in self._watches:
            return "mvcc: duplicate watch ID provided on the WatchStream"
        return ""

    def _next_free_watch_id(self) -> int:
        while self._next_id in self._watches:
            self._next_id += 1
        self._next_id += 1
        return self._next_id - 1

    def _events_at_compact_revision(self, revision: int) -> list[Event] | None:
        """Return the events of `revision` if it is the compact revision and they are known.

        etcd lets a watch start at the compact revision. Before 3.4.34 and 3.5.16 it left out the
        deletions (etcd-io/etcd#18089).
        """
        if revision != self._hub.state.compact_revision:
            return None
        return self._hub.state.events_of_compact_revision()

    def _cancel_watch(self, number: int) -> Responses:
        if (watch := self._watches.get(number)) is not None:
            self._remove(watch)
            yield rpc_pb2.WatchResponse(header=self._header(), watch_id=number, canceled=True)

    def _remove(self, watch: _Watch) -> None:
        watch.watcher.close()
        del self._watches[watch.number]
        self._due.pop(watch, None)

    # ---- events

    def _mark_due(self, watch: _Watch) -> None:
        self._due[watch] = None
        self._has_due.set()

    def _serve_next_due_watch(self) -> Responses:
        if self._due:
            yield from self._poll(next(iter(self._due)))
        if not self._due:
            self._has_due.clear()

    def _poll(self, watch: _Watch) -> Iterable[rpc_pb2.WatchResponse]:
        """Take a watch's next batch now, and return the responses, which the caller must send."""
        self._due.pop(watch, None)
        revision = self._hub.state.revision
        try:
            batch = watch.watcher.poll()
        except CompactedError as error:
            self._remove(watch)
            # A client goes on from this revision, so it must not be the refused one.
            resume_at = max(error.compact_revision, watch.request.start_revision + 1)
            return [
                rpc_pb2.WatchResponse(
                    header=self._header(0),
                    watch_id=watch.number,
                    canceled=True,
                    compact_revision=resume_at,
                )
            ]
        except UnavailableError:
            self._remove(watch)
            self._ended.set()
            return ()
        if watch.watcher.position < revision:
            self._mark_due(watch)
        else:
            watch.watcher.call_when_ready(partial(self._mark_due, watch))
        return self._event_responses(watch, batch.events if batch else (), revision)

    def _event_responses(self, watch: _Watch, events: Sequence[Event], revision: int) -> Responses:
        request = watch.request
        no_put = rpc_pb2.WatchCreateRequest.NOPUT in request.filters
        no_delete = rpc_pb2.WatchCreateRequest.NODELETE in request.filters
        wanted = [event for event in events if not (no_delete if event.deleted else no_put)]
        if not wanted:
            return
        watch.is_quiet = False
        most_bytes = MAX_FRAGMENT_BYTES if request.fragment else MAX_ANSWER_BYTES
        pieces = split_into_fragments(wanted, most_bytes, prev_kv=request.prev_kv)
        if len(pieces) > 1 and not request.fragment:
            self._remove(watch)
            yield rpc_pb2.WatchResponse(
                header=self._header(revision),
                watch_id=watch.number,
                canceled=True,
                cancel_reason=f"{TOO_LARGE}: watch with fragment, or without prev_kv",
            )
            return
        for count, piece in enumerate(pieces, 1):
            yield rpc_pb2.WatchResponse(
                header=self._header(revision),
                watch_id=watch.number,
                fragment=count < len(pieces),
                events=[wire.event_message(event, prev_kv=request.prev_kv) for event in piece],
            )

    # ---- progress

    def _report_progress(self) -> Responses:
        """Send the due events, and then the current revision if all watches have reached it."""
        revision = self._hub.state.revision
        # All are polled before the first response is sent, because the revision moves on then.
        batches = [self._poll(watch) for watch in list(self._due)]
        reached = all(_has_reached(watch, revision) for watch in self._watches.values())
        for responses in batches:
            yield from responses
        if reached and not self._ended.is_set():
            yield rpc_pb2.WatchResponse(header=self._header(revision), watch_id=_NO_WATCH_ID)

    def _report_progress_of_quiet_watches(self) -> Responses:
        for watch in self._watches.values():
            revision = self._hub.state.revision
            if watch.request.progress_notify and watch.is_quiet and _has_reached(watch, revision):
                yield rpc_pb2.WatchResponse(header=self._header(revision), watch_id=watch.number)
            watch.is_quiet = True


def _has_reached(watch: _Watch, revision: int) -> bool:
    """Whether the watch has begun by `revision`, and has taken all events up to it."""
    return watch.request.start_revision <= revision == watch.watcher.position


def split_into_fragments(
    events: Sequence[Event], most_bytes: int, *, prev_kv: bool
) -> list[list[Event]]:
    """Cut events into pieces, each of about `most_bytes` at most unless one event is larger."""
    pieces: list[list[Event]] = [[]]
    size = 0
    for event in events:
        more = size_bytes((event.kv, event.prev) if prev_kv and event.prev else (event.kv,))
        if pieces[-1] and size + more > most_bytes:
            pieces.append([])
            size = 0
        pieces[-1].append(event)
        size += more
    return pieces
