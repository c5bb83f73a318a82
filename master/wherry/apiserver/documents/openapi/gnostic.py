"""The OpenAPI 2.0 document as protobuf: gnostic's `openapi.v2.Document`, written by hand.

Only what our documents contain is encoded. Numbers of fields are those of gnostic's
OpenAPIv2.proto; a map is a list of `Named...{1 name, 2 value}`.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

import orjson

from wherry.apiserver.bodies.protobuf.encode import varint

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
    """Encode an OpenAPI v2 document from `v2.document` as gnostic's protobuf."""
    info = document["info"]
    return b"".join(
        (
            text(1, document["swagger"]),
            field(2, text(1, info["title"]) + text(2, info["version"])),
            field(8, named(2, document["paths"], _path_item)),
            field(9, named(1, document["definitions"], _schema)),
        )
    )


def field(number: int, body: bytes) -> bytes:
    """Encode `body` as the length-delimited protobuf field `number`."""
    return varint(number << 3 | 2) + varint(len(body)) + body


def text(number: int, value: str | None) -> bytes:
    """Encode a string as the protobuf field `number`; b"" if the string is empty or None."""
    return field(number, value.encode()) if value else b""


def true(number: int) -> bytes:
    """Encode the value true as the protobuf field `number`."""
    return varint(number << 3) + b"\x01"


def texts(number: int, values: Iterable[str]) -> bytes:
    """Encode strings as the repeated protobuf field `number`."""
    return b"".join(text(number, value) for value in values)


def named(number: int, items: Mapping[str, Any], encoder: Callable[[Any], bytes]) -> bytes:
    """Encode a map as gnostic's repeated field `number` of {1 name, 2 value} messages."""
    return b"".join(
        field(number, text(1, name) + field(2, encoder(value))) for name, value in items.items()
    )


def any_value(value: Any) -> bytes:
    """Encode a value as gnostic's `Any` message, with JSON text in its field `yaml`."""
    return text(2, orjson.dumps(value).decode() + "\n")


def extensions(number: int, item: Mapping[str, Any]) -> bytes:
    """Encode the `x-` keys of an OpenAPI object as the vendor extension field `number`."""
    return named(number, {k: v for k, v in item.items() if k.startswith("x-")}, any_value)


def _path_item(item: Mapping[str, Any]) -> bytes:
    return b"".join(field(_METHODS[method], _operation(op)) for method, op in item.items())


def _operation(op: Mapping[str, Any]) -> bytes:
    return b"".join(
        (
            text(5, op["operationId"]),
            texts(6, op["produces"]),
            texts(7, op["consumes"]),
            b"".join(field(8, field(1, _parameter(p))) for p in op["parameters"]),
            field(9, named(1, op["responses"], _response)),
            extensions(13, op),
        )
    )


def _parameter(parameter: Mapping[str, Any]) -> bytes:
    name, place = parameter["name"], parameter["in"]
    if place == "body":
        required = true(4) if parameter.get("required") else b""
        schema = field(5, _schema(parameter["schema"]))
        return field(1, text(2, name) + text(3, place) + required + schema)
    if place == "path":
        body = true(1) + text(2, place) + text(4, name) + text(5, parameter["type"])
        return field(2, field(4, body))
    body = text(2, place) + text(4, name) + text(6, parameter["type"])
    return field(2, field(3, body))


def _response(response: Mapping[str, Any]) -> bytes:
    body = text(1, response["description"])
    if "schema" in response:
        body += field(2, field(1, _schema(response["schema"])))
    return field(1, body)


def _schema(schema: Mapping[str, Any]) -> bytes:
    parts = [
        text(1, schema.get("$ref")),
        text(2, schema.get("format")),
        text(4, schema.get("description")),
        texts(19, schema.get("required", ())),
    ]
    if isinstance(schema.get("additionalProperties"), dict):
        parts.append(field(21, field(1, _schema(schema["additionalProperties"]))))
    if "type" in schema:
        parts.append(field(22, text(1, schema["type"])))
    if "items" in schema:
        parts.append(field(23, field(1, _schema(schema["items"]))))
    if schema.get("properties"):
        parts.append(field(25, named(1, schema["properties"], _schema)))
    parts.append(extensions(31, schema))
    return b"".join(parts)
