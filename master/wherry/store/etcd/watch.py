"""One gRPC watch stream with any number of watches."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Final

from wherry.api.errors import UnavailableError
from wherry.store.etcd import messages as wire
from wherry.store.kv import CompactedError, Event, WatchBatch
from wherry.store.mvcc.log_commands import MAX_COMMAND_BYTES, range_contains
from wherry.store.mvcc.watch import Watcher, WatchHub
from wherry.wire.etcd import kv_pb2, rpc_pb2

_PROGRESS_S: Final = 60.0
MAX_FRAGMENT_BYTES: Final = MAX_COMMAND_BYTES  # as in etcd: what a request may have
_QUEUE: Final = 64  # responses that wait for the client; then its watches wait
_PROGRESS_WATCH_ID: Final = -1  # of progress that was asked for by hand
Header = Callable[[int | None], rpc_pb2.ResponseHeader]


class WatchSession:
    """The watches of one gRPC stream. Call `serve` once."""

    def __init__(self, hub: WatchHub, header: Header) -> None:
        self._hub = hub
        self._header = header
        self._queue: asyncio.Queue[rpc_pb2.WatchResponse | None] = asyncio.Queue(_QUEUE)
        self._watches: dict[int, tuple[Watcher, asyncio.Task[None]]] = {}
        self._next_id = 0

    async def serve(
        self, requests: AsyncIterator[rpc_pb2.WatchRequest]
    ) -> AsyncIterator[rpc_pb2.WatchResponse]:
        """Yield the responses of one watch stream until the client ends it or disconnects."""
        async with asyncio.TaskGroup() as tasks:
            reader = tasks.create_task(self._read_requests(requests, tasks))
            try:
                while (response := await self._queue.get()) is not None:
                    yield response
            finally:
                reader.cancel()
                for _, task in self._watches.values():
                    task.cancel()

    async def _read_requests(
        self, requests: AsyncIterator[rpc_pb2.WatchRequest], tasks: asyncio.TaskGroup
    ) -> None:
        async for request in requests:
            match request.WhichOneof("request_union"):
                case "create_request":
                    await self._create_watch(request.create_request, tasks)
                case "cancel_request":
                    await self._cancel_watch(request.cancel_request.watch_id)
                case "progress_request":
                    await self._send_progress()
                case None:
                    pass
        if not self._watches:
            await self._queue.put(None)

    async def _create_watch(
        self, request: rpc_pb2.WatchCreateRequest, tasks: asyncio.TaskGroup
    ) -> None:
        key = request.key or b"\0"  # as in etcd
        end = request.range_end or None
        number = request.watch_id or self._next_free_watch_id()
        header = self._header(None)
        reason = ""
        if end is not None and end != b"\0" and key >= end:
            reason = "mvcc: watcher range is empty"
        elif number in self._watches:
            reason = "mvcc: duplicate watch ID provided on the WatchStream"
        if reason:
            await self._queue.put(
                rpc_pb2.WatchResponse(
                    header=header, watch_id=-1, created=True, canceled=True, cancel_reason=reason
                )
            )
            return
        after = request.start_revision - 1 if request.start_revision > 0 else header.revision
        first = self._events_at_compact_revision(request.start_revision, key, end)
        watcher = self._hub.watch(key, end, after + 1 if first is not None else after)
        await self._queue.put(rpc_pb2.WatchResponse(header=header, watch_id=number, created=True))
        task = tasks.create_task(self._run_watch(number, watcher, request, first or []))
        self._watches[number] = (watcher, task)

    def _next_free_watch_id(self) -> int:
        while self._next_id in self._watches:
            self._next_id += 1
        self._next_id += 1
        return self._next_id - 1

    def _events_at_compact_revision(
        self, revision: int, key: bytes, end: bytes | None
    ) -> list[Event] | None:
        """Return the events of `revision` if it is the compact revision and they are known.

        etcd lets a watch start at the compact revision. Before 3.4.34 and 3.5.16 it left out the
        deletions (etcd-io/etcd#18089).
        """
        if not 0 < revision == self._hub.state.compact_revision:
            return None
        events = self._hub.state.events_of_compact_revision()
        return events and [event for event in events if range_contains(key, end, event.kv.key)]

    async def _run_watch(
        self,
        number: int,
        watcher: Watcher,
        request: rpc_pb2.WatchCreateRequest,
        first: Sequence[Event],
    ) -> None:
        try:
            if first:
                await self._send_batch(number, WatchBatch(self._hub.state.revision, first), request)
            while True:
                await self._send_batch(number, await watcher.next_batch(_PROGRESS_S), request)
        except CompactedError as error:
            await self._queue.put(
                rpc_pb2.WatchResponse(
                    header=self._header(0),
                    watch_id=number,
                    canceled=True,
                    # A client goes on from this revision, so it must not be the refused one.
                    compact_revision=max(error.compact_revision, request.start_revision + 1),
                )
            )
        except UnavailableError:
            await self._queue.put(None)
        finally:
            watcher.close()
            self._watches.pop(number, None)

    async def _send_batch(
        self, number: int, batch: WatchBatch, request: rpc_pb2.WatchCreateRequest
    ) -> None:
        no_put = rpc_pb2.WatchCreateRequest.NOPUT in request.filters
        no_delete = rpc_pb2.WatchCreateRequest.NODELETE in request.filters
        events = [
            wire.event_message(event, prev_kv=request.prev_kv)
            for event in batch.events
            if not (no_delete if event.deleted else no_put)
        ]
        if not events and not (request.progress_notify and not batch.events):
            return
        pieces = split_into_fragments(events) if request.fragment else [events]
        for count, piece in enumerate(pieces, 1):
            await self._queue.put(
                rpc_pb2.WatchResponse(
                    header=self._header(batch.revision),
                    watch_id=number,
                    fragment=count < len(pieces),
                    events=piece,
                )
            )

    async def _cancel_watch(self, number: int) -> None:
        found = self._watches.pop(number, None)
        if found is not None:
            found[1].cancel()
            await self._queue.put(
                rpc_pb2.WatchResponse(header=self._header(None), watch_id=number, canceled=True)
            )

    async def _send_progress(self) -> None:
        """Report a revision up to which every watch of this stream has sent all events."""
        positions = [watcher.position for watcher, _ in self._watches.values()]
        revision = min([self._hub.state.revision, *positions])
        await self._queue.put(
            rpc_pb2.WatchResponse(header=self._header(revision), watch_id=_PROGRESS_WATCH_ID)
        )


def split_into_fragments(
    events: Sequence[kv_pb2.Event], size_bytes: int = MAX_FRAGMENT_BYTES
) -> list[list[kv_pb2.Event]]:
    """Cut events into pieces, each of about `size_bytes` at most unless one event is larger."""
    pieces: list[list[kv_pb2.Event]] = [[]]
    size = 0
    for event in events:
        more = event.ByteSize()
        if pieces[-1] and size + more > size_bytes:
            pieces.append([])
            size = 0
        pieces[-1].append(event)
        size += more
    return pieces
