"""Unrolls CEL loops, so that one iteration of the engine handles many elements. Pure.

The engine ends an evaluation after 10,000 iterations, and that cannot be configured. Kubernetes
limits only the cost, which is enough for about 200,000. An expression that has met the engine's
limit therefore runs again with its innermost loops unrolled:

    a.all(x, p(x))      lists.range(size(a) / 32).all(i, p(a[32 * i]) && ... && p(a[32 * i + 31]))

Each macro joins what its elements contribute by one associative operator. What an element
contributes is the value of the loop's step for the initial accumulator: `true && p(x)`, or
`p(x) ? 0 + 1 : 0`. The loop has already paid for its elements (`rewrite.py`).
"""

from typing import Final

from wherry.kinds.cel import cost, tree
from wherry.kinds.cel.rewrite import copy, replace
from wherry.wire.cel.syntax_pb2 import Expr

_WIDTH: Final = 32
_OPERATORS: Final = {"_&&_": "&&", "_||_": "||", "_+_": "+"}


def unrolled(root: Expr) -> Expr:
    """Return a copy of a CEL tree with its innermost loops unrolled; the value is the same."""
    root = copy(root)
    innermost = [
        node
        for node in tree.walk(root)
        if _iterates(node) and not any(map(_iterates, tree.walk(node.loop.loop_step)))
    ]
    for node in innermost:
        if not node.loop.iter_var2 and (operator := _operator(node.loop.loop_step)):
            _unroll(node, operator)
    return root


def _iterates(node: Expr) -> bool:
    """Tell whether a node is a real loop; `cel.bind` is represented as a loop over no elements."""
    return node.HasField("loop") and tree.literal_size(node.loop.iter_range) != 0


def _operator(step: Expr) -> str:
    if step.call.function == "_?_:_":
        step = step.call.args[1]
    joins = step.call.function in _OPERATORS and tree.is_accumulator(step.call.args[0])
    return _OPERATORS[step.call.function] if joins else ""


def _unroll(node: Expr, operator: str) -> None:
    outer = copy(node)
    loop = outer.loop
    over, first, step = copy(loop.iter_range), copy(loop.accu_init), copy(loop.loop_step)
    accumulator = Expr()
    accumulator.ident.name = loop.accu_var
    inner = step.call.args[1] if step.call.function == "_?_:_" else step
    inner.call.args[0].CopyFrom(first)
    if inner is not step:
        step.call.args[2].CopyFrom(first)
    terms = [
        f"(__i * {_WIDTH} + {n} < size(__all) ? cel.bind(__x, __all[__i * {_WIDTH} + {n}], S) : F)"
        for n in range(_WIDTH)
    ]
    while len(terms) > 1:  # a balanced tree, because the depth is limited too
        terms = [f"({a} {operator} {b})" for a, b in zip(terms[::2], terms[1::2], strict=True)]
    replace(loop.loop_step, f"A {operator} {terms[0]}", A=accumulator, S=step, F=first)
    for each in tree.walk(loop.loop_step):
        if each.loop.accu_var == "__x":
            each.loop.accu_var = loop.iter_var
            each.loop.loop_step.ident.name = loop.iter_var
    loop.iter_var = "__i"
    indices = f"lists.range((size(__all) + {_WIDTH - 1}) / {_WIDTH})"
    if first.HasField("create_list"):  # each iteration copies the result so far
        indices = f"__charge('{cost.LOOP}', [size(__all), size(__all) / 1000]) ? {indices} : null"
    replace(loop.iter_range, indices)
    elements = "cel.bind(__r, A, type(__r) == type([]) ? __r : __r.map(k, k))"
    replace(node, f"cel.bind(__all, {elements}, L)", A=over, L=outer)
