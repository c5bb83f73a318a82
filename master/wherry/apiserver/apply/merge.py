"""Server-side apply: merges a configuration into an object, and prunes what its manager gave up.

Other patches are in `bodies/patch.py` and `bodies/strategic_merge.py`.

A field that the applier owned and does not name any more is removed, unless another manager owns
it. Null is a value: it replaces a scalar, and adds nothing to a map or a list that has owners
inside.

Source: structured-merge-diff `typed/merge.go`, `merge/update.go`.
"""

from collections import deque
from typing import Any

from wherry.apiserver.apply.field_diff import (
    element_path_key,
    field_set_of,
    index_list,
    is_granular,
)
from wherry.apiserver.apply.fieldset import (
    LEAF,
    SELF,
    FieldSet,
    Node,
    difference,
    intersection,
    is_member,
    union,
)
from wherry.apiserver.apply.merge_strategies import MergeType


def merge(live: Any, config: Any, typ: MergeType) -> Any:
    """Return the value `live` with the applied configuration `config` merged into it."""
    if not live or not is_granular(live, typ):
        return config
    if config is None:
        return live
    if type(config) is not type(live):
        return config
    if isinstance(live, list):
        return _merge_lists(live, config, typ)
    out = dict(live)
    for name, value in config.items():
        below = typ.child_type(name)
        out[name] = value if below is None else merge(live.get(name), value, below)
    return out


def _merge_lists(live: list[Any], config: list[Any], typ: MergeType) -> list[Any]:
    """Merge an applied associative list or set, `config`, into the list `live`.

    The elements of `config` come in its order; elements that only `live` has keep their place. An
    element of both lists is placed when the walk along `live` meets it, if it is the next shared
    element of `config`; else it is deferred. So `a b c` and `c d a` give `b c d a`: a is deferred,
    b stays, c is next.
    """
    had = index_list(live, typ)
    wanted = index_list(config, typ)
    shared = deque(step for step in wanted if step in had)
    coming = iter(wanted.items())
    out: list[Any] = []

    def merge_items_until(stop: str | None) -> None:
        for step, item in coming:
            first = item[0] if isinstance(item, tuple) else item  # of an admission policy's patch
            out.append(merge(had.get(step), first, typ.element or typ))
            if step == stop:
                return

    for item in live:
        step = element_path_key(item, typ)
        if step not in wanted:
            out.append(item)
        elif shared and step == shared[0]:
            merge_items_until(shared.popleft())
    merge_items_until(None)
    return out


def prune(
    merged: dict[str, Any], last: FieldSet, owned: FieldSet, typ: MergeType
) -> dict[str, Any]:
    """Return `merged` without the fields that the applier gave up and no other manager owns.

    A manager that owns anything inside a struct field keeps the whole field alive. So a probe whose
    port was given up is removed as a whole, with its unowned defaults; it stays if another manager
    owns its `periodSeconds`. List elements and map keys are kept only by a manager that owns the
    element or key itself.

    Args:
        merged: The object with the new configuration merged in.
        last: The fields that the applier owned before.
        owned: The fields that any manager owns now, the applier included.
        typ: The type of the object.
    """
    if not difference(last, owned):
        return merged
    pruning = Pruning(merged, typ)
    return pruning.without_missing(pruning.put_back(pruning.without(last), owned), last)


def restore_nulls(pruned: Any, config: Any, typ: MergeType | None) -> Any:
    """Put the nulls of `config` back into a pruned object.

    A null takes the place of a map or list that pruning has emptied or removed.
    """
    if typ is None or not is_granular(pruned, typ):
        return pruned
    if config is None:
        return pruned or None
    if type(config) is not type(pruned):
        return pruned
    if isinstance(pruned, dict):
        restored = dict(pruned)
        for name, value in config.items():
            below = restore_nulls(pruned.get(name, {}), value, typ.child_type(name))
            if name in pruned or below:
                restored[name] = below
            elif value is None:
                restored[name] = None
        return restored
    applied = index_list(config, typ)
    return [
        restore_nulls(item, applied.get(element_path_key(item, typ) or "", {}), typ.element)
        for item in pruned
    ]


class Pruning:
    """The three steps of `prune`, on the merged object in one API version."""

    def __init__(self, merged: dict[str, Any], typ: MergeType) -> None:
        self._merged = merged
        self._type = typ
        self._everything = self._fields_of(merged)

    def without(self, last: FieldSet) -> dict[str, Any]:
        """Return the merged object without all that the applier owned."""
        return self._remove(_with_parent_structs(last, self._type))

    def put_back(self, rest: dict[str, Any], owned: FieldSet) -> dict[str, Any]:
        """Return the part of the merged object that is in `rest` or is `owned`."""
        kept = union(self._fields_of(rest), _with_parent_structs(owned, self._type))
        return self._remove(difference(self._everything, kept))

    def without_missing(self, rest: dict[str, Any], last: FieldSet) -> dict[str, Any]:
        """Return the merged object without those fields of `last` that `rest` lacks."""
        missing = difference(self._everything, self._fields_of(rest))
        return self._remove(intersection(missing, _with_parent_structs(last, self._type)))

    def _fields_of(self, obj: dict[str, Any]) -> FieldSet:
        return _with_parent_structs(field_set_of(obj, self._type), self._type)

    def _remove(self, fields: FieldSet) -> dict[str, Any]:
        # The metadata has the name in it, which nobody owns.
        removed = difference(fields, {"f:metadata": LEAF})
        left: dict[str, Any] = remove_fields(self._merged, removed, self._type)
        return left


def _with_parent_structs(fields: Node, typ: MergeType) -> Node:
    """Return a field set in which each struct field with an owned descendant is owned too."""
    out: Node = {}
    for step, node in fields.items():
        named = step.startswith("f:")
        below = typ.child_type(step[2:]) if named else typ.element
        inner = _with_parent_structs(node, below) if node and below is not None else node
        out[step] = (
            {SELF: LEAF, **inner} if inner and named and typ.declares_field(step[2:]) else inner
        )
    return out


def remove_fields(value: Any, fields: Node, typ: MergeType | None) -> Any:
    """Return a value without the fields in a field set; an emptied list or map stays."""
    if typ is None or not is_granular(value, typ):
        return value
    if isinstance(value, dict):
        return {
            name: item if node is None else remove_fields(item, node, typ.child_type(name))
            for name, item in value.items()
            if (node := fields.get(f"f:{name}")) is None or not is_member(node)
        }
    return [
        item if node is None else remove_fields(item, node, typ.element)
        for item in value
        if (node := fields.get(element_path_key(item, typ) or "")) is None or not is_member(node)
    ]
