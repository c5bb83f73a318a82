"""An OpenAPI 3.0 document as protobuf: gnostic's `openapi.v3.Document`.

Each message is a table from the key in JSON to the number of its field in gnostic's
OpenAPIv3.proto, and the encoder of the value. Only keys that our documents can contain are listed.
"""

import struct
from collections.abc import Callable, Mapping
from typing import Any

from wherry.apiserver.bodies.protobuf.encode import varint
from wherry.apiserver.documents.openapi.gnostic import (
    any_value,
    extensions,
    field,
    named,
    text,
    texts,
    true,
)

Encoder = Callable[[int, Any], bytes]
"""Encodes a value as the field of that number."""
Body = Callable[[Any], bytes]
"""Encodes a value as the content of a message."""


def _message(table: Mapping[str, tuple[int, Encoder]], extension: int = 0) -> Body:
    def body(value: Mapping[str, Any]) -> bytes:
        parts = [table[key][1](table[key][0], each) for key, each in value.items() if key in table]
        return b"".join(parts) + (extensions(extension, value) if extension else b"")

    return body


def _one(body: Body) -> Encoder:
    return lambda number, value: field(number, body(value))


def _many(body: Body) -> Encoder:
    return lambda number, values: b"".join(field(number, body(value)) for value in values)


def _map(body: Body, entries: int = 1) -> Encoder:
    return lambda number, value: field(number, named(entries, value, body))


def _first(body: Body) -> Body:
    """Return an encoder that wraps `body`'s message as field 1 of gnostic's `...OrReference`."""
    return lambda value: field(1, body(value))


def _bool(number: int, value: Any) -> bytes:
    return true(number) if value else b""


def _int(number: int, value: int) -> bytes:
    return varint(number << 3) + varint(value)


def _double(number: int, value: float) -> bytes:
    return varint(number << 3 | 1) + struct.pack("<d", value)


def _default(value: Any) -> bytes:
    """Encode a schema's `default` as gnostic's DefaultType; b"" for an object or a list."""
    if isinstance(value, bool):
        return _int(2, value)
    if isinstance(value, str):
        return field(3, value.encode())
    return _double(1, value) if isinstance(value, int | float) else b""


def _schema(value: Mapping[str, Any]) -> bytes:
    """Encode an OpenAPI schema or `$ref` as gnostic's SchemaOrReference message."""
    return field(2, text(1, value["$ref"])) if "$ref" in value else field(1, _SCHEMA(value))


def _additional(value: Any) -> bytes:
    return _int(2, value) if isinstance(value, bool) else field(1, _schema(value))


_SCHEMA: Body = _message(
    {
        "nullable": (1, _bool),
        "externalDocs": (6, _one(_message({"description": (1, text), "url": (2, text)}))),
        "example": (7, _one(any_value)),
        "title": (9, text),
        "multipleOf": (10, _double),
        "maximum": (11, _double),
        "exclusiveMaximum": (12, _bool),
        "minimum": (13, _double),
        "exclusiveMinimum": (14, _bool),
        "maxLength": (15, _int),
        "minLength": (16, _int),
        "pattern": (17, text),
        "maxItems": (18, _int),
        "minItems": (19, _int),
        "uniqueItems": (20, _bool),
        "maxProperties": (21, _int),
        "minProperties": (22, _int),
        "required": (23, texts),
        "enum": (24, _many(any_value)),
        "type": (25, text),
        "allOf": (26, _many(_schema)),
        "oneOf": (27, _many(_schema)),
        "anyOf": (28, _many(_schema)),
        "not": (29, lambda number, value: field(number, _SCHEMA(value))),
        "items": (30, _one(_first(_schema))),
        "properties": (31, _map(_schema)),
        "additionalProperties": (32, _one(_additional)),
        "default": (33, _one(_default)),
        "description": (34, text),
        "format": (35, text),
    },
    extension=36,
)
_CONTENT = _map(_message({"schema": (1, _one(_schema))}))
_PARAMETER = _message(
    {"name": (1, text), "in": (2, text), "required": (4, _bool), "schema": (10, _one(_schema))}
)
_REQUEST = _message({"content": (2, _CONTENT), "required": (3, _bool)})
_RESPONSE = _message({"description": (1, text), "content": (3, _CONTENT)})
_OPERATION = _message(
    {
        "operationId": (5, text),
        "parameters": (6, _many(_first(_PARAMETER))),
        "requestBody": (7, _one(_first(_REQUEST))),
        "responses": (8, _map(_first(_RESPONSE), entries=2)),
    },
    extension=13,
)
_METHODS = ("get", "put", "post", "delete", "options", "head", "patch")
_PATH = _message(
    {method: (number, _one(_OPERATION)) for number, method in enumerate(_METHODS, 4)}
    | {"parameters": (13, _many(_first(_PARAMETER)))}
)
_DOCUMENT = _message(
    {
        "openapi": (1, text),
        "info": (2, _one(_message({"title": (1, text), "version": (6, text)}))),
        "paths": (4, _map(_PATH)),
        "components": (5, _one(_message({"schemas": (1, _map(_schema))}))),
    }
)


def encode(document: Mapping[str, Any]) -> bytes:
    """Encode an OpenAPI v3 document from `v3.document` as gnostic's protobuf."""
    return _DOCUMENT(document)
