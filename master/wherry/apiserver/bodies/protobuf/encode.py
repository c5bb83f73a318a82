"""Encodes responses in Kubernetes' protobuf, by the field numbers that `decode` uses. Pure.

Encoding is slow compared with JSON, which is sent as it is stored. Protobuf is for clients that
accept nothing else.
"""

import struct
from base64 import b64decode
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, Final

import orjson

from wherry.apiserver.bodies.protobuf import MAGIC, RAW, Numbers, get_tables
from wherry.kinds.schema.definitions import (
    ANY_JSON,
    INT_OR_STRING,
    JSON_SCHEMA,
    MICRO_TIME,
    QUANTITY,
    TIME,
)

Object = Mapping[str, Any]
_META: Final = "io.k8s.apimachinery.pkg.apis.meta.v1."
_PARTIAL: Final = "PartialObjectMetadata"
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def can_encode(api_version: str, kind: str) -> bool:
    """Tell whether a kind can be encoded as protobuf; custom resources cannot."""
    name = _definition(api_version, kind)
    return name is not None and bool(get_tables().numbers(name))


def encode(obj: Object) -> bytes:
    """Encode an object, list, PartialObjectMetadata or Status in the protobuf envelope."""
    api_version, kind = obj["apiVersion"], obj["kind"]
    type_meta = _text(1, api_version) + _text(2, kind)
    return MAGIC + _block(1, type_meta) + _block(2, _object(api_version, kind, obj))


def frame(event: Object) -> bytes:
    """Encode a watch event as protobuf, prefixed with its length in 4 big-endian bytes."""
    body = _text(1, event["type"]) + _block(2, _block(1, encode(event["object"])))
    return len(body).to_bytes(4, "big") + body


def _definition(api_version: str, kind: str) -> str | None:
    group, _, version = api_version.rpartition("/")
    return get_tables().definitions.name((group, version, kind))


def _object(api_version: str, kind: str, obj: Object) -> bytes:
    if kind == "Status":
        return _message(_META + kind, obj)
    if kind == _PARTIAL:
        return _block(1, _message(f"{_META}ObjectMeta", obj["metadata"]))
    if kind.endswith("List") and "items" in obj:
        items = (_block(2, _object(api_version, kind[:-4], each)) for each in obj["items"])
        return _block(1, _message(f"{_META}ListMeta", obj["metadata"])) + b"".join(items)
    return _message(_definition(api_version, kind) or "", obj)


def _message(name: str, value: Object) -> bytes:
    tables = get_tables()
    properties = tables.definitions.types[name].get("properties", {})
    return _fields(tables.numbers(name), properties, value)


def _fields(numbers: Numbers, properties: Object, value: Object) -> bytes:
    parts = []
    for number, token in numbers.items():
        if isinstance(token, dict):
            parts.append(_block(number, _fields(token, properties, value)))
        elif value.get(name := token.rstrip("?!")) is not None:
            parts.append(_field(number, properties[name], value[name]))
    return b"".join(parts)


def _field(number: int, schema: Object, value: Any) -> bytes:
    if schema.get("type") == "array":
        return b"".join([_field(number, schema["items"], each) for each in value])
    if (values := schema.get("additionalProperties")) is not None:
        return b"".join(
            [_block(number, _text(1, key) + _entry(values, each)) for key, each in value.items()]
        )
    if (reference := schema.get("$ref")) is not None:
        return _block(number, _referred(reference, value))
    if schema.get("type") in ("integer", "boolean"):
        return _number(number, int(value))
    if schema.get("type") == "number":
        return varint(number << 3 | 1) + struct.pack("<d", value)
    return _block(number, b64decode(value) if schema.get("format") == "byte" else value.encode())


def _entry(schema: Object, value: Any) -> bytes:
    """Encode the value of a protobuf map entry; a list is wrapped in a message."""
    if value is None:
        return b""
    if schema.get("type") == "array":
        return _block(2, _field(1, schema, value))
    return _field(2, schema, value)


def _referred(name: str, value: Any) -> bytes:
    if name in RAW or name == ANY_JSON:
        return _block(1, orjson.dumps(value))
    if name == QUANTITY:
        return _text(1, str(value))
    if name == INT_OR_STRING:
        return _number(1, 1) + _text(3, value) if isinstance(value, str) else _number(2, value)
    if name in (TIME, MICRO_TIME):
        seconds, rest = divmod(datetime.fromisoformat(value) - _EPOCH, timedelta(seconds=1))
        return _number(1, seconds) + _number(2, rest.microseconds * 1000)
    if name == f"{JSON_SCHEMA}OrArray":
        return _block(1, _message(JSON_SCHEMA, value))
    if name == f"{JSON_SCHEMA}OrBool":
        schema = b"" if isinstance(value, bool) else _block(2, _message(JSON_SCHEMA, value))
        return _number(1, value is not False) + schema
    return _message(name, value)


def varint(value: int) -> bytes:
    """Return a protobuf varint; a negative value has 64 bits."""
    value &= 0xFFFF_FFFF_FFFF_FFFF
    out = bytearray()
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


def _number(number: int, value: int) -> bytes:
    return varint(number << 3) + varint(value)


def _block(number: int, body: bytes) -> bytes:
    return varint(number << 3 | 2) + varint(len(body)) + body


def _text(number: int, text: str) -> bytes:
    return _block(number, text.encode())
