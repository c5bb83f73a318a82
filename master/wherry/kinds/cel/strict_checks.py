"""Refuses CEL expressions that Kubernetes refuses but the cel-cpp engine accepts. Pure.

Earlier releases stored such expressions, and they still run: only newly written ones are checked.
The engine infers some types less exactly than cel-go, and calls them `dyn`. So `dyn` counts as a
type mismatch only where cel-go would certainly infer `dyn` too, as in `[object.name, 'a']`.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from wherry.kinds.cel import go_compatibility, tree
from wherry.kinds.cel.checker import CheckedExpression
from wherry.kinds.cel.cost import CostBudget
from wherry.kinds.cel.errors import CompileError, ExpressionError
from wherry.kinds.cel.library.conversion import SPELLINGS, normalize_for_engine
from wherry.kinds.cel.program import Activation, Program
from wherry.kinds.cel.types import CelType
from wherry.wire.cel.syntax_pb2 import Expr

_CONVERSIONS: Final = (*SPELLINGS, "string", "bytes", "dyn")
_WRONG_TYPE: Final = {
    "b": "only integers and bools can be formatted as binary",
    "d": "decimal clause can only be used on integers",
    "e": "scientific clause can only be used on doubles",
    "f": "fixed-point clause can only be used on doubles",
    "o": "octal clause can only be used on integers",
    **dict.fromkeys("xX", "only integers, byte buffers, and strings can be formatted as hex"),
}


def check_like_kubernetes(checked: CheckedExpression) -> None:
    """Raise `CompileError` for CEL that cel-cpp accepts but Kubernetes refuses.

    That is a list or map literal of mixed types, `reverse()` of a string, `format` with wrong
    clauses or arguments, or a constant that cannot be converted, as in `int('a')`.
    """
    for node, message in _find_literal_errors(checked, checked.root, in_format=False):
        raise checked.compile_error(node, message)
    for node in tree.walk(checked.root):
        if node.HasField("call") and _is_constant(node):
            _check_conversion(checked, node)


def _is_constant(node: Expr) -> bool:
    if node.call.function in _CONVERSIONS:
        return _is_constant(node.call.args[0])
    return node.HasField("constant")


def _check_conversion(checked: CheckedExpression, node: Expr) -> None:
    function = node.call.function
    [argument] = node.call.args
    is_text = argument.constant.HasField("string_value")
    try:
        if is_text and function in SPELLINGS:
            normalize_for_engine(function, argument.constant.string_value)
        Program(replace(checked, root=node)).evaluate(Activation({}), CostBudget())
    except (ValueError, ExpressionError) as error:
        if is_text and function in ("duration", "timestamp"):
            raise checked.compile_error(argument, f"invalid {function} argument") from error
        raise CompileError(f"program instantiation failed: {error}") from error


def _find_literal_errors(
    checked: CheckedExpression, node: Expr, *, in_format: bool
) -> Iterator[tuple[Expr, str]]:
    in_format = in_format or node.call.function == "format"
    for child in tree.children(node):
        yield from _find_literal_errors(checked, child, in_format=in_format)
    if node.call.function == "reverse" and checked.type_of(node.call.target).name == "string":
        yield node, "found no matching overload for 'reverse' applied to 'string.()'"
    if node.call.function == "format":
        yield from _format_call_errors(checked, node)
    if not in_format:
        entries = [each for each in node.create_struct.entries if each.HasField("map_key")]
        yield from _mixed_type_errors(checked, node.create_list.elements)
        yield from _mixed_type_errors(checked, [each.map_key for each in entries])
        yield from _mixed_type_errors(checked, [each.value for each in entries])


def _format_call_errors(checked: CheckedExpression, node: Expr) -> Iterator[tuple[Expr, str]]:
    template, arguments = tree.children(node)
    if template.HasField("constant") and arguments.HasField("create_list"):
        clauses = go_compatibility.format_clauses(template.constant.string_value)
        for clause, argument in zip(clauses, arguments.create_list.elements, strict=False):
            name = checked.type_of(argument).name
            if clause not in ("s", *go_compatibility.CLAUSE_TYPES):
                why = f'unrecognized formatting clause "{clause}"'
                yield node, f"could not parse formatting clause: {why}"
            elif clause != "s" and name not in ("dyn", *go_compatibility.CLAUSE_TYPES[clause]):
                yield argument, f"error during formatting: {_WRONG_TYPE[clause]}, was given {name}"
        wanted = len(clauses)
        given = len(arguments.create_list.elements)
        if given < wanted:
            yield node, f"index {given} out of range"
        elif given > wanted:
            counts = f"(expected {wanted}, got {given})"
            yield node, f"too many arguments supplied to string.format {counts}"


def _mixed_type_errors(
    checked: CheckedExpression, nodes: Sequence[Expr]
) -> Iterator[tuple[Expr, str]]:
    for node in nodes[1:]:
        first = _element_type(checked, nodes[0])
        other = _element_type(checked, node)
        if _types_differ(first, other) or any(
            one.HasField("constant") and _is_untyped(checked, two)
            for one, two in ((nodes[0], node), (node, nodes[0]))
        ):
            message = f"expected type '{first}' but found '{other}'"
            yield node, message.replace("null_type", "null")


def _element_type(checked: CheckedExpression, node: Expr) -> CelType:
    """Return the type of an element of a CEL literal; for an optional, the type inside it."""
    typ = checked.type_of(node)
    return typ.params[0] if typ.name == "optional_type" else typ


def _types_differ(one: CelType, other: CelType) -> bool:
    names = (one.name, other.name)
    # In `variables`, Kubernetes gives objects and opaque values the type `dyn`.
    if "dyn" in names or all(name == "object" or name[0].isupper() for name in names):
        return False
    return one.name != other.name or any(map(_types_differ, one.params, other.params))


def _is_untyped(checked: CheckedExpression, node: Expr) -> bool:
    """Tell whether a node is `dyn(...)`, or a field of `object`, `oldObject` or `params`."""
    if checked.type_of(node).name != "dyn":
        return False
    while node.HasField("select") or node.call.function == "_[_]":
        node = tree.children(node)[0]
    return node.call.function == "dyn" or node.ident.name in ("object", "oldObject", "params")
