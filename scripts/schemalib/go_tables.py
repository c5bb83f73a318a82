"""Writes protobuf numbers, zero values, enums and kinds from `apitypes describe`."""

import json
import re
from collections.abc import Iterator
from typing import Any

from schemalib.definitions import META, REPLACED

Structs = dict[str, list[dict[str, Any]]]

_SAME_WHEN_EMPTY = (".ProjectedVolumeSource.sources", ".DeviceClaim.requests")
"""Lists without `omitempty` in immutable specs: a protobuf client reads [] and writes nothing."""
_MODULE = re.compile(r"^io\.k8s\.(api|[\w-]+\.pkg(\.apis)?)\.")
_NUMBERS_FORMAT = """\
# Field numbers of Kubernetes' protobuf messages: one message a line, fields in the order of
# their numbers from 1. `@17` sets the number of the next field; `( )` is a message that JSON
# writes inline. The types of fields come from the definitions of `wherry.kinds.schema`.
"""


def render_numbers(structs: Structs, definitions: dict[str, Any]) -> str:
    """Return the lines of fields.txt. The encoder needs none for a kind's list."""
    lines = [
        f"{_MODULE.sub('', name)}: {' '.join(_numbered(structs, name, definition['properties']))}\n"
        for name, definition in definitions.items()
        if "properties" in definition and not {"items", "kind"} <= definition["properties"].keys()
    ]
    return _NUMBERS_FORMAT + "".join(sorted(lines, key=lambda line: line.partition(":")[0]))


def _numbered(structs: Structs, name: str, properties: dict[str, Any]) -> Iterator[str]:
    previous = 0
    for field in sorted(structs[name], key=lambda each: each["number"]):
        if not field["number"] or not (field["inline"] or field["name"] in properties):
            continue
        if field["number"] != previous + 1:
            yield f"@{field['number']}"
        previous = field["number"]
        yield field["name"] or f"({' '.join(_numbered(structs, field['inline'], properties))})"


def render_zeros(structs: Structs, definitions: dict[str, Any]) -> str:
    """Return the lines of zeros.txt; `kinds/schema/zero_values.py` explains them."""
    lines = []
    for name, definition in definitions.items():
        words = []
        for field in _json_fields(structs, name):
            key = field["name"]
            schema = definition.get("properties", {}).get(key)
            if schema is None or field["pointer"]:
                continue
            if reference := schema.get("$ref"):  # a zero time is null
                has_zero = reference in REPLACED or "properties" in definitions[reference]
                words += [f"{key}="] * has_zero
            else:
                omitted = field["omitempty"] or f"{name}.{key}".endswith(_SAME_WHEN_EMPTY)
                words.append(f"{key}?" if omitted else f"{key}=")
        if words:
            lines.append(f"{name.removeprefix('io.k8s.')}: {' '.join(words)}\n")
    return "".join(lines)


def render_enums(structs: Structs, definitions: dict[str, Any]) -> str:
    """Return the text of enums.json, with one field on a line."""
    lines = [
        f'"{name}.{field["name"]}": {json.dumps(field["enum"])}'
        for name, definition in definitions.items()
        for field in _json_fields(structs, name)
        if field["enum"] and field["name"] in definition.get("properties", {})
    ]
    return "{\n" + ",\n".join(lines) + "\n}\n"


def _json_fields(structs: Structs, name: str) -> Iterator[dict[str, Any]]:
    for field in structs.get(name, ()):
        if field["name"]:
            yield field
        elif name.startswith(META) or field["inline"] != f"{META}TypeMeta":  # the server sets it
            yield from _json_fields(structs, field["inline"])


def render_kinds(kinds: dict[str, str]) -> str:
    """Return a line for each kind, with the release that removes it."""
    return "".join(
        f"{kind} removed in {removed}\n" if removed else f"{kind}\n"
        for kind, removed in sorted(kinds.items())
    )
