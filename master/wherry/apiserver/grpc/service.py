"""The methods of the gRPC API."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from typing import Any, TypeVar

import grpc.aio
import orjson

from wherry.api.clock import Clock
from wherry.api.errors import BadRequestError, ServiceUnavailableError, StatusError
from wherry.apiserver.access.gate import Gate
from wherry.apiserver.access.reviews import Reviews
from wherry.apiserver.aggregation.adapters import ADAPTER, list_metric
from wherry.apiserver.aggregation.aggregator import Aggregator
from wherry.apiserver.aggregation.forwarder import Forwarder
from wherry.apiserver.documents.discovery import Discovery
from wherry.apiserver.filters import Filters
from wherry.apiserver.grpc import structs
from wherry.apiserver.grpc.calls import Call, Caller, Calls, caller_of
from wherry.apiserver.grpc.discovery import list_masters, list_resources
from wherry.apiserver.grpc.errors import abort
from wherry.apiserver.grpc.gather import GATHER_S, Gatherer
from wherry.apiserver.grpc.logs import as_get, read_log
from wherry.apiserver.grpc.message import (
    BATCH_BYTES,
    batches,
    object_of,
    page_bytes,
    patch_of,
    patch_type,
)
from wherry.apiserver.metrics import Metrics
from wherry.apiserver.tunnel.agent import Dialer, TcpDialer
from wherry.apiserver.tunnel.streams import PodStreams
from wherry.apiserver.tunnel.usage import NodeUsage
from wherry.apiserver.verbs import (
    ApiRequest,
    DeleteOptions,
    ListOptions,
    User,
    Verbs,
    WatchOptions,
    Written,
    check_options,
    check_write,
    propagation_causes,
)
from wherry.client.api import WatchEvent
from wherry.client.grpc_batching import MAX_WRITES
from wherry.kinds.catalogue import Catalogue, normalize
from wherry.system.memory import Turnover
from wherry.wire.v1 import cluster_pb2 as pb
from wherry.wire.v1.cluster_pb2_grpc import ClusterServicer

_BATCH_WRITES = 32
"""Writes of one Batch stream under way at once."""
_STREAM_BYTES = 4 * BATCH_BYTES
"""The estimated memory of a watch whose client does not read: one batch as objects, bytes and
frames."""
_WATCH_ENDED = "the watch has ended: watch again from the last revision"
T = TypeVar("T")


class ClusterService(ClusterServicer):
    """The gRPC service `Cluster`; each call is authenticated, authorized and counted."""

    def __init__(
        self,
        verbs: Verbs,
        gate: Gate,
        *,
        clock: Clock,
        metrics: Metrics,
        catalogue: Catalogue,
        usage: NodeUsage | None = None,
        aggregator: Aggregator | None = None,
        filters: Filters | None = None,
        dialer: Dialer | None = None,
        discovery: Discovery | None = None,
    ) -> None:
        self._pods = PodStreams(verbs, dialer or TcpDialer(), metrics, gate)
        self._discovery = discovery or Discovery(catalogue)
        self._verbs: Verbs = verbs if aggregator is None else Forwarder(verbs, aggregator)
        self._usage = usage
        self._aggregator = aggregator
        self._reviews = Reviews(gate, clock)
        self._metrics = metrics
        self.calls = Calls(
            gate,
            filters or Filters(gate),
            catalogue,
            clock=clock,
            metrics=metrics,
            usage=usage is not None,
            aggregator=aggregator,
        )
        self._streams: set[asyncio.Task[Any]] = set()
        self._draining = False
        self.turnover = Turnover()

    def drain(self) -> None:
        """End all streams at shutdown, so that clients go to another server."""
        self._draining = True
        for task in self._streams:
            task.cancel()

    async def Discover(self, message: pb.DiscoverRequest, context: Call) -> pb.DiscoverReply:
        """Return the masters' addresses and the served resources."""

        async def perform(user: User) -> pb.DiscoverReply:
            return pb.DiscoverReply(
                masters=await list_masters(self._verbs, user),
                resources=() if message.masters_only else list_resources(self._discovery),
            )

        try:
            return await self.calls.discover(caller_of(context), perform)
        except StatusError as error:
            await abort(context, error)

    async def Get(self, message: pb.GetRequest, context: Call) -> pb.ObjectReply:
        """Return one object by resource, namespace and name."""

        async def perform(request: ApiRequest) -> pb.ObjectReply:
            raw = await self._reads(request).get(request)
            return pb.ObjectReply(object=raw, warnings=request.warnings)

        return await self._call(context, "get", message, perform)

    async def List(self, message: pb.ListRequest, context: Call) -> pb.ListReply:
        """Return one page of the objects that match the request's selectors."""

        async def perform(request: ApiRequest) -> pb.ListReply:
            options = ListOptions(
                labels=message.labels,
                fields=message.fields,
                limit=max(0, message.limit),  # as over REST
                continue_token=message.continue_token,
                revision="0" if message.cached and not message.continue_token else "",
                most_bytes=page_bytes(message, public=caller_of(context).bounds is not None),
            )
            if request.resource.answered_by == ADAPTER and self._aggregator is not None:
                page = await list_metric(self._aggregator, request, options)
            else:
                page = await self._reads(request).list(request, options)
            return pb.ListReply(
                items=page.items, revision=page.revision, continue_token=page.continue_token
            )

        return await self._call(context, "list", message, perform)

    async def Create(self, message: pb.CreateRequest, context: Call) -> pb.ObjectReply:
        """Create an object, or post to a subresource such as `binding`."""
        return await self._call(context, "create", message, self._writer(message))

    async def Update(self, message: pb.UpdateRequest, context: Call) -> pb.ObjectReply:
        return await self._call(context, "update", message, self._writer(message))

    async def Patch(self, message: pb.PatchRequest, context: Call) -> pb.ObjectReply:
        return await self._call(context, "patch", message, self._writer(message))

    async def Delete(self, message: pb.DeleteRequest, context: Call) -> pb.ObjectReply:
        return await self._call(context, "delete", message, self._writer(message))

    async def DeleteCollection(
        self, message: pb.DeleteCollectionRequest, context: Call
    ) -> pb.DeleteCollectionReply:
        """Delete one page of the selected objects, and return the continue token."""

        async def perform(request: ApiRequest) -> pb.DeleteCollectionReply:
            selection = ListOptions(
                labels=message.labels,
                fields=message.fields,
                limit=max(0, message.limit),
                continue_token=message.continue_token,
            )
            request.dry_run = message.options.dry_run
            options = _delete_options(message)
            page = await self._verbs.delete_collection(request, selection, options)
            return pb.DeleteCollectionReply(continue_token=page.continue_token)

        return await self._call(context, "deletecollection", message, perform)

    async def Watch(  # type: ignore[override]  # a coroutine that writes: it can be ended cleanly
        self, message: pb.WatchRequest, context: Call
    ) -> None:
        """Stream watch events until the client disconnects or this server shuts down."""
        bounds = caller_of(context).bounds

        async def perform(request: ApiRequest) -> None:
            options = WatchOptions(
                labels=message.labels,
                fields=message.fields,
                revision=str(message.revision),
                bookmarks=True,
                timeout_s=bounds.watch_s() if bounds else None,
            )
            events = self._verbs.watch(request, options)
            with suppress(grpc.aio.InternalError):  # the client went away during a write
                await context.send_initial_metadata(())
                await self._stream(context, self._watch_batches(events, message))

        await self._call(context, "watch", message, perform, streams=True)
        if bounds is not None:  # a loop that simply ends looks like success
            await abort(context, ServiceUnavailableError(_WATCH_ENDED))

    async def Log(  # type: ignore[override]  # as Watch
        self, message: pb.LogRequest, context: Call
    ) -> None:
        """Stream a container's log; only a complete one ends with OK."""

        async def perform(request: ApiRequest) -> None:
            with suppress(grpc.aio.InternalError):  # as in Watch
                await context.send_initial_metadata(())
                await self._stream(context, read_log(self._pods, request, message))

        await self._call(context, "get", as_get(message), perform, streams=True)
        if self._draining:
            await abort(context, ServiceUnavailableError("the API server is shutting down"))

    async def Batch(  # type: ignore[override]  # as Watch
        self, request_iterator: AsyncIterator[pb.BatchRequest], context: Call
    ) -> None:
        """Perform a stream of writes, up to 32 at a time; each reply has its request's id."""
        caller = await self._accepted(context, "Batch")
        writing = asyncio.Lock()
        slots = asyncio.Semaphore(_BATCH_WRITES)

        async def one(message: pb.BatchRequest) -> None:
            try:
                reply = await self._batched(caller, message)
                async with writing:
                    with suppress(grpc.aio.InternalError):  # as in Watch
                        await context.write(reply)
            finally:
                slots.release()

        async def read() -> None:
            async for message in request_iterator:
                await slots.acquire()
                tasks.create_task(one(message))

        async with asyncio.TaskGroup() as tasks:
            if not self._draining:
                reader = tasks.create_task(read())
                self._streams.add(reader)
                reader.add_done_callback(self._streams.discard)

    async def WriteMany(self, message: pb.WriteManyRequest, context: Call) -> pb.WriteManyReply:
        """Perform independent writes concurrently, and return the replies in request order."""
        caller = await self._accepted(context, "WriteMany")
        if len(message.writes) > MAX_WRITES:
            await abort(context, BadRequestError(f"a call takes at most {MAX_WRITES} writes"))
        async with asyncio.TaskGroup() as tasks:
            writes = [tasks.create_task(self._batched(caller, one)) for one in message.writes]
        return pb.WriteManyReply(replies=[write.result() for write in writes])

    async def _accepted(self, context: Call, method: str) -> Caller:
        """Authenticate a Batch or WriteMany call and return its credentials, or abort it."""
        caller = caller_of(context)
        try:
            await self.calls.authenticate(caller, f"/wherry.wire.v1.Cluster/{method}")
        except StatusError as error:
            await abort(context, error)
        return caller

    async def _batched(self, caller: Caller, message: pb.BatchRequest) -> pb.BatchReply:
        verb = message.WhichOneof("request")
        if verb is None:
            status = BadRequestError("the batch request is empty").to_status()
            return pb.BatchReply(id=message.id, status=orjson.dumps(status))
        write = getattr(message, verb)
        try:
            reply = await self.calls.answer(caller, verb, write, self._writer(write))
        except StatusError as error:
            return pb.BatchReply(id=message.id, status=orjson.dumps(error.to_status()))
        value = reply.value if reply.HasField("value") else None
        return pb.BatchReply(
            id=message.id, object=reply.object, warnings=reply.warnings, value=value
        )

    # How a call is carried out

    def _reads(self, request: ApiRequest) -> Verbs | NodeUsage:
        """Return the backend for a get or list: `NodeUsage` for metrics.k8s.io, else storage."""
        measured = request.resource.answered_by == "metrics"
        return self._usage if measured and self._usage is not None else self._verbs

    async def _watch_batches(
        self, events: AsyncIterator[Sequence[WatchEvent]], message: pb.WatchRequest
    ) -> AsyncGenerator[pb.WatchBatch, None]:
        gatherer, loop = Gatherer(), asyncio.get_running_loop()
        with_structs = structs.wants_struct(message)
        self._metrics.opened("grpc")
        try:
            async with aclosing(_closable(events)) as source:
                async for some in source:
                    for batch in batches(some):
                        if with_structs:
                            await structs.convert_reply(batch)
                        yield batch
                    if gatherer.waits_after(len(some), loop.time()):
                        await asyncio.sleep(GATHER_S)
        finally:
            self._metrics.closed("grpc")

    async def _stream(self, context: Call, replies: AsyncGenerator[Any, None]) -> None:
        """Send replies until they end, or this server drains."""
        task = asyncio.current_task()
        if task is None or self._is_draining():
            return  # nothing to end: the client finds another server
        self._streams.add(task)
        try:
            async with aclosing(replies):
                async for reply in replies:
                    await context.write(reply)
        except asyncio.CancelledError:
            if not self._is_draining():
                raise
            task.uncancel()
        finally:
            self._streams.discard(task)
            self.turnover.let_go(_STREAM_BYTES)

    def _is_draining(self) -> bool:
        return self._draining  # asked anew after each wait

    def _writer(self, message: Any) -> Callable[[ApiRequest], Awaitable[pb.ObjectReply]]:
        """Return the coroutine function that performs a create, update, patch or delete."""

        async def perform(request: ApiRequest) -> pb.ObjectReply:
            options = message.options
            kind = type(message).__name__.replace("Request", "Options")
            check_write(kind, options.field_manager, options.field_validation)
            request.dry_run, request.force = options.dry_run, options.force
            request.field_manager = options.field_manager or request.field_manager
            request.field_validation = options.field_validation or "Warn"
            written = await self._write(request, message)
            return pb.ObjectReply(object=written.object, warnings=request.warnings)

        return perform

    async def _write(self, request: ApiRequest, message: Any) -> Written:
        match message:
            case pb.CreateRequest() if request.resource.answered_by == "reviews":
                kind = request.resource.kind
                obj, _ = normalize(kind, object_of(request, message), "Ignore")
                answered = await self._reviews.answer(
                    kind.kind, obj, request.user, request.namespace
                )
                return Written(orjson.dumps(answered))
            case pb.CreateRequest():
                return await self._verbs.create(request, object_of(request, message))
            case pb.UpdateRequest():
                return await self._verbs.update(request, object_of(request, message))
            case pb.PatchRequest():
                form = patch_type(message.patch_type)
                return await self._verbs.patch(request, patch_of(request, message), form)
            case _:
                options = _delete_options(message, message.uid, message.resource_version)
                return await self._verbs.delete(request, options)

    async def _call(
        self,
        context: Call,
        verb: str,
        message: Any,
        perform: Callable[[ApiRequest], Awaitable[T]],
        *,
        streams: bool = False,
    ) -> T:
        try:
            return await self.calls.answer(
                caller_of(context), verb, message, perform, streams=streams
            )
        except StatusError as error:
            await abort(context, error)


def _delete_options(message: Any, uid: str = "", revision: str = "") -> DeleteOptions:
    grace = message.grace_seconds if message.HasField("grace_seconds") else None
    check_options("DeleteOptions", propagation_causes(message.propagation))
    return DeleteOptions(grace, message.propagation, uid, revision)


async def _closable(events: AsyncIterator[T]) -> AsyncGenerator[T, None]:
    """Wrap an async iterator in a generator whose `aclose()` also closes the iterator."""
    try:
        async for event in events:
            yield event
    finally:
        close = getattr(events, "aclose", None)
        if close is not None:
            await close()
