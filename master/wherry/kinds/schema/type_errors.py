"""Reports of wrong types and unknown fields, with the messages of Go's decoders.

A path is a chain `(parent path, key)`: walking costs one tuple for each container, and text is made
only for errors.
"""

from dataclasses import dataclass, field
from typing import Any, NamedTuple

from wherry.kinds.schema import scalar, unstructured

Path = tuple[Any, Any] | None


class TypeProblem(NamedTuple):
    """A type error in a request body, worded as by Go's JSON decoder.

    `converted` is the wording for a strategic merge patch, where that differs: Kubernetes decodes
    those with its unstructured converter.
    """

    message: str
    converted: str = ""


class MapKey(str):
    """A map's key in a field path; Go's messages leave it out, unlike a field's name."""

    __slots__ = ()


@dataclass(slots=True)
class TypeCheckReport:
    """The type errors and unknown fields that were found in one object."""

    problems: list[TypeProblem] = field(default_factory=list)
    unknown: list[str] = field(default_factory=list)


def _path_keys(path: Path) -> list[Any]:
    steps: list[Any] = []
    while path is not None:
        path, key = path
        steps.append(key)
    return steps[::-1]


def format_path(path: Path) -> str:
    """Format a chain of (parent, key) pairs as a field path: `spec.containers[0].image`."""
    text = "".join(f"[{s}]" if isinstance(s, int) else f".{s}" for s in _path_keys(path))
    return text.removeprefix(".")


def _go_path(path: Path) -> str:
    return ".".join(s for s in _path_keys(path) if isinstance(s, str) and not isinstance(s, MapKey))


def report_type_mismatch(
    report: TypeCheckReport,
    value: Any,
    path: Path,
    owner: str,
    go_type: str,
    *,
    unmarshaler: bool = False,
) -> None:
    """Add to `report` Go's error for decoding `value` into a `go_type` field of `owner`.

    `unmarshaler` marks a Go type that decodes itself, such as a time. Kubernetes' unstructured
    converter passes on the message of such a type.
    """
    what = scalar.json_type(value)
    if go_type.startswith(("int", "float")) and what == "number":
        what = f"number {value}"
    where = _go_path(path)
    target = f"Go struct field {owner}.{where}" if where else "Go value"
    message = f"json: cannot unmarshal {what} into {target} of type {go_type}"
    own = f"json: cannot unmarshal {what} into Go value of type {go_type}"
    converted = own if unmarshaler else unstructured.conversion_error(value, go_type)
    report.problems.append(TypeProblem(message, converted))


def go_type_of(schema: dict[str, Any]) -> str:
    """Return the Go type of a schema, as Go's messages name it."""
    if "$ref" in schema:
        parts = schema["$ref"].split(".")
        return f"{parts[-2]}.{parts[-1]}"
    kind = schema.get("type")
    form = schema.get("format", "")
    if kind == "integer":
        return form or "int64"
    if kind == "array":
        return f"[]{go_type_of(schema['items'])}"
    if kind == "object" and "additionalProperties" in schema:
        return f"map[string]{go_type_of(schema['additionalProperties'])}"
    names = {
        "string": "[]uint8" if form == "byte" else "string",
        "boolean": "bool",
        "number": "float64",
    }
    return names.get(kind or "", "interface {}")
