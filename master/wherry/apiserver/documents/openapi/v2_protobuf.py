"""The OpenAPI 2.0 document as protobuf: gnostic's `openapi.v2.Document`, written by hand.

Only what our documents contain is encoded. Numbers of fields are those of gnostic's
OpenAPIv2.proto; a map is a list of `Named...{1 name, 2 value}`.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from typing import Any

import orjson

from wherry.apiserver.bodies.protobuf.encode import encode_varint

_METHODS = {
    "get": 2,
    "put": 3,
    "post": 4,
    "delete": 5,
    "options": 6,
    "head": 7,
    "patch": 8,
}


def encode(document: Mapping[str, Any]) -> bytes:
    """Encode an OpenAPI v2 document from `v2.render_document` as gnostic's protobuf."""
    info = document["info"]
    return b"".join(
        (
            string_field(1, document["swagger"]),
            length_delimited_field(
                2, string_field(1, info["title"]) + string_field(2, info["version"])
            ),
            length_delimited_field(8, named_entries_field(2, document["paths"], _encode_path_item)),
            length_delimited_field(
                9, named_entries_field(1, document["definitions"], _encode_schema)
            ),
        )
    )


def length_delimited_field(number: int, body: bytes) -> bytes:
    """Encode `body` as the length-delimited protobuf field `number`."""
    return _field_header(number, len(body)) + body


@lru_cache(maxsize=1024)
def _field_header(number: int, length: int) -> bytes:
    return encode_varint(number << 3 | 2) + encode_varint(length)


def string_field(number: int, value: str | None) -> bytes:
    """Encode a string as the protobuf field `number`; b"" if the string is empty or None."""
    return length_delimited_field(number, value.encode()) if value else b""


def true_field(number: int) -> bytes:
    """Encode the value true as the protobuf field `number`."""
    return encode_varint(number << 3) + b"\x01"


def repeated_string_field(number: int, values: Iterable[str]) -> bytes:
    """Encode strings as the repeated protobuf field `number`."""
    return b"".join(string_field(number, value) for value in values)


def named_entries_field(
    number: int, items: Mapping[str, Any], encoder: Callable[[Any], bytes]
) -> bytes:
    """Encode a map as gnostic's repeated field `number` of {1 name, 2 value} messages."""
    return b"".join(
        length_delimited_field(
            number, string_field(1, name) + length_delimited_field(2, encoder(value))
        )
        for name, value in items.items()
    )


def encode_any(value: Any) -> bytes:
    """Encode a value as gnostic's `Any` message, with JSON text in its field `yaml`."""
    return string_field(2, orjson.dumps(value).decode() + "\n")


def encode_extensions(number: int, item: Mapping[str, Any]) -> bytes:
    """Encode the `x-` keys of an OpenAPI object as the vendor extension field `number`."""
    extensions = {k: v for k, v in item.items() if k.startswith("x-")}
    return named_entries_field(number, extensions, encode_any) if extensions else b""


def _encode_path_item(item: Mapping[str, Any]) -> bytes:
    return b"".join(
        length_delimited_field(_METHODS[method], _encode_operation(op))
        for method, op in item.items()
    )


def _encode_operation(op: Mapping[str, Any]) -> bytes:
    return b"".join(
        (
            string_field(5, op["operationId"]),
            repeated_string_field(6, op["produces"]),
            repeated_string_field(7, op["consumes"]),
            *map(_parameter_field, map(orjson.dumps, op["parameters"])),
            length_delimited_field(9, named_entries_field(1, op["responses"], _encode_response)),
            encode_extensions(13, op),
        )
    )


@lru_cache(maxsize=64)
def _parameter_field(parameter: bytes) -> bytes:
    """Encode a parameter, given as JSON. The same few occur in thousands of operations."""
    encoded = _encode_parameter(orjson.loads(parameter))
    return length_delimited_field(8, length_delimited_field(1, encoded))


def _encode_parameter(parameter: Mapping[str, Any]) -> bytes:
    name = parameter["name"]
    place = parameter["in"]
    if place == "body":
        required = true_field(4) if parameter.get("required") else b""
        schema = length_delimited_field(5, _encode_schema(parameter["schema"]))
        return length_delimited_field(
            1, string_field(2, name) + string_field(3, place) + required + schema
        )
    if place == "path":
        body = (
            true_field(1)
            + string_field(2, place)
            + string_field(4, name)
            + string_field(5, parameter["type"])
        )
        return length_delimited_field(2, length_delimited_field(4, body))
    body = string_field(2, place) + string_field(4, name) + string_field(6, parameter["type"])
    return length_delimited_field(2, length_delimited_field(3, body))


def _encode_response(response: Mapping[str, Any]) -> bytes:
    body = string_field(1, response["description"])
    if "schema" in response:
        body += length_delimited_field(
            2, length_delimited_field(1, _encode_schema(response["schema"]))
        )
    return length_delimited_field(1, body)


def _encode_schema(schema: Mapping[str, Any]) -> bytes:
    parts = [
        string_field(1, schema.get("$ref")),
        string_field(2, schema.get("format")),
        string_field(4, schema.get("description")),
    ]
    if "required" in schema:
        parts.append(repeated_string_field(19, schema["required"]))
    if "enum" in schema:
        parts += (length_delimited_field(20, encode_any(value)) for value in schema["enum"])
    if isinstance(schema.get("additionalProperties"), dict):
        parts.append(
            length_delimited_field(
                21, length_delimited_field(1, _encode_schema(schema["additionalProperties"]))
            )
        )
    if "type" in schema:
        parts.append(length_delimited_field(22, string_field(1, schema["type"])))
    if "items" in schema:
        parts.append(
            length_delimited_field(23, length_delimited_field(1, _encode_schema(schema["items"])))
        )
    if schema.get("properties"):
        parts.append(
            length_delimited_field(25, named_entries_field(1, schema["properties"], _encode_schema))
        )
    parts.append(encode_extensions(31, schema))
    return b"".join(parts)
