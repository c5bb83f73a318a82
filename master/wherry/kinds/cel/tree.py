"""Walks the syntax tree of a CEL expression. Pure."""

from collections.abc import Iterator

from wherry.wire.cel.syntax_pb2 import Expr


def children(node: Expr) -> list[Expr]:
    """Return the child nodes of a CEL syntax node; a method call's receiver comes first."""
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
    """Return all nodes of a CEL tree, children first; the caller may overwrite each node."""
    found = []
    stack = [node]
    while stack:
        found.append(stack.pop())
        stack += children(found[-1])
    return reversed(found)


def walk_unshadowed(node: Expr, name: str) -> Iterator[Expr]:
    """Yield the nodes of a CEL tree in which no loop's variable hides the variable `name`."""
    hides = name in (node.loop.iter_var, node.loop.iter_var2, node.loop.accu_var)
    for child in children(node)[: 2 if hides else None]:
        yield from walk_unshadowed(child, name)
    yield node


def literal_size(node: Expr) -> int | None:
    """Return the length of a CEL string or list literal; 0 for other constants, else None."""
    if node.HasField("constant"):
        return len(node.constant.string_value)
    return len(node.create_list.elements) if node.HasField("create_list") else None


def builds_list(node: Expr) -> bool:
    """Tell whether a loop builds a list, as those of `map` and `filter` do."""
    return node.loop.accu_init.HasField("create_list")


def is_accumulator(node: Expr) -> bool:
    """Tell whether `node` is the variable in which a CEL macro such as `map` builds its result."""
    return node.ident.name in ("@result", "__result__")
