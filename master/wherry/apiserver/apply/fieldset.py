"""Sets of field paths in the FieldsV1 format, as nested dicts; no function mutates them.

A node is a member of the set if it is empty or has the child ".":

    {"f:a": {}, "f:b": {".": {}, "f:c": {}}}      a, b, b.c         {"f:b": {"f:c": {}}}   b.c

The root is no path, so it is never a member: `{}` is the empty set. Kinds of steps: `f:name` a
field, `k:{...}` the element of a list with these keys, `v:...` this value in a set, `i:n` an index.
"""

from collections.abc import Iterator
from typing import Any

import orjson

Node = dict[str, Any]
FieldSet = dict[str, Any]

SELF = "."
LEAF: Node = {}
"""The node of a path without children; shared, so it must never be filled."""
_KINDS = ("f:", "k:", "v:", "i:")


def is_member(node: Node) -> bool:
    """Tell whether a FieldsV1 node's own path is in the set: it is empty, or has a "."."""
    return not node or SELF in node


def union(one: FieldSet, other: FieldSet) -> FieldSet:
    """Return the union of two FieldsV1 sets."""
    if not one or one is other:
        return other
    if not other:
        return one
    out = dict(one)
    for step, node in other.items():
        mine = out.get(step)
        out[step] = node if mine is None or mine is node else _union_nodes(mine, node)
    return out


def _union_nodes(one: Node, other: Node) -> Node:
    if one == other:
        return one
    out = union(one, other)
    if SELF not in out and (not one or not other):
        out = {SELF: LEAF, **out}
    return out


def difference(one: FieldSet, other: FieldSet) -> FieldSet:
    """Return the paths of `one` that are not in `other`; the result may be `one` itself."""
    out: FieldSet | None = None
    for step, theirs in other.items():
        mine = one.get(step)
        if mine is None:
            continue
        left = _subtract_node(mine, theirs)
        if left is mine:
            continue
        if out is None:
            out = dict(one)
        if left is None:
            del out[step]
        else:
            out[step] = left
    return one if out is None else out


def _subtract_node(mine: Node, theirs: Node) -> Node | None:
    """Return the FieldsV1 node `mine` without the paths in `theirs`; None if none is left."""
    member = is_member(mine) and not is_member(theirs)
    if not mine:
        return mine if member else None
    below = difference(mine, theirs) if theirs else mine
    if is_member(mine) == member and below is mine:
        return mine
    children = {step: node for step, node in below.items() if step != SELF}
    if not children:
        return LEAF if member else None
    return {SELF: LEAF, **children} if member else children


def without_subtrees(fields: FieldSet, roots: FieldSet) -> FieldSet:
    """Return `fields` without each leaf path of `roots` and all paths below that leaf."""
    out = dict(fields)
    for step, below in roots.items():
        if out.get(step) == LEAF and below:
            continue
        left = without_subtrees(out.pop(step, LEAF), below)
        if left and below:
            out[step] = LEAF if left.keys() == {SELF} else left
    return out


def intersection(one: FieldSet, other: FieldSet) -> FieldSet:
    """Return the intersection of two FieldsV1 sets."""
    out: FieldSet = {}
    small, large = (one, other) if len(one) <= len(other) else (other, one)
    for step, node in small.items():
        against = large.get(step)
        if against is None or step == SELF:
            continue
        common = _intersect_nodes(node, against)
        if common is not None:
            out[step] = common
    return out


def _intersect_nodes(one: Node, other: Node) -> Node | None:
    member = is_member(one) and is_member(other)
    children = intersection(one, other)
    if not children:
        return LEAF if member else None
    return {SELF: LEAF, **children} if member else children


def iter_paths(fields: FieldSet) -> Iterator[tuple[str, ...]]:
    """Yield every path of a FieldsV1 set as a tuple of keys such as `f:spec`, sorted."""
    for step in sorted(fields):
        node = fields[step]
        if step == SELF:
            continue
        if is_member(node):
            yield (step,)
        for below in iter_paths(node):
            yield (step, *below)


def format_path(path: tuple[str, ...]) -> str:
    r"""Write a path as Kubernetes' conflicts do: `.spec.containers[name="a"].image`."""
    return "".join(map(_format_step, path))


def _format_step(step: str) -> str:
    kind = step[:2]
    rest = step[2:]
    if kind == "f:":
        return f".{rest}"
    if kind == "k:":
        keys = orjson.loads(rest)
        return f"[{','.join(f'{key}={_format_json(keys[key])}' for key in sorted(keys))}]"
    return f"[={rest}]" if kind == "v:" else f"[{rest}]"


def _format_json(value: Any) -> str:
    return orjson.dumps(value).decode()


def is_valid(fields: Any) -> bool:
    """Tell whether a value that a client sent is a well-formed `fieldsV1`."""
    return isinstance(fields, dict) and all(
        isinstance(node, dict)
        and (not node if step == SELF else _is_valid_path_key(step) and is_valid(node))
        for step, node in fields.items()
    )


def _is_valid_path_key(step: str) -> bool:
    kind = step[:2]
    rest = step[2:]
    if kind not in _KINDS:
        return False
    if kind == "f:":
        return True
    if kind == "i:":
        return rest.isascii() and rest.isdigit()
    try:
        value = orjson.loads(rest)
    except orjson.JSONDecodeError:
        return False
    return isinstance(value, dict) if kind == "k:" else True
