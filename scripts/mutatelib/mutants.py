"""Finds the mutants of a module. A mutant changes one condition in one way.

A condition is the test of an `if`, a `while`, a filter or a guard, an operand of `and` or `or`,
or a comparison. It is made always true or always false, which switches a rule off. `<`, `<=`, `>`
and `>=` also get their boundary moved. No condition is negated: nearly every test that executes
the line notices that, so it says little about the tests.
"""

import ast
import enum
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from pure import is_pure
from source_roots import SOURCE_ROOTS

Span = tuple[int, int, int | None, int | None]
"""First line, first column, last line and last column of an expression."""

_ORDERINGS: Final = (ast.Lt, ast.LtE, ast.Gt, ast.GtE)
_PREDICATES: Final = ("all", "any", "bool", "isinstance")


class Change(enum.Enum):
    TRUE = "is always true"
    FALSE = "is always false"
    BOUNDARY = "has its boundary moved"
    """`<` becomes `<=`, `<=` becomes `<`, and so on."""


@dataclass(frozen=True)
class Mutant:
    """One change of one condition.

    Attributes:
        file: Relative to the checkout.
        name: Function, condition and change. It is unique in the file, and has no line number.
    """

    file: str
    span: Span
    change: Change
    name: str

    @property
    def line(self) -> int:
        return self.span[0]


def pure_files(root: Path) -> list[str]:
    """Return the modules that say `Pure.`, and all modules of the packages that say it."""
    files = [path for top in SOURCE_ROOTS for path in (root / top).rglob("*.py")]
    said = {path for path in files if is_pure(path.read_text())}
    packages = {path.parent for path in said if path.name == "__init__.py"}
    pure = [path for path in files if path in said or not packages.isdisjoint(path.parents)]
    return sorted(path.relative_to(root).as_posix() for path in pure)


def find_mutants(file: str, source: str) -> list[Mutant]:
    mutants = []
    seen: Counter[str] = Counter()
    for scope, node, change in _changes(ast.parse(source), scope=(), forced=()):
        name = f"{'.'.join(scope) or 'module'}: `{ast.unparse(node)}` {change.value}"
        seen[name] += 1
        if seen[name] > 1:
            name += f" ({seen[name]})"
        mutants.append(Mutant(file, span_of(node), change, name))
    return mutants


def span_of(node: ast.expr) -> Span:
    return (node.lineno, node.col_offset, node.end_lineno, node.end_col_offset)


def _changes(
    node: ast.AST, scope: tuple[str, ...], forced: tuple[Change, ...]
) -> Iterator[tuple[tuple[str, ...], ast.expr, Change]]:
    """Yield the changes in and below a node, which its parent uses as a condition if `forced`."""
    if isinstance(node, ast.Assert) or _asks_for_pythons_version(node):
        return
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        scope = (*scope, node.name)
    if isinstance(node, ast.expr) and not isinstance(node, ast.Constant):
        for change in forced:
            yield scope, node, change
        if isinstance(node, ast.Compare) and all(isinstance(op, _ORDERINGS) for op in node.ops):
            yield scope, node, Change.BOUNDARY
    for child in ast.iter_child_nodes(node):
        yield from _changes(child, scope, _forced(node, child, is_condition=bool(forced)))


def _forced(parent: ast.AST, child: ast.AST, *, is_condition: bool) -> tuple[Change, ...]:
    """Return the constants that replace a child. `is_condition` is said of the parent."""
    both = (Change.TRUE, Change.FALSE)
    match parent:
        case ast.If(test=test) | ast.IfExp(test=test) | ast.While(test=test) if child is test:
            return both
        case ast.comprehension(ifs=filters) if child in filters:
            return both
        case ast.match_case(guard=guard) if child is guard:
            return both
        case ast.BoolOp(op=ast.And()):
            return (Change.TRUE,)  # as if the operand were left out
        case ast.BoolOp() if is_condition or _is_boolean(parent):  # not `labels or {}`
            return (Change.FALSE,)
        case ast.UnaryOp(op=ast.Not()):
            return ()  # the same mutants as those of the parent
        case _:
            return both if _is_boolean(child) else ()


def _asks_for_pythons_version(node: ast.AST) -> bool:
    """A run has one Python, so its tests cannot notice what happens with another."""
    return isinstance(node, ast.Compare) and ast.unparse(node.left) == "sys.version_info"


def _is_boolean(node: ast.AST) -> bool:
    match node:
        case ast.Compare() | ast.UnaryOp(op=ast.Not()):
            return True
        case ast.Call(func=ast.Name(id=name)):
            return name in _PREDICATES
        case ast.BoolOp(values=values):
            return any(_is_boolean(value) for value in values)
        case _:
            return False
