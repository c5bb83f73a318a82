"""Unrolls CEL loops, so that one iteration of the engine handles many elements. Pure.

The engine ends an evaluation after 10,000 iterations, and that cannot be configured. Kubernetes
limits only the cost, which is enough for about 200,000. An expression that has met the engine's
limit therefore runs again with its innermost loops unrolled:

    a.all(x, p(x))      lists.range(size(a) / 32).all(i, p(a[32 * i]) && ... && p(a[32 * i + 31]))

Each macro joins what its elements contribute by one associative operator. What an element
contributes is the value of the loop's step for the initial accumulator: `true && p(x)`, or
`p(x) ? 0 + 1 : 0`. The loop has already paid for its elements (`ast_rewrite.py`).

A loop that builds a list needs memory for the square of its iterations, 1.3 GB for 9,000. So a long
one runs again too. If it is not innermost, it builds its list in slices:

    a.map(x, f(x))      lists.range(size(a) / 128).map(i, a.slice(...).map(x, f(x))).flatten(1)
"""

from typing import Final

from wherry.kinds.cel import cost, tree
from wherry.kinds.cel.ast_rewrite import copy_tree, replace_with_template, waive_copy_cost
from wherry.wire.cel.syntax_pb2 import Expr

_WIDTH: Final = 32
_SLICE: Final = 128
_ELEMENTS: Final = (
    f"cel.bind(__r, A, type(__r) == type([]) ? __r : size(__r) <= {_SLICE} ? __r.map(k, k)"
    " : __charge('format', [size(bytes('%s'.format([__r])))]) ? __call('@keys', [__r]) : null)"
)
"""The elements of the list `A`, or the keys of that map.

Python gets a large map whole, so that is priced by its text. `format` also fails on an optional,
which Python cannot receive.
"""
_OPERATORS: Final = {"_&&_": "&&", "_||_": "||", "_+_": "+"}


def unroll_loops(root: Expr, *, slices: bool) -> Expr:
    """Return a copy of a CEL tree with its innermost loops unrolled; the value is the same.

    With `slices`, the other loops build their lists in slices, and the tree nests more deeply.
    """
    root = copy_tree(root)
    loops = [
        (node, any(map(_is_real_loop, tree.walk(node.loop.loop_step))))
        for node in tree.walk(root)
        if _is_real_loop(node) and not node.loop.iter_var2
    ]
    for node, is_outer in loops:
        if not is_outer and (operator := _accumulating_operator(node.loop.loop_step)):
            _unroll_loop(node, operator)
        elif slices and tree.builds_list(node):
            _split_loop_into_slices(node)
    return root


def _is_real_loop(node: Expr) -> bool:
    """Tell whether a node is a real loop; `cel.bind` is represented as a loop over no elements."""
    return node.HasField("loop") and tree.literal_size(node.loop.iter_range) != 0


def _accumulating_operator(step: Expr) -> str:
    if step.call.function == "_?_:_":
        step = step.call.args[1]
    joins = step.call.function in _OPERATORS and tree.is_accumulator(step.call.args[0])
    return _OPERATORS[step.call.function] if joins else ""


def _split_loop_into_slices(node: Expr) -> None:
    waive_copy_cost(node)
    inner = copy_tree(node)
    over = copy_tree(node.loop.iter_range)
    end = f"(__i + 1) * {_SLICE}"
    part = f"__all.slice(__i * {_SLICE}, {end} < size(__all) ? {end} : size(__all))"
    replace_with_template(inner.loop.iter_range, part)
    whole = f"lists.range((size(__all) + {_SLICE - 1}) / {_SLICE}).map(__i, L).flatten(1)"
    replace_with_template(node, f"cel.bind(__all, {_ELEMENTS}, {whole})", A=over, L=inner)


def _unroll_loop(node: Expr, operator: str) -> None:
    waive_copy_cost(node)
    outer = copy_tree(node)
    loop = outer.loop
    over = copy_tree(loop.iter_range)
    first = copy_tree(loop.accu_init)
    step = copy_tree(loop.loop_step)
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
    added = f"[{terms[0]}]" if tree.builds_list(node) else terms[0]
    replace_with_template(loop.loop_step, f"A {operator} {added}", A=accumulator, S=step, F=first)
    for each in tree.walk(loop.loop_step):
        if each.loop.accu_var == "__x":
            each.loop.accu_var = loop.iter_var
            each.loop.loop_step.ident.name = loop.iter_var
    loop.iter_var = "__i"
    indices = f"lists.range((size(__all) + {_WIDTH - 1}) / {_WIDTH})"
    if tree.builds_list(node):  # each iteration copies the list of the parts so far
        replace_with_template(loop.result, "A.flatten(1)", A=accumulator)
        indices = f"__charge('{cost.LOOP}', [size(__all), size(__all) / 1000]) ? {indices} : null"
    replace_with_template(loop.iter_range, indices)
    replace_with_template(node, f"cel.bind(__all, {_ELEMENTS}, L)", A=over, L=outer)
