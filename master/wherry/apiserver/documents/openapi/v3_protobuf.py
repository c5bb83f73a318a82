"""An OpenAPI 3.0 document as protobuf: gnostic's `openapi.v3.Document`.

Each message is a table from the key in JSON to the number of its field in gnostic's
OpenAPIv3.proto, and the encoder of the value. Only keys that our documents can contain are listed.
"""

import struct
from collections.abc import Callable, Mapping
from typing import Any

from wherry.apiserver.bodies.protobuf.encode import encode_varint
from wherry.apiserver.documents.openapi.v2_protobuf import (
    encode_any,
    encode_extensions,
    length_delimited_field,
    named_entries_field,
    repeated_string_field,
    string_field,
    true_field,
)

Encoder = Callable[[int, Any], bytes]
"""Encodes a value as the field of that number."""
Body = Callable[[Any], bytes]
"""Encodes a value as the content of a message."""


def _message_encoder(table: Mapping[str, tuple[int, Encoder]], extension: int = 0) -> Body:
    def encode_body(value: Mapping[str, Any]) -> bytes:
        parts = [table[key][1](table[key][0], each) for key, each in value.items() if key in table]
        return b"".join(parts) + (encode_extensions(extension, value) if extension else b"")

    return encode_body


def _single_field_encoder(body: Body) -> Encoder:
    return lambda number, value: length_delimited_field(number, body(value))


def _repeated_field_encoder(body: Body) -> Encoder:
    return lambda number, values: b"".join(
        length_delimited_field(number, body(value)) for value in values
    )


def _map_field_encoder(body: Body, entries: int = 1) -> Encoder:
    return lambda number, value: length_delimited_field(
        number, named_entries_field(entries, value, body)
    )


def _or_reference_encoder(body: Body) -> Body:
    """Return an encoder that wraps `body`'s message as field 1 of gnostic's `...OrReference`."""
    return lambda value: length_delimited_field(1, body(value))


def _encode_bool(number: int, value: Any) -> bytes:
    return true_field(number) if value else b""


def _encode_int(number: int, value: int) -> bytes:
    return encode_varint(number << 3) + encode_varint(value)


def _encode_double(number: int, value: float) -> bytes:
    return encode_varint(number << 3 | 1) + struct.pack("<d", value)


def _encode_default(value: Any) -> bytes:
    """Encode a schema's `default` as gnostic's DefaultType; b"" for an object or a list."""
    if isinstance(value, bool):
        return _encode_int(2, value)
    if isinstance(value, str):
        return length_delimited_field(3, value.encode())
    return _encode_double(1, value) if isinstance(value, int | float) else b""


def _encode_schema(value: Mapping[str, Any]) -> bytes:
    """Encode an OpenAPI schema or `$ref` as gnostic's SchemaOrReference message."""
    return (
        length_delimited_field(2, string_field(1, value["$ref"]))
        if "$ref" in value
        else length_delimited_field(1, _SCHEMA(value))
    )


def _encode_additional_properties(value: Any) -> bytes:
    return (
        _encode_int(2, value)
        if isinstance(value, bool)
        else length_delimited_field(1, _encode_schema(value))
    )


_SCHEMA: Body = _message_encoder(
    {
        "nullable": (1, _encode_bool),
        "externalDocs": (
            6,
            _single_field_encoder(
                _message_encoder({"description": (1, string_field), "url": (2, string_field)})
            ),
        ),
        "example": (7, _single_field_encoder(encode_any)),
        "title": (9, string_field),
        "multipleOf": (10, _encode_double),
        "maximum": (11, _encode_double),
        "exclusiveMaximum": (12, _encode_bool),
        "minimum": (13, _encode_double),
        "exclusiveMinimum": (14, _encode_bool),
        "maxLength": (15, _encode_int),
        "minLength": (16, _encode_int),
        "pattern": (17, string_field),
        "maxItems": (18, _encode_int),
        "minItems": (19, _encode_int),
        "uniqueItems": (20, _encode_bool),
        "maxProperties": (21, _encode_int),
        "minProperties": (22, _encode_int),
        "required": (23, repeated_string_field),
        "enum": (24, _repeated_field_encoder(encode_any)),
        "type": (25, string_field),
        "allOf": (26, _repeated_field_encoder(_encode_schema)),
        "oneOf": (27, _repeated_field_encoder(_encode_schema)),
        "anyOf": (28, _repeated_field_encoder(_encode_schema)),
        "not": (29, lambda number, value: length_delimited_field(number, _SCHEMA(value))),
        "items": (30, _single_field_encoder(_or_reference_encoder(_encode_schema))),
        "properties": (31, _map_field_encoder(_encode_schema)),
        "additionalProperties": (32, _single_field_encoder(_encode_additional_properties)),
        "default": (33, _single_field_encoder(_encode_default)),
        "description": (34, string_field),
        "format": (35, string_field),
    },
    extension=36,
)
_CONTENT = _map_field_encoder(
    _message_encoder({"schema": (1, _single_field_encoder(_encode_schema))})
)
_PARAMETER = _message_encoder(
    {
        "name": (1, string_field),
        "in": (2, string_field),
        "required": (4, _encode_bool),
        "schema": (10, _single_field_encoder(_encode_schema)),
    }
)
_REQUEST = _message_encoder({"content": (2, _CONTENT), "required": (3, _encode_bool)})
_RESPONSE = _message_encoder({"description": (1, string_field), "content": (3, _CONTENT)})
_OPERATION = _message_encoder(
    {
        "operationId": (5, string_field),
        "parameters": (6, _repeated_field_encoder(_or_reference_encoder(_PARAMETER))),
        "requestBody": (7, _single_field_encoder(_or_reference_encoder(_REQUEST))),
        "responses": (8, _map_field_encoder(_or_reference_encoder(_RESPONSE), entries=2)),
    },
    extension=13,
)
_METHODS = ("get", "put", "post", "delete", "options", "head", "patch")
_PATH = _message_encoder(
    {
        method: (number, _single_field_encoder(_OPERATION))
        for number, method in enumerate(_METHODS, 4)
    }
    | {"parameters": (13, _repeated_field_encoder(_or_reference_encoder(_PARAMETER)))}
)
_DOCUMENT = _message_encoder(
    {
        "openapi": (1, string_field),
        "info": (
            2,
            _single_field_encoder(
                _message_encoder({"title": (1, string_field), "version": (6, string_field)})
            ),
        ),
        "paths": (4, _map_field_encoder(_PATH)),
        "components": (
            5,
            _single_field_encoder(
                _message_encoder({"schemas": (1, _map_field_encoder(_encode_schema))})
            ),
        ),
    }
)


def encode(document: Mapping[str, Any]) -> bytes:
    """Encode an OpenAPI v3 document from `v3.render_document` as gnostic's protobuf."""
    return _DOCUMENT(document)
