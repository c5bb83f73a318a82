"""Reads and writes YAML as Kubernetes does, with limits on depth and alias expansion. Pure.

Values are built from the parser's events. PyYAML's loader would share one object among all aliases
of an anchor, so a small text could take gigabytes when it is encoded as JSON ("billion laughs").
Here each alias counts with the size of its anchor's value. Only JSON's types are supported: there
are no custom tags or timestamps, and keys are strings. Booleans are those of YAML 1.1 (`yes`,
`off`), as in Go's sigs.k8s.io/yaml.

`decode` reads request bodies. `decode_all` reads files, for `wherry.process.config_file`.
"""

import contextlib
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

import yaml

from wherry.api.errors import UnreadableError

MAX_DEPTH = 128
"""The deepest nesting that a request body or the result of a patch may have. No Kubernetes type
comes near it; the JSON encoder fails at 254 levels, and the JSON decoder at 1024."""
MAX_ALIASED = 300_000
"""The most values that a document's aliases may expand to; a long string counts as several.
Values outside aliases are not counted, because the size of the input limits them."""
MAX_NODES = MAX_ALIASED
"""The name that `MAX_ALIASED` had in earlier releases."""
_NODE_CHARACTERS = 32
"""A scalar counts as one more value for every 32 characters, because an alias of five bytes can
expand to a string of a megabyte."""

_TRUE = frozenset({"true", "True", "TRUE", "yes", "Yes", "YES", "on", "On", "ON", "y", "Y"})
_FALSE = frozenset({"false", "False", "FALSE", "no", "No", "NO", "off", "Off", "OFF", "n", "N"})
_NULL = frozenset({"", "~", "null", "Null", "NULL"})
_INT = re.compile(r"[-+]?(?:0|[1-9][0-9_]*)")
_OTHER_BASE = re.compile(r"[-+]?0(?:x[0-9a-fA-F]+|o?[0-7]+|b[01]+)")
_FLOAT = re.compile(r"[-+]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][-+]?[0-9]{1,3})?")
_LONGEST_INT = 40
_COLLECTION_TAGS = frozenset({None, "!", "tag:yaml.org,2002:map", "tag:yaml.org,2002:seq"})
_LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)


@dataclass(slots=True)
class _OpenCollection:
    """A mapping or sequence whose end the parser has not reached yet."""

    value: dict[str, Any] | list[Any]
    anchor: str | None
    size_before: int
    line: int
    height: int = 1
    """The deepest nesting found in this collection so far, counting itself."""
    key: str | None = None
    key_line: int = 0
    key_lines: dict[str, int] = field(default_factory=dict)
    merging: bool = False
    """Whether `key` is the merge key `<<`, whose value holds defaults for this mapping."""
    merged: list[dict[str, Any]] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Repeat:
    """A duplicate key in a mapping. The later value replaces the earlier one."""

    key: str
    line: int
    earlier_line: int
    value_line: int

    def __str__(self) -> str:
        """Return Kubernetes' message, which names the line of the value."""
        return f'line {self.value_line}: key "{self.key}" already set in map'


@dataclass(frozen=True, slots=True, init=False)
class Document:
    """One document of a stream.

    Attributes:
        value: The decoded content.
        line: The line on which the content begins, counted from 1.
        repeats: The duplicate keys, at any depth.
        entries: Line, key and value of each entry of the top-level mapping, duplicates included.
        duplicates: Kubernetes' message for each duplicate key.
    """

    value: Any
    line: int
    repeats: list[Repeat]
    entries: list[tuple[int, str, Any]]
    duplicates: list[str]

    def __init__(
        self,
        value: Any,
        line: int,
        repeats: Sequence[Repeat | str] = (),
        entries: Sequence[tuple[int, str, Any]] = (),
        *,
        duplicates: Sequence[str] = (),
    ) -> None:
        """Also accept the form of release 8e0634af, `Document(value, line, duplicates)`."""
        object.__setattr__(self, "value", value)
        object.__setattr__(self, "line", line)
        object.__setattr__(self, "repeats", [each for each in repeats if isinstance(each, Repeat)])
        object.__setattr__(self, "entries", list(entries))
        object.__setattr__(self, "duplicates", [str(each) for each in duplicates or repeats])


def decode(data: bytes) -> tuple[Any, list[str]]:
    """Return the value of a single YAML document, and a message for each duplicate key.

    Raises:
        UnreadableError: The input is not YAML, has several documents or a value that JSON cannot
            express, or exceeds `MAX_DEPTH` or `MAX_ALIASED`.
    """
    builder = _DocumentBuilder()
    try:
        for event in yaml.parse(data, Loader=_LOADER):
            builder.take(event)
    except (yaml.YAMLError, UnicodeDecodeError) as error:
        raise UnreadableError(f"yaml: {_format_error(error)}") from error
    return builder.document, [str(repeat) for repeat in builder.repeats]


def decode_all(
    text: str | bytes = "", *, as_written: bool = False, data: str | bytes | None = None
) -> list[Document]:
    """Return all documents of a YAML file. The limits apply to each document separately.

    Args:
        text: The content of the file.
        as_written: Keep the spelling of scalars, so that the caller can convert them by the type
            of their field. A scalar becomes a number or a boolean only if `original_text` returns
            the same text: `12` and `true` do, while `012`, `1.10` and `yes` stay strings. Tags are
            ignored.
        data: The name that `text` had in release 8e0634af.

    Raises:
        UnreadableError: A document is not YAML, has a value that JSON cannot express, or exceeds
            a limit.
    """
    text = text if data is None else data
    try:
        return _build_documents(yaml.parse(text, Loader=_LOADER), as_written=as_written)
    except (yaml.YAMLError, UnicodeDecodeError) as error:
        if as_written:  # PyYAML's own parser also takes `{key:}`, which libyaml refuses
            with contextlib.suppress(yaml.YAMLError, ValueError):
                return _build_documents(yaml.parse(text, Loader=yaml.SafeLoader), as_written=True)
        why = _format_file_error(error, text) if isinstance(text, str) else _format_error(error)
        raise UnreadableError(f"yaml: {why}") from error


def encode_all(values: Iterable[Any], *, allow_unicode: bool = False) -> str:
    """Return YAML with one document for each value; `decode_all` and kubectl read it back equal."""
    return yaml.dump_all(
        values, Dumper=_Dumper, sort_keys=False, allow_unicode=allow_unicode, width=1 << 30
    )


class _Dumper(yaml.SafeDumper):
    """Also quotes strings that kubectl, unlike PyYAML, reads as booleans or numbers: `y`, `1e3`."""

    def represent_str(self, data: str) -> yaml.ScalarNode:
        style = "|" if "\n" in data else None if isinstance(parse_plain_scalar(data), str) else "'"
        if re.search("[\x85\u2028\u2029]", data):  # line breaks to YAML, unless they are escaped
            style = '"'
        return self.represent_scalar("tag:yaml.org,2002:str", data, style)

    def ignore_aliases(self, _data: Any) -> bool:
        return True


_Dumper.add_representer(str, _Dumper.represent_str)


def original_text(value: str | float) -> str:
    """Return the original text of a scalar that `decode_all` has read with `as_written`."""
    return str(value).lower() if isinstance(value, bool) else str(value)


def _build_documents(events: Iterable[yaml.Event], *, as_written: bool) -> list[Document]:
    found: list[Document] = []
    builder = _DocumentBuilder()
    line = 0
    for event in events:
        if isinstance(event, yaml.DocumentStartEvent):
            builder = _DocumentBuilder(as_written=as_written)
            line = 0
        elif isinstance(event, yaml.DocumentEndEvent):
            found.append(Document(builder.document, line, builder.repeats, builder.entries))
        else:
            line = line or _line_number(event)
            builder.take(event)
    return found


class _DocumentBuilder:
    def __init__(self, *, as_written: bool = False) -> None:
        self.document: Any = None
        self.repeats: list[Repeat] = []
        self.entries: list[tuple[int, str, Any]] = []
        self._as_written = as_written
        self._open: list[_OpenCollection] = []
        self._anchors: dict[str, tuple[Any, int, int]] = {}  # value, size, height
        self._size = 0
        self._aliased = 0
        self._documents = 0

    def take(self, event: yaml.Event) -> None:
        """Add one event of the parser to the document."""
        if isinstance(event, yaml.ScalarEvent):
            value = _scalar_as_written(event) if self._as_written else _parse_scalar(event)
            size = 1 + len(event.value) // _NODE_CHARACTERS
            if event.anchor:
                self._anchors[event.anchor] = (value, size, 0)
            self._size += size
            self._add_value(value, event, _line_number(event), text=event.value)
        elif isinstance(event, yaml.AliasEvent):
            self._resolve_alias(event)
        elif isinstance(event, yaml.MappingStartEvent | yaml.SequenceStartEvent):
            self._begin_collection(event)
        elif isinstance(event, yaml.CollectionEndEvent):
            self._end_collection(event)
        elif isinstance(event, yaml.DocumentStartEvent):
            self._documents += 1
            if self._documents > 1:
                raise _unreadable_error(event, "expected a single document in the stream")

    def _resolve_alias(self, event: yaml.AliasEvent) -> None:
        if event.anchor not in self._anchors:
            raise _unreadable_error(event, f"unknown anchor '{event.anchor}' referenced")
        value, size, height = self._anchors[event.anchor]
        self._size += size
        self._aliased += size
        if self._aliased > MAX_ALIASED:
            raise _unreadable_error(event, "document contains excessive aliasing")
        if len(self._open) + height > MAX_DEPTH:
            raise _unreadable_error(event, f"exceeded max depth of {MAX_DEPTH}")
        self._update_height(height)
        self._add_value(
            value, event, _line_number(event), text=value if isinstance(value, str) else None
        )

    def _begin_collection(self, event: yaml.MappingStartEvent | yaml.SequenceStartEvent) -> None:
        if event.tag not in _COLLECTION_TAGS and not self._as_written:
            raise _unreadable_error(event, f"cannot decode {event.tag}")
        if len(self._open) >= MAX_DEPTH:
            raise _unreadable_error(event, f"exceeded max depth of {MAX_DEPTH}")
        if self._open and isinstance(self._open[-1].value, dict) and self._open[-1].key is None:
            raise _unreadable_error(event, "invalid map key")
        value: dict[str, Any] | list[Any] = {} if isinstance(event, yaml.MappingStartEvent) else []
        self._open.append(_OpenCollection(value, event.anchor, self._size, _line_number(event)))
        self._size += 1

    def _end_collection(self, event: yaml.Event) -> None:
        done = self._open.pop()
        if isinstance(done.value, dict):
            for base in done.merged:
                done.value = {**base, **done.value}
        if done.anchor:
            self._anchors[done.anchor] = (done.value, self._size - done.size_before, done.height)
        self._update_height(done.height)
        self._add_value(done.value, event, done.line, text=None)

    def _update_height(self, height: int) -> None:
        if self._open:
            self._open[-1].height = max(self._open[-1].height, height + 1)

    def _add_value(self, value: Any, event: yaml.Event, line: int, *, text: str | None) -> None:
        if not self._open:
            self.document = value
            return
        top = self._open[-1]
        if isinstance(top.value, list):
            top.value.append(value)
        elif top.key is None:
            if text is None:
                raise _unreadable_error(event, "invalid map key")
            top.key = text
            top.key_line = line
            plain = isinstance(event, yaml.ScalarEvent) and event.implicit[0]
            top.merging = plain and text == "<<"
        else:
            self._set_mapping_key(top, top.key, value, event, line)
            top.key = None

    def _set_mapping_key(
        self, top: _OpenCollection, key: str, value: Any, event: yaml.Event, line: int
    ) -> None:
        if not isinstance(top.value, dict):
            return
        if len(self._open) == 1:
            self.entries.append((top.key_line, key, value))
        if top.merging:
            bases = value if isinstance(value, list) else [value]
            if not all(isinstance(base, dict) for base in bases):
                raise _unreadable_error(
                    event, "map merge requires map or sequence of maps as the value"
                )
            top.merged += bases
            return
        if key in top.value:
            self.repeats.append(Repeat(key, top.key_line, top.key_lines[key], line))
        top.value[key] = value
        top.key_lines[key] = top.key_line


def _format_error(error: Exception) -> str:
    """Return the parser's error message as a single line."""
    mark = getattr(error, "problem_mark", None)
    if mark is None:
        return " ".join(str(error).split())
    problem = getattr(error, "problem", None) or "cannot be read"
    return f"line {mark.line + 1}: {problem}"


def _format_file_error(error: Exception, text: str) -> str:
    if not isinstance(error, yaml.MarkedYAMLError) or error.problem_mark is None:
        return _format_error(error)
    # A line without a colon is noticed only in the next one.
    lacks_colon = error.context == "while scanning a simple key" and error.context_mark
    mark = lacks_colon or error.problem_mark
    lines = text.split("\n")
    line = min(mark.line + 1, len(lines))  # libyaml puts the end of a file on a line of its own
    character = lines[line - 1][mark.column : mark.column + 1]
    if character == "\t":
        return f"line {line}: a tab; use spaces instead"
    said = f"line {line}: {error.problem}"
    for number in (line, max(line - 1, 1)):  # the parser may stumble a line later
        if "\xa0" in lines[number - 1]:
            return f"{said}; line {number} has a no-break space: use a plain one"
    return f"{said}: {character!r}" if "cannot start any token" in said else said


def _unreadable_error(event: yaml.Event, why: str) -> UnreadableError:
    return UnreadableError(f"yaml: line {_line_number(event)}: {why}")


def _line_number(event: yaml.Event) -> int:
    return event.start_mark.line + 1 if event.start_mark else 0


def _scalar_as_written(event: yaml.ScalarEvent) -> Any:
    text: str = event.value
    if event.tag is None and event.implicit[0]:
        value = parse_plain_scalar(text)
        return value if value is None or original_text(value) == text else text
    if event.tag == "tag:yaml.org,2002:null":
        return None
    return text.encode("utf-16", "surrogatepass").decode("utf-16")  # joins `\ud83d\ude80`


def _parse_scalar(event: yaml.ScalarEvent) -> Any:
    text: str = event.value
    if event.tag is None and event.implicit[0]:
        return parse_plain_scalar(text)
    if event.tag in (None, "!", "tag:yaml.org,2002:str"):
        return text
    return _parse_tagged_scalar(event, text)


def _parse_tagged_scalar(event: yaml.ScalarEvent, text: str) -> Any:
    """Return the value of a scalar with a tag such as `!!int`; the text must be of that type."""
    value = parse_plain_scalar(text)
    wanted = {"int": int, "float": (int, float), "bool": bool, "null": type(None)}
    name = str(event.tag).removeprefix("tag:yaml.org,2002:")
    if name == "binary":
        return text
    if name not in wanted or not isinstance(value, wanted[name]):  # type: ignore[arg-type]
        raise _unreadable_error(event, f"cannot decode {event.tag} `{text}`")
    return value


def parse_plain_scalar(text: str) -> Any:
    """Return the value of an unquoted scalar: None, a boolean, a number, or the text itself."""
    if text in _NULL:
        return None
    if text in _TRUE or text in _FALSE:
        return text in _TRUE
    if _INT.fullmatch(text):
        return _parse_integer(text)
    if _OTHER_BASE.fullmatch(text):
        return _parse_non_decimal(text)
    if _FLOAT.fullmatch(text):
        return _parse_float(text)
    return text


def _parse_integer(text: str) -> Any:
    if len(text) < _LONGEST_INT:
        value = int(text.replace("_", ""))
        if -(2**63) <= value < 2**64:
            return value
    return _parse_float(text)


def _parse_float(text: str) -> Any:
    value = float(text.replace("_", ""))
    return text if value in (float("inf"), float("-inf")) else value


def _parse_non_decimal(text: str) -> Any:
    digits = text.lstrip("+-")
    if digits[1] not in "xob":
        digits = f"0o{digits[1:]}"
    value = int(digits, 0)
    if value >= 2**63:
        return text
    return -value if text.startswith("-") else value


# Public names of releases up to 0.3.0.
spell = original_text
guess = parse_plain_scalar
