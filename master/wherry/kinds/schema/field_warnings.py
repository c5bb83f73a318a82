"""Warns of the fields in an object that are dropped or only stored; Kubernetes does not. Pure.

Each kind gets a tree of the paths that lead to such fields, so a write visits nothing else. A
status is left out, since programs write it and nobody reads their warnings.
"""

from collections.abc import Iterator, Mapping
from functools import lru_cache
from typing import Any

from wherry.api import Object
from wherry.api.kinds import Kind
from wherry.kinds.schema.decisions import ActedOn, Decision
from wherry.kinds.schema.definitions import Definitions

_Tree = dict[str, "str | _Tree"]
"""For a field: its warning, or the tree of its value or items."""
_EVERY_KEY = "*"


class FieldWarnings:
    """Finds the decided fields without effect in objects of built-in kinds."""

    def __init__(self, definitions: Definitions, decisions: Mapping[str, Decision]) -> None:
        self._definitions = definitions
        self._warnings = {
            f"io.k8s.{name}": decision.warning
            for name, decision in decisions.items()
            if not isinstance(decision, ActedOn)
        }
        self._trees: dict[str, _Tree] = {}
        self._tree_of_kind = lru_cache(256)(self._find_tree)

    def for_object(self, kind: Kind, obj: Object) -> list[str]:
        """Return the warnings for a type-checked object."""
        tree = self._tree_of_kind(kind)
        return list(_find(tree, obj, "")) if tree else []

    def _find_tree(self, kind: Kind) -> _Tree:
        name = self._definitions.definition_name(kind)
        return self._tree_of_type(name) if name else {}

    def _tree_of_type(self, name: str) -> _Tree:
        if name not in self._trees:
            self._trees[name] = {}  # a type that contains itself is searched at its top only
            self._trees[name] = {
                field: found
                for field, schema in self._definitions.types[name].get("properties", {}).items()
                if field != "status"
                and (found := self._warnings.get(f"{name}.{field}") or self._tree_of(schema))
            }
        return self._trees[name]

    def _tree_of(self, schema: dict[str, Any]) -> _Tree:
        if isinstance(values := schema.get("additionalProperties"), dict):
            return {_EVERY_KEY: tree} if (tree := self._tree_of(values)) else {}
        reference = schema.get("items", schema).get("$ref")
        return self._tree_of_type(reference) if reference else {}


def _find(tree: _Tree, value: Any, path: str) -> Iterator[str]:
    if isinstance(value, list):
        for index, item in enumerate(value):
            yield from _find(tree, item, f"{path}[{index}]")
    elif value:
        for field in value if _EVERY_KEY in tree else tree:
            if field not in value:
                continue
            below = tree.get(field) or tree[_EVERY_KEY]
            if isinstance(below, str):
                yield f"{path}.{field}: {below}".removeprefix(".")
            else:
                yield from _find(below, value[field], f"{path}.{field}")
