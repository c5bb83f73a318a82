"""Walks the syntax tree of a CEL expression. Pure."""

from collections.abc import Iterator

from wherry.wire.cel.syntax_pb2 import Expr


def children(node: Expr) -> list[Expr]:
    """Return the operands of a node; the first one of a method is its receiver."""
    match node.WhichOneof("kind"):
        case "select":
            return [node.select.operand]
        case "call":
            call = node.call
            return [call.target, *call.args] if call.HasField("target") else list(call.args)
        case "create_list":
            return list(node.create_list.elements)
        case "create_struct":
            entries = node.create_struct.entries
            keys = [entry.map_key for entry in entries if entry.HasField("map_key")]
            return keys + [entry.value for entry in entries]
        case "loop":
            loop = node.loop
            return [
                loop.iter_range,
                loop.accu_init,
                loop.loop_condition,
                loop.loop_step,
                loop.result,
            ]
        case _:
            return []


def walk(node: Expr) -> Iterator[Expr]:
    """Yield all nodes, each after its operands. The caller may replace the node that it got."""
    for child in children(node):
        yield from walk(child)
    yield node


def literal_size(node: Expr) -> int | None:
    """Return the length of a string or list that is written out; 0 for other constants."""
    if node.HasField("constant"):
        return len(node.constant.string_value)
    return len(node.create_list.elements) if node.HasField("create_list") else None


def is_accumulator(node: Expr) -> bool:
    """Tell whether this is the variable in which a macro collects its result."""
    return node.ident.name in ("@result", "__result__")
