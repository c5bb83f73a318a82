"""Converts between JSON bytes and `google.protobuf.Struct`, which tools show without base64.

The service works on bytes only: a request's `value` is converted before it, and the reply after it.
"""

import asyncio
import math
from functools import partial
from typing import Any, Final

import orjson
from google.protobuf.struct_pb2 import Struct, Value

from wherry.api.errors import BadRequestError
from wherry.apiserver.cpu_offload import is_large, offload_if_long
from wherry.apiserver.grpc.reply_size import CLIENT_DEFAULT_BYTES
from wherry.wire.v1 import cluster_pb2 as pb

PAGE_BYTES: Final = 512 * 1024
"""The JSON of a page of Structs. They can be 5.5 times as large: `0,` takes eleven bytes."""
_MAX_DEPTH: Final = 30
"""A level is three nested messages, and protobuf's parsers stop at 100."""
_EXACT: Final = 2**53
_LARGE_BYTES: Final = 32 * 1024
_MAX_WRITTEN_BYTES: Final = CLIENT_DEFAULT_BYTES - 64 * 1024  # with room for warnings
_WRITES: Final = (pb.CreateRequest, pb.UpdateRequest, pb.PatchRequest)


def wants_struct(request: Any) -> bool:
    """Tell whether a request is to be answered with Structs."""
    if isinstance(request, _WRITES):
        return request.HasField("value")
    return getattr(request, "format", pb.JSON) == pb.STRUCT


async def convert_request(request: Any) -> bytes:
    """Fill a write's `object` or `patch` from its `value`, and return that JSON.

    Raises:
        BadRequestError: both are given, or a number is not exact.
    """
    if not isinstance(request, _WRITES):
        return b""
    field = "patch" if isinstance(request, pb.PatchRequest) else "object"
    if getattr(request, field):
        raise BadRequestError(f"give either {field} or value, not both")
    value = request.value
    raw = orjson.dumps(
        await offload_if_long(
            partial(_struct_to_plain, value), long=value.ByteSize() > _LARGE_BYTES
        )
    )
    setattr(request, field, raw)
    return raw


async def convert_reply(reply: Any, *, written: bool = False) -> None:
    """Move the objects of a reply into its Structs.

    A `written` object that is too deep or too large stays JSON, since an error would deny the
    write.

    Raises:
        BadRequestError: another object is too deep.
    """
    match reply:
        case pb.ListReply():
            reply.values.extend([await _json_to_struct(raw) for raw in reply.items])
            reply.ClearField("items")
        case pb.WatchBatch():
            for event in reply.events:
                await convert_reply(event)
        case pb.ObjectReply() | pb.Event() if reply.object:
            try:
                struct = await _json_to_struct(reply.object)
                if not written or struct.ByteSize() <= _MAX_WRITTEN_BYTES:
                    reply.value.CopyFrom(struct)
                    reply.ClearField("object")
            except BadRequestError:
                if not written:
                    raise
        case _:
            pass


async def _json_to_struct(raw: bytes) -> Struct:
    def convert() -> Struct:
        obj = orjson.loads(raw)
        struct = Struct()
        if _exceeds_depth(obj, _MAX_DEPTH):
            raise BadRequestError(
                f"{obj.get('metadata', {}).get('name')} is nested more than {_MAX_DEPTH} levels "
                "deep, which a Struct cannot carry: use the format JSON"
            )
        struct.update(obj)
        return struct

    await asyncio.sleep(0)
    return await offload_if_long(convert, long=is_large(raw))


def _exceeds_depth(value: Any, levels: int) -> bool:
    if not isinstance(value, dict | list):
        return False
    children = value.values() if isinstance(value, dict) else value
    return levels == 0 or any(_exceeds_depth(child, levels - 1) for child in children)


def _struct_to_plain(value: Struct | Value) -> Any:
    if isinstance(value, Struct):
        return {key: _struct_to_plain(value.fields[key]) for key in sorted(value.fields)}
    match value.WhichOneof("kind"):
        case "struct_value":
            return _struct_to_plain(value.struct_value)
        case "list_value":
            return [_struct_to_plain(each) for each in value.list_value.values]
        case "number_value":
            return _exact_number(value.number_value)
        case "string_value":
            return value.string_value
        case "bool_value":
            return value.bool_value
        case _:
            return None


def _exact_number(number: float) -> int | float:
    if not math.isfinite(number) or abs(number) >= _EXACT:
        raise BadRequestError(f"a Struct cannot carry {number} exactly: send the object as JSON")
    return int(number) if number.is_integer() else number
