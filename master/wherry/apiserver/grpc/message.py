"""Converts between the gRPC API's messages and the registry's values."""

from collections.abc import Iterator, Sequence
from typing import Any

import grpc
import orjson

from wherry.api.errors import StatusError, TooLargeError, UnsupportedMediaError
from wherry.apiserver.bodies.decode import decode_body, decode_object
from wherry.apiserver.verbs import ApiRequest, User
from wherry.client.api import EventType, PatchType, WatchEvent
from wherry.http.message import DEFAULT_LIMITS
from wherry.wire.v1 import cluster_pb2 as pb

_CODES = {
    400: grpc.StatusCode.INVALID_ARGUMENT,
    401: grpc.StatusCode.UNAUTHENTICATED,
    403: grpc.StatusCode.PERMISSION_DENIED,
    404: grpc.StatusCode.NOT_FOUND,
    405: grpc.StatusCode.UNIMPLEMENTED,
    409: grpc.StatusCode.ABORTED,
    410: grpc.StatusCode.OUT_OF_RANGE,
    413: grpc.StatusCode.RESOURCE_EXHAUSTED,
    415: grpc.StatusCode.INVALID_ARGUMENT,
    422: grpc.StatusCode.INVALID_ARGUMENT,
    429: grpc.StatusCode.RESOURCE_EXHAUSTED,
    503: grpc.StatusCode.UNAVAILABLE,
    504: grpc.StatusCode.DEADLINE_EXCEEDED,
    507: grpc.StatusCode.RESOURCE_EXHAUSTED,
}
_EVENT_TYPES = {
    EventType.ADDED: pb.Event.ADDED,
    EventType.MODIFIED: pb.Event.MODIFIED,
    EventType.DELETED: pb.Event.DELETED,
    EventType.BOOKMARK: pb.Event.BOOKMARK,
}
_BATCH_EVENTS = 100
BATCH_BYTES = 64 * 1024
_STATUS_BYTES = 32 * 1024
_STATUS_TEXT = 1024
JSON = "application/json"


def batches(events: Sequence[WatchEvent]) -> Iterator[pb.WatchBatch]:
    """Split watch events into gRPC messages of at most 100 events and about 64 KB.

    Messages are built lazily, so a watcher that does not read costs a copy of one message, and not
    of its whole queue.
    """
    batch, size = pb.WatchBatch(), 0
    for event in events:
        if size >= BATCH_BYTES or len(batch.events) >= _BATCH_EVENTS:
            yield batch
            batch, size = pb.WatchBatch(), 0
        batch.events.add(
            type=_EVENT_TYPES[event.type], revision=event.revision, object=event.object
        )
        size += len(event.object)
    if batch.events:
        yield batch


def check_asked(*texts: str) -> None:
    """Limit a gRPC request's selectors and continue token to the size of a REST URL.

    Raises:
        TooLargeError: they are longer; parsing a million requirements would block all clients.
    """
    if sum(map(len, texts)) > DEFAULT_LIMITS.target_bytes:
        raise TooLargeError(
            f"Request entity too large: limit is {DEFAULT_LIMITS.target_bytes} for selectors"
        )


def object_of(request: ApiRequest, message: Any) -> dict[str, Any]:
    """Decode the JSON object of a gRPC create or update, with the limits of a REST body.

    Duplicate fields are looked for only if the client sets `field_validation`: the search costs as
    much as decoding, and Wherry's own components send none.

    Raises:
        BadRequestError: the body is not an object, or is of another kind.
    """
    part = request.served
    body = part.body if part is not None else None
    validation = message.options.field_validation or "Ignore"
    obj, warnings = decode_object(
        message.object, JSON, body or request.resource.kind, field_validation=validation
    )
    request.warnings.extend(warnings if validation != "Ignore" else ())
    return obj


def patch_of(request: ApiRequest, message: pb.PatchRequest) -> Any:
    """Decode the JSON patch of a gRPC PatchRequest; warnings are added to `request`.

    Raises:
        BadRequestError: the patch cannot be decoded.
    """
    validation = message.options.field_validation or "Ignore"
    patch, warnings = decode_body(
        message.patch, JSON, strict=validation == "Strict", duplicates=validation != "Ignore"
    )
    request.warnings.extend(warnings if validation == "Warn" else ())
    return patch


def manager(user: User, message: Any) -> str:
    """Return the default field manager of a write: the name of the client's component.

    A server-side apply has no default.
    """
    if isinstance(message, pb.PatchRequest) and message.patch_type == PatchType.APPLY:
        return ""
    return user.component


def patch_type(text: str) -> PatchType:
    """Return the `PatchType` for a patch's media type.

    Raises:
        UnsupportedMediaError: the media type is unknown.
    """
    try:
        return PatchType(text)
    except ValueError as error:
        raise UnsupportedMediaError(f"unknown patch type {text!r}") from error


def refusal(error: StatusError) -> tuple[grpc.StatusCode, str, bytes]:
    """Return the gRPC status code, message and JSON Status for an API error.

    The Status travels in metadata of limited size, so a large one is sent without its causes.
    """
    status = orjson.dumps(error.to_status())
    if len(status) > _STATUS_BYTES:
        short = type(error)(error.message[:_STATUS_TEXT], name=error.name, kind=error.kind)
        status = orjson.dumps(short.to_status())
    code = _CODES.get(error.code, grpc.StatusCode.INTERNAL)
    return code, error.message[:_STATUS_TEXT], status
