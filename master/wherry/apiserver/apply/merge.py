"""Server-side apply: merges a configuration into an object, and prunes what its manager gave up.

Other patches are in `bodies/patch.py` and `bodies/strategic.py`.

A field that the applier owned and does not name any more is removed, unless another manager owns
it. Null is a value: it replaces a scalar, and adds nothing to a map or a list that has owners
inside.

Source: structured-merge-diff `typed/merge.go`, `merge/update.go`.
"""

from collections import deque
from typing import Any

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
from wherry.apiserver.apply.types import Type
from wherry.apiserver.apply.walk import fields_of, index_list, is_granular, step_of


def merge(live: Any, config: Any, typ: Type) -> Any:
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
        below = typ.child(name)
        out[name] = value if below is None else merge(live.get(name), value, below)
    return out


def _merge_lists(live: list[Any], config: list[Any], typ: Type) -> list[Any]:
    """Merge an applied associative list or set, `config`, into the list `live`.

    The elements of `config` come in its order; elements that only `live` has keep their place. An
    element of both lists is placed when the walk along `live` meets it, if it is the next shared
    element of `config`; else it is deferred. So `a b c` and `c d a` give `b c d a`: a is deferred,
    b stays, c is next.
    """
    had, wanted = index_list(live, typ), index_list(config, typ)
    shared = deque(step for step in wanted if step in had)
    coming = iter(wanted.items())
    out: list[Any] = []

    def take_until(stop: str | None) -> None:
        for step, item in coming:
            first = item[0] if isinstance(item, tuple) else item  # of an admission policy's patch
            out.append(merge(had.get(step), first, typ.element or typ))
            if step == stop:
                return

    for item in live:
        step = step_of(item, typ)
        if step not in wanted:
            out.append(item)
        elif shared and step == shared[0]:
            take_until(shared.popleft())
    take_until(None)
    return out


def prune(merged: dict[str, Any], last: FieldSet, owned: FieldSet, typ: Type) -> dict[str, Any]:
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

    def held(obj: dict[str, Any]) -> FieldSet:
        return _with_structs(fields_of(obj, typ), typ)

    def without(fields: FieldSet) -> dict[str, Any]:
        # The metadata has the name in it, which nobody owns.
        left: dict[str, Any] = remove(merged, difference(fields, {"f:metadata": LEAF}), typ)
        return left

    everything, last = held(merged), _with_structs(last, typ)
    kept = union(held(without(last)), _with_structs(owned, typ))
    gone = difference(everything, held(without(difference(everything, kept))))
    return without(intersection(gone, last))


def _with_structs(fields: Node, typ: Type) -> Node:
    """Return a field set in which each struct field with an owned descendant is owned too."""
    out: Node = {}
    for step, node in fields.items():
        named = step.startswith("f:")
        below = typ.child(step[2:]) if named else typ.element
        inner = _with_structs(node, below) if node and below is not None else node
        out[step] = {SELF: LEAF, **inner} if inner and named and typ.declares(step[2:]) else inner
    return out


def remove(value: Any, fields: Node, typ: Type | None) -> Any:
    """Return a value without the fields in a field set; an emptied list or map stays."""
    if typ is None or not is_granular(value, typ):
        return value
    if isinstance(value, dict):
        return {
            name: item if node is None else remove(item, node, typ.child(name))
            for name, item in value.items()
            if (node := fields.get(f"f:{name}")) is None or not is_member(node)
        }
    return [
        item if node is None else remove(item, node, typ.element)
        for item in value
        if (node := fields.get(step_of(item, typ) or "")) is None or not is_member(node)
    ]
