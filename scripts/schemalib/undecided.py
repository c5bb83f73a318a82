"""Finds the kinds and fields of the generated tables about which nobody has decided."""

from collections.abc import Collection
from pathlib import Path
from typing import Any

from schemalib.definitions import references

BASELINE = Path(__file__).with_name("baseline.txt")
KINDS = Path(__file__).with_name("kinds.txt")


def read_names(path: Path) -> list[list[str]]:
    """Return the words of each line of the baseline or of the kinds."""
    return [line.split() for line in path.read_text().splitlines() if not line.startswith("#")]


def render_baseline(definitions: dict[str, Any], kinds: Collection[str]) -> str:
    """Return a line for each kind, and one for each type with its fields."""
    types = [
        " ".join([name.removeprefix("io.k8s."), *definition.get("properties", ())])
        for name, definition in definitions.items()
    ]
    return "".join(f"{line}\n" for line in [*sorted(kinds), *types])


def find_undecided(
    definitions: dict[str, Any],
    kinds: Collection[str],
    decided: Collection[str],
    acted_on: Collection[str],
) -> list[str]:
    """Return the names that need a decision.

    The fields of a new type need theirs once its kind is served, or a field that holds it is acted
    on.
    """
    baseline = {name: fields for name, *fields in read_names(BASELINE)}
    found = [kind for kind in kinds if kind not in baseline]
    todo = [name for name, each in definitions.items() if "x-kubernetes-group-version-kind" in each]
    seen = set(todo)
    while todo:
        name = todo.pop()
        short = name.removeprefix("io.k8s.")
        for field, schema in definitions[name].get("properties", {}).items():
            if field in baseline.get(short, ()) or f"{short}.{field}" in acted_on:
                todo += references(schema) - seen
                seen |= references(schema)
            else:
                found.append(f"{short}.{field}")
    return sorted(name for name in found if name not in decided)
