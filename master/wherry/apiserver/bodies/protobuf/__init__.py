r"""Kubernetes' protobuf request bodies: `k8s\0` and a runtime.Unknown become the JSON dict. Pure.

kubectl 1.32 and later send them (`create deployment`, `auth can-i`, ...) and do not fall back.
No code is generated: the types of fields are those of the OpenAPI definitions, and
`fields.txt` adds the numbers. A message is compiled into a table when it is first met.

    runtime.Unknown  1 TypeMeta{1 apiVersion, 2 kind}  2 raw  3 contentEncoding  4 contentType

Go writes plain values even when they are zero, JSON's `omitempty` would not: such zeros are
dropped here too (`kinds/schema/zero_values.py`).

Begin with `decode` in this file. `encode.py` encodes responses by the same field numbers.
"""

import math
import re
import struct
from base64 import b64encode
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cache
from importlib.resources import files
from typing import Any

import orjson

from wherry.api.errors import BadRequestError, UnreadableError
from wherry.api.yaml_text import MAX_DEPTH
from wherry.apiserver.bodies.json_body import is_too_deep, nesting_depth
from wherry.apiserver.bodies.unicode import decode_with_replacement
from wherry.kinds.catalogue import get_schema
from wherry.kinds.schema.definitions import (
    ANY_JSON,
    EXTENSIONS,
    INT_OR_STRING,
    JSON_SCHEMA,
    MICRO_TIME,
    QUANTITY,
    TIME,
    Definitions,
)
from wherry.kinds.schema.zero_values import get_zero_table

MAGIC = b"k8s\x00"
_META = "io.k8s.apimachinery.pkg."
_PREFIXES = (
    "io.k8s.api.",
    f"{_META}apis.",
    _META,
    "io.k8s.kube-aggregator.pkg.apis.",
    "io.k8s.apiextensions-apiserver.pkg.apis.",
)
RAW = (f"{_META}runtime.RawExtension", f"{_META}apis.meta.v1.FieldsV1")
_TOKEN = re.compile(r"@\d+|[()]|[^\s()]+")
_VARINT_BYTES = 10
_TOO_DEEP = f"proto: exceeded max depth of {MAX_DEPTH}"
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_ZERO_TIME_S = -62135596800
_MAX_TIME_S = 253402300799

Numbers = dict[int, "str | Numbers"]
"""A message's fields by number; a nested table is a message that JSON writes inline."""
Wire = int | bytes
Decode = Callable[[Wire], Any]


class MalformedProtobufError(ValueError):
    """A protobuf body is not a valid encoding of the expected message."""


@dataclass(frozen=True, slots=True)
class _FieldDecoder:
    """How one protobuf field is decoded, and its name and shape in JSON."""

    name: str
    decode: Decode
    shape: str
    """How the field appears in JSON: `one` value, a `list`, a `map`, or `inline` in its parent."""
    drop_zero: bool


_Message = dict[int, _FieldDecoder]


def decode(data: bytes) -> dict[str, Any]:
    """Decode a Kubernetes protobuf body into a JSON object with apiVersion and kind.

    Raises:
        UnreadableError: The body is not valid Kubernetes protobuf.
        BadRequestError: The kind is not a built-in kind.
    """
    if not data:
        raise UnreadableError("empty data")
    if not data.startswith(MAGIC):
        raise UnreadableError(
            "provided data does not appear to be a protobuf message, expected prefix [107 56 115 0]"
        )
    if data == MAGIC:
        raise UnreadableError("empty body")
    try:
        return _decode_envelope(data[len(MAGIC) :])
    except RecursionError as error:
        raise UnreadableError(_TOO_DEEP) from error
    except (MalformedProtobufError, orjson.JSONDecodeError) as error:
        raise UnreadableError(str(error)) from error


def _decode_envelope(data: bytes) -> dict[str, Any]:
    unknown = dict(_iter_wire_fields(data))
    type_meta = dict(_iter_wire_fields(_decode_bytes(unknown.get(1, b""))))
    api_version = _decode_string(type_meta.get(1, b""))
    kind = _decode_string(type_meta.get(2, b""))
    raw = _decode_bytes(unknown.get(2, b""))
    if unknown.get(3):
        raise MalformedProtobufError(f"unsupported content encoding {_decode_string(unknown[3])!r}")
    head = {"apiVersion": api_version, "kind": kind}
    if _decode_string(unknown.get(4, b"")) == "application/json":
        value = _parse_json(raw)
        return head | (value if isinstance(value, dict) else {})
    group, _, version = api_version.rpartition("/")
    tables = get_tables()
    name = tables.definitions.definition_name((group, version, kind))
    if name is None:
        raise BadRequestError(
            f'no kind "{kind}" is registered for version "{api_version}" in scheme "wherry"'
        )
    obj = head | tables.decode_message(name, raw)
    # Only schemas contain themselves.
    if name.startswith(EXTENSIONS) and nesting_depth(obj) > MAX_DEPTH:
        raise MalformedProtobufError(_TOO_DEEP)
    return obj


def _iter_wire_fields(data: bytes) -> Iterator[tuple[int, Wire]]:
    """Yield (number, value) of a message: an int for varints, bytes for everything else."""
    position = 0
    end = len(data)
    while position < end:
        key, position = _read_varint(data, position)
        wire_type = key & 7
        if wire_type == 0:
            value, position = _read_varint(data, position)
            yield key >> 3, value
            continue
        if wire_type == 2:
            size, position = _read_varint(data, position)
        elif wire_type in (1, 5):
            size = 8 if wire_type == 1 else 4
        else:
            raise MalformedProtobufError(f"proto: illegal wireType {wire_type}")
        if position + size > end:
            raise MalformedProtobufError("unexpected EOF")
        yield key >> 3, data[position : position + size]
        position += size


def _read_varint(data: bytes, position: int) -> tuple[int, int]:
    value = 0
    for shift in range(0, 7 * _VARINT_BYTES, 7):
        if position >= len(data):
            raise MalformedProtobufError("unexpected EOF")
        byte = data[position]
        position += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value & 0xFFFF_FFFF_FFFF_FFFF, position
    raise MalformedProtobufError("proto: integer overflow")


def _decode_bytes(value: Wire) -> bytes:
    if isinstance(value, int):
        raise MalformedProtobufError("proto: wrong wireType = 0")
    return value


def _decode_string(value: Wire) -> str:
    try:
        return _decode_bytes(value).decode()
    except UnicodeDecodeError:
        return decode_with_replacement(_decode_bytes(value))


def _decode_integer(value: Wire) -> int:
    if isinstance(value, bytes):
        raise MalformedProtobufError("proto: wrong wireType = 2")
    return value - (1 << 64) if value >> 63 else value


def _decode_boolean(value: Wire) -> bool:
    return _decode_integer(value) != 0


def _decode_double(value: Wire) -> float:
    data = _decode_bytes(value)
    number: float = struct.unpack("<d", data)[0] if len(data) == 8 else math.nan
    if not math.isfinite(number):
        raise MalformedProtobufError("proto: invalid double")
    return int(number) if number.is_integer() and abs(number) < 2**63 else number


def _decode_any_json(value: Wire) -> Any:
    return _parse_json(
        _decode_bytes(dict(_iter_wire_fields(_decode_bytes(value))).get(1, b"")) or b"null"
    )


def _decode_schema_or_array(value: Wire) -> Any:
    """Decode a CRD schema's `items` (JSONSchemaPropsOrArray).

    A list of schemas becomes [], since validation refuses any list.
    """
    parts = dict(_iter_wire_fields(_decode_bytes(value)))
    return get_tables().decode_message(JSON_SCHEMA, _decode_bytes(parts[1])) if 1 in parts else []


def _decode_schema_or_bool(value: Wire) -> Any:
    parts = dict(_iter_wire_fields(_decode_bytes(value)))
    return (
        get_tables().decode_message(JSON_SCHEMA, _decode_bytes(parts[2]))
        if 2 in parts
        else bool(parts.get(1))
    )


def _decode_as_base64(value: Wire) -> str:
    return b64encode(_decode_bytes(value)).decode()


def _decode_quantity(value: Wire) -> str:
    return _decode_string(dict(_iter_wire_fields(_decode_bytes(value))).get(1, b"")) or "0"


def _decode_int_or_string(value: Wire) -> int | str:
    parts = dict(_iter_wire_fields(_decode_bytes(value)))
    return _decode_string(parts.get(3, b"")) if parts.get(1) else _decode_integer(parts.get(2, 0))


def _decode_raw_json(value: Wire) -> Any:
    raw = _decode_bytes(dict(_iter_wire_fields(_decode_bytes(value))).get(1, b""))
    return _parse_json(raw) if raw else None


def _parse_json(raw: bytes) -> Any:
    value = orjson.loads(raw)
    if is_too_deep(raw, value):
        raise MalformedProtobufError(f"json: exceeded max depth of {MAX_DEPTH}")
    return value


def _decode_string_list(value: Wire) -> list[str]:
    """Decode the protobuf wrapper of a string list inside a map, as in a user's `extra`."""
    return [
        _decode_string(item)
        for number, item in _iter_wire_fields(_decode_bytes(value))
        if number == 1
    ]


def _decode_time(value: Wire, precision: str) -> str | None:
    parts = dict(_iter_wire_fields(_decode_bytes(value)))
    seconds = _decode_integer(parts.get(1, 0))
    nanos = _decode_integer(parts.get(2, 0))
    if not parts or (seconds, nanos) == (_ZERO_TIME_S, 0):  # 0 seconds is 1970, not unset
        return None
    if not _ZERO_TIME_S <= seconds <= _MAX_TIME_S or not 0 <= nanos < 10**9:
        raise MalformedProtobufError("timestamp out of range")
    moment = _EPOCH + timedelta(seconds=seconds, microseconds=nanos // 1000)
    return moment.replace(tzinfo=None).isoformat(timespec=precision) + "Z"


def _parse_field_numbers(tokens: Iterator[str]) -> Numbers:
    numbers: Numbers = {}
    following = 1
    for word in tokens:
        if word == ")":
            break
        if word.startswith("@"):
            following = int(word[1:])
            continue
        numbers[following] = _parse_field_numbers(tokens) if word == "(" else word
        following += 1
    return numbers


class FieldTables:
    """The protobuf field tables of the built-in types, each compiled at first use."""

    def __init__(self, definitions: Definitions, text: str) -> None:
        self.definitions = definitions
        lines = (line.partition(":") for line in text.splitlines() if not line.startswith("#"))
        self._lines = {name: fields for name, _, fields in lines if name}
        self._messages: dict[str, _Message] = {}
        self._numbers: dict[str, Numbers] = {}

    def decode_message(self, name: str, data: bytes) -> dict[str, Any]:
        """Decode protobuf `data` into a JSON object of the OpenAPI definition `name`."""
        table = self._messages.get(name)
        if table is None:
            table = self._messages[name] = self._compile_message(name)
        return _decode_with_table(table, data)

    def field_numbers(self, name: str) -> Numbers:
        """Return the field names of the OpenAPI definition `name`, by protobuf field number."""
        if name not in self._numbers:
            prefix = next((p for p in _PREFIXES if name.startswith(p)), "")
            line = self._lines.get(name[len(prefix) :], "")
            self._numbers[name] = _parse_field_numbers(iter(_TOKEN.findall(line)))
        return self._numbers[name]

    def _compile_message(self, name: str) -> _Message:
        numbers = self.field_numbers(name)
        return self._build_field_table(
            numbers, self.definitions.types[name], get_zero_table().for_type(name).omitted
        )

    def _build_field_table(
        self, numbers: Numbers, definition: dict[str, Any], omitted: frozenset[str]
    ) -> _Message:
        table: _Message = {}
        for number, token in numbers.items():
            if isinstance(token, dict):
                inline = self._build_field_table(token, definition, omitted)
                table[number] = _FieldDecoder(
                    "", _message_decoder(inline), "inline", drop_zero=False
                )
                continue
            schema = definition["properties"][token]
            table[number] = self._compile_field(token, schema, drop_zero=token in omitted)
        return table

    def _compile_field(
        self, name: str, schema: dict[str, Any], *, drop_zero: bool
    ) -> _FieldDecoder:
        if schema.get("type") == "array":
            return _FieldDecoder(
                name, self._value_decoder(schema["items"]), "list", drop_zero=False
            )
        values = schema.get("additionalProperties")
        if values is not None:
            decode = (
                _decode_string_list
                if values.get("type") == "array"
                else self._value_decoder(values)
            )
            return _FieldDecoder(
                name, _map_entry_decoder(decode, _zero_wire_value(values)), "map", drop_zero=False
            )
        return _FieldDecoder(name, self._value_decoder(schema), "one", drop_zero=drop_zero)

    def _value_decoder(self, schema: dict[str, Any]) -> Decode:
        reference = schema.get("$ref")
        if reference is not None:
            return _special_type_decoder(reference) or (
                lambda value: self.decode_message(reference, _decode_bytes(value))
            )
        kind = schema.get("type")
        if kind == "integer":
            return _decode_integer
        if kind == "number":
            return _decode_double
        if kind == "boolean":
            return _decode_boolean
        return _decode_as_base64 if schema.get("format") == "byte" else _decode_string


def _special_type_decoder(name: str) -> Decode | None:
    if name in RAW:
        return _decode_raw_json
    return {
        ANY_JSON: _decode_any_json,
        f"{JSON_SCHEMA}OrArray": _decode_schema_or_array,
        f"{JSON_SCHEMA}OrBool": _decode_schema_or_bool,
        QUANTITY: _decode_quantity,
        INT_OR_STRING: _decode_int_or_string,
        TIME: lambda value: _decode_time(value, "seconds"),
        MICRO_TIME: lambda value: _decode_time(value, "microseconds"),
    }.get(name)


def _zero_wire_value(schema: dict[str, Any]) -> Wire:
    return 0 if schema.get("type") in ("integer", "boolean") else b""


def _map_entry_decoder(decode: Decode, zero: Wire) -> Decode:
    def decode_entry(value: Wire) -> tuple[str, Any]:
        parts = dict(_iter_wire_fields(_decode_bytes(value)))
        return _decode_string(parts.get(1, b"")), decode(parts.get(2, zero))

    return decode_entry


def _message_decoder(table: _Message) -> Decode:
    return lambda value: _decode_with_table(table, _decode_bytes(value))


def _decode_with_table(table: _Message, data: bytes) -> dict[str, Any]:
    """Decode a message; numbers that the table does not have are skipped, as protobuf does."""
    out: dict[str, Any] = {}
    for number, wire in _iter_wire_fields(data):
        known = table.get(number)
        if known is None:
            continue
        value = known.decode(wire)
        if known.shape == "one":
            if value is not None and (value or not known.drop_zero):
                out[known.name] = value
        elif known.shape == "list":
            out.setdefault(known.name, []).append(value)
        elif known.shape == "map":
            out.setdefault(known.name, {})[value[0]] = value[1]
        else:
            out.update(value)
    # Go writes the status of every object. In `subresources` an empty one has a meaning.
    if out.get("status") == {} and any(each.name == "metadata" for each in table.values()):
        del out["status"]
    return out


@cache
def get_tables() -> FieldTables:
    """Return the process-wide protobuf field tables, read from `fields.txt` at first use."""
    text = files("wherry.apiserver.bodies.protobuf").joinpath("fields.txt").read_text()
    return FieldTables(get_schema().definitions, text)
