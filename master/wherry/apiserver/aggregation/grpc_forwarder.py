"""`Forwarder`: the metadata of aggregated objects for controllers, which speak gRPC.

The garbage collector and the namespace controller get, list, watch, patch and delete such objects.
Each call becomes a REST request in the name of its user, and the answer is cut down to apiVersion,
kind and metadata, as by client-go's metadata client.

An aggregated server is a third-party program, so its failures are mapped to keep clients from
misreading them:

    no answer, 401, 503      500, or the client would blame this API server or its own certificate
    404 that names nothing   500, because the client would conclude that the object is gone
    a resourceVersion that   0; an informer then lists again after each watch
    is no number
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Coroutine, Iterator, Mapping, Sequence
from contextlib import aclosing, contextmanager
from typing import Any, Final
from urllib.parse import quote, urlencode

import msgspec

from wherry.api import Object
from wherry.api.errors import (
    BadGatewayError,
    StatusError,
    UnavailableError,
    UnclassifiedError,
    error_from_status,
)
from wherry.api.kinds import Kind
from wherry.api.objects import ObjectMeta
from wherry.api.objects.aggregated import AGGREGATED_API
from wherry.apiserver.aggregation.aggregator import AGGREGATED, Aggregator, ApiServiceState
from wherry.apiserver.verbs import (
    ApiRequest,
    DeleteOptions,
    ListOptions,
    ListPage,
    Push,
    Verbs,
    WatchOptions,
    WriteResult,
)
from wherry.client.api import EventType, PatchType, WatchEvent
from wherry.http.message import JSON

_ANSWER_S: Final = 4.0
"""How long an aggregated server may take: less than the 5 s for which `GrpcApi` waits."""
_WATCH_S: Final = 120
"""A watch ends after this time, so that a server whose node has died is noticed."""
_MAX_BYTES: Final = 16 << 20
"""The size limit of one watch event or error response from an aggregated server."""
_ONE: Final = f"{JSON};as=PartialObjectMetadata;g=meta.k8s.io;v=v1,{JSON}"
_MANY: Final = f"{JSON};as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,{JSON}"
_PASSED_ON: Final = frozenset({400, 403, 405, 409, 410, 415, 422, 429})


class _PartialObject(msgspec.Struct):
    metadata: Object = {}


class _ListMetadata(msgspec.Struct):
    revision: str = msgspec.field(default="", name="resourceVersion")
    continue_token: str = msgspec.field(default="", name="continue")


class _PartialObjectList(msgspec.Struct):
    items: list[_PartialObject] | None
    metadata: _ListMetadata = msgspec.field(default_factory=_ListMetadata)


class _RawWatchEvent(msgspec.Struct):
    type: str
    object: msgspec.Raw


class _StatusCause(msgspec.Struct):
    reason: str = ""
    message: str = ""
    field: str = ""


class _StatusDetails(msgspec.Struct):
    name: str = ""
    causes: list[_StatusCause] | None = None


class _Status(msgspec.Struct):
    code: int = 0
    reason: str = ""
    message: str = ""
    details: _StatusDetails | None = None


class Forwarder:
    """`Verbs` that forward requests for aggregated resources, and pass all others to `verbs`."""

    def __init__(self, verbs: Verbs, aggregator: Aggregator) -> None:
        self._verbs = verbs
        self._aggregator = aggregator
        self.create = verbs.create
        self.update = verbs.update
        self.delete_collection = verbs.delete_collection

    def get(self, request: ApiRequest, revision: str = "") -> Coroutine[Any, Any, bytes]:
        if request.resource.answered_by != AGGREGATED:
            return self._verbs.get(request, revision)
        return self._forward_object_request(request, "GET", {})

    def list(self, request: ApiRequest, options: ListOptions) -> Coroutine[Any, Any, ListPage]:
        if request.resource.answered_by != AGGREGATED:
            return self._verbs.list(request, options)
        return self._forward_list(request, options)

    def watch(
        self, request: ApiRequest, options: WatchOptions, push: Push | None = None
    ) -> AsyncIterator[Sequence[WatchEvent]]:
        if request.resource.answered_by != AGGREGATED:
            return self._verbs.watch(request, options, push)
        return self._forward_watch(request, options)

    def patch(
        self, request: ApiRequest, patch: Any, patch_type: PatchType
    ) -> Coroutine[Any, Any, WriteResult]:
        if request.resource.answered_by != AGGREGATED:
            return self._verbs.patch(request, patch, patch_type)
        query = {
            "fieldManager": request.field_manager,
            "force": "true" if request.force else "",
            "dryRun": "All" if request.dry_run else "",
        }
        return _as_write_result(
            self._forward_object_request(request, "PATCH", query, patch, patch_type)
        )

    def delete(
        self, request: ApiRequest, options: DeleteOptions
    ) -> Coroutine[Any, Any, WriteResult]:
        if request.resource.answered_by != AGGREGATED:
            return self._verbs.delete(request, options)
        body = {
            "apiVersion": "meta.k8s.io/v1",
            "kind": "DeleteOptions",
            "preconditions": {
                "uid": options.uid or None,
                "resourceVersion": options.revision or None,
            },
            "gracePeriodSeconds": options.grace_s,
            "propagationPolicy": options.propagation or None,
            "dryRun": ["All"] if request.dry_run else None,
        }
        return _as_write_result(self._forward_object_request(request, "DELETE", {}, body))

    async def _forward_object_request(
        self,
        request: ApiRequest,
        method: str,
        query: Mapping[str, object],
        body: Any = None,
        media: str = JSON,
    ) -> bytes:
        sent = b"" if method == "GET" else msgspec.json.encode(body)
        headers = [("Accept", _ONE)]
        if sent:
            headers += [("Content-Type", media), ("Content-Length", str(len(sent)))]
        kind = request.resource.kind
        with _translate_failures(kind):
            answer = await self._fetch(request, method, query, headers, sent)
            item = msgspec.json.decode(answer, type=_PartialObject)
            if method != "DELETE" and item.metadata.get("name") != request.name:
                raise UnavailableError(f"the answer is not the object {request.name!r}")
            return _metadata_only_json(kind, item)

    async def _forward_list(self, request: ApiRequest, options: ListOptions) -> ListPage:
        kind = request.resource.kind
        if kind == AGGREGATED_API:
            return ListPage(
                [msgspec.json.encode(api) for api in await self._aggregator.list_aggregated_apis()],
                0,
            )
        query = _selector_query(options) | {
            "limit": options.limit,
            "continue": options.continue_token,
        }
        with _translate_failures(kind):
            answer = await self._fetch(request, "GET", query, [("Accept", _MANY)])
            found = msgspec.json.decode(answer, type=_PartialObjectList)
            items = [_metadata_only_json(kind, item) for item in found.items or ()]
            return ListPage(
                items, _parse_revision(found.metadata.revision), found.metadata.continue_token
            )

    async def _fetch(
        self,
        request: ApiRequest,
        method: str,
        query: Mapping[str, object],
        headers: Sequence[tuple[str, str]],
        body: bytes = b"",
    ) -> bytes:
        api = self._require_api_service(request)
        target = _request_url_path(request, query)
        status, answer = await self._aggregator.fetch(
            api, method, target, request.user, headers, body, timeout_s=_ANSWER_S
        )
        if not 200 <= status < 300:
            raise _status_error_from_body(request, answer, status)
        return answer

    async def _forward_watch(
        self, request: ApiRequest, options: WatchOptions
    ) -> AsyncIterator[Sequence[WatchEvent]]:
        query = _selector_query(options) | {
            "watch": "true",
            "resourceVersion": _parse_revision(options.revision),
            "allowWatchBookmarks": "true",
            "timeoutSeconds": _WATCH_S,
        }
        api = self._require_api_service(request)
        target = _request_url_path(request, query)
        end = asyncio.get_running_loop().time() + _WATCH_S + _ANSWER_S
        with _translate_failures(request.resource.kind):
            async with asyncio.timeout(_ANSWER_S):
                answer = await self._aggregator.open_stream(
                    api, target, request.user, [("Accept", _ONE)]
                )
            async with aclosing(answer.body()) as pieces:
                unread = bytearray()
                while len(unread) <= _MAX_BYTES:
                    try:
                        async with asyncio.timeout_at(end):
                            piece = await anext(pieces, b"")
                    except TimeoutError:
                        piece = b""
                    if not piece:
                        break
                    unread += piece
                    if answer.status == 200 and b"\n" in piece:
                        *lines, unread = unread.split(b"\n")
                        for line in filter(bytearray.strip, lines):
                            yield [_parse_watch_event(request, line)]
                else:
                    raise UnavailableError(f"an event is longer than {_MAX_BYTES} bytes")
            if answer.status != 200:
                raise _status_error_from_body(request, bytes(unread), answer.status)

    def _require_api_service(self, request: ApiRequest) -> ApiServiceState:
        kind = request.resource.kind
        api = self._aggregator.find_api_service(kind.group, kind.version)
        if api is None or api.found.resources is None:
            why = f"see the status of APIService {kind.version}.{kind.group}"
            raise UnclassifiedError(f"{kind.qualified}: service unavailable: {why}")
        return api


async def _as_write_result(answer: Awaitable[bytes]) -> WriteResult:
    return WriteResult(await answer)


@contextmanager
def _translate_failures(kind: Kind) -> Iterator[None]:
    try:
        yield
    except (UnavailableError, BadGatewayError, TimeoutError) as error:
        raise UnclassifiedError(f"{kind.qualified}: {str(error) or 'no answer'}") from error
    except (msgspec.MsgspecError, UnicodeError, RecursionError) as error:
        raise UnclassifiedError(f"{kind.qualified}: cannot read the answer: {error}") from error


def _selector_query(options: ListOptions | WatchOptions) -> dict[str, object]:
    return {"labelSelector": options.labels, "fieldSelector": options.fields}


def _request_url_path(request: ApiRequest, query: Mapping[str, object]) -> str:
    path = quote(request.resource.kind.path(request.namespace, request.name))
    given = urlencode({name: value for name, value in query.items() if value})
    return f"{path}?{given}" if given else path


def _parse_revision(revision: str) -> int:
    return int(revision) if revision.isascii() and revision.isdigit() and len(revision) < 19 else 0


def _metadata_only_json(kind: Kind, item: _PartialObject) -> bytes:
    """Return an aggregated object as JSON with only apiVersion, kind and metadata.

    The metadata is validated here, so that informers can decode it.
    """
    metadata = {k: v for k, v in item.metadata.items() if v is not None and k != "managedFields"}
    msgspec.convert(metadata, ObjectMeta)
    return msgspec.json.encode(
        {"apiVersion": kind.api_version, "kind": kind.kind, "metadata": metadata}
    )


def _parse_watch_event(request: ApiRequest, line: bytearray) -> WatchEvent:
    event = msgspec.json.decode(line, type=_RawWatchEvent)
    if event.type == "ERROR":
        raise _status_error_from_body(request, bytes(event.object))
    item = msgspec.json.decode(event.object, type=_PartialObject)
    raw = _metadata_only_json(request.resource.kind, item)
    revision = item.metadata.get("resourceVersion")
    return WatchEvent(msgspec.convert(event.type, EventType), raw, _parse_revision(revision or ""))


def _status_error_from_body(request: ApiRequest, body: bytes, code: int = 0) -> StatusError:
    """Convert an aggregated server's error response to the error that our client gets."""
    try:
        status = msgspec.json.decode(body, type=_Status)
    except msgspec.DecodeError:
        status = _Status(message=body[:200].decode(errors="replace").strip())
    status.code = code or status.code
    named = bool(request.name) and (status.details or _StatusDetails()).name == request.name
    if status.code in _PASSED_ON or (status.code == 404 and named):
        status.reason = "Conflict" if status.code == 409 else ""  # else the code decides
        return error_from_status(msgspec.to_builtins(status))
    kind = request.resource.kind
    return UnclassifiedError(f"{kind.qualified}: status {status.code}: {status.message}")
