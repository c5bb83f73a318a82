"""What is known about kinds: `kind_table.yaml`, and the rows that a cluster's owner adds. Pure."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import cache
from importlib.resources import files
from typing import Final, Literal

import msgspec
import yaml

from wherry.api.errors import StatusError
from wherry.api.kinds import CONFIG_MAP, Kind
from wherry.explain.foreign.conventions import Meaning
from wherry.explain.foreign.statements import Statement
from wherry.explain.reader import CachedReader

NAMESPACE: Final = "kube-public"
NAME: Final = "kubectl-why"
_Key = Literal["operator", "fine", "idle", "hint", "working", "waiting", "failing", "broken"]


@dataclass(frozen=True, slots=True)
class _Entry:
    """`NAME=VALUE:TEXT` with its meaning. TEXT is searched in reason and message."""

    name: str
    value: str
    text: str
    meaning: Meaning

    def matches(self, statement: Statement) -> bool:
        return (
            fnmatchcase(statement.full_name, self.name)
            and fnmatchcase(statement.value, self.value)
            and (self.text in statement.reason or self.text in statement.message)
        )


@dataclass(frozen=True, slots=True)
class KindRow:
    """What a kind's statements mean, and patterns for the name of its operator's workload."""

    entries: tuple[_Entry, ...] = ()
    operators: tuple[str, ...] = ()

    def meaning_of(self, statement: Statement) -> Meaning | None:
        """Return the meaning of the first entry that matches."""
        return next((each.meaning for each in self.entries if each.matches(statement)), None)


def row_for(kind: Kind, reader: CachedReader) -> KindRow:
    """Merge the rows for a kind and its group; the owner's come before the built-in ones."""

    def merge() -> KindRow:
        tables = reader.memoize("owner's rows", lambda: _owner_rows(reader)), _built_in_rows()
        keys = f"{kind.kind}.{kind.group}", kind.group
        rows = [table[key] for table in tables for key in keys if key in table]
        operators = next((row.operators for row in rows if row.operators), ())
        return KindRow(tuple(each for row in rows for each in row.entries), operators)

    return reader.memoize(("row", kind), merge)


@cache
def _built_in_rows() -> Mapping[str, KindRow]:
    text = files("wherry.explain.foreign").joinpath("kind_table.yaml").read_text()
    return {key: _parse_row(row) for key, row in yaml.safe_load(text).items()}


def _owner_rows(reader: CachedReader) -> Mapping[str, KindRow]:
    rows = {}
    with suppress(StatusError):
        data = (reader.get_json(CONFIG_MAP, NAME, NAMESPACE) or {}).get("data", {})
        for key, text in data.items():
            try:
                rows[key] = _parse_row(yaml.safe_load(text))
            except (yaml.YAMLError, msgspec.ValidationError, ValueError, RecursionError) as error:
                reader.odd[f"the row {key} of configmap/{NAME} in {NAMESPACE} ({error})"] = None
    return rows


def _parse_row(document: object) -> KindRow:
    row = msgspec.convert(document, dict[_Key, list[str]])
    entries = []
    for key, patterns in row.items():
        if key == "operator":
            continue
        for pattern in patterns:
            name, equals, rest = pattern.partition("=")
            if not (name and equals):
                raise ValueError(f"expected NAME=VALUE or NAME=VALUE:TEXT, got {pattern!r}")
            value, _, text = rest.partition(":")
            entries.append(_Entry(name, value, text, key))
    return KindRow(tuple(entries), tuple(row.get("operator", ())))
