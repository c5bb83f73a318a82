"""Compiles the modules of a sample, as they are imported, with a switch at each mutant.

`if age < limit:` becomes `if switch.force(7, age < limit, True):`. While mutant 7 is off, the
call returns the real value, and notes whether the mutant would have returned another one. So one
process serves all mutants, and one run of the tests shows which of them can notice which mutant.
"""

import ast
import operator
import sys
from collections import defaultdict
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any, Final

from mutatelib.mutants import Change, Mutant, Span, span_of

_GLOBAL: Final = "__mutation_switch__"
_REAL: Final = {"Lt": operator.lt, "LtE": operator.le, "Gt": operator.gt, "GtE": operator.ge}
_MOVED: Final = {"Lt": operator.le, "LtE": operator.lt, "Gt": operator.ge, "GtE": operator.gt}

_Changes = dict[Span, list[tuple[int, Change]]]


class Switch:
    """What the compiled modules call. A mutant's number is its index in the sample.

    Attributes:
        active: The mutant that is switched on.
        differed: The mutants that have, or would have, changed the value of their condition.
    """

    def __init__(self, active: int | None) -> None:
        self.active = active
        self.differed: set[int] = set()

    def force(self, number: int, real: object, mutated: object) -> object:
        if bool(real) == bool(mutated):
            return real
        self.differed.add(number)
        return mutated if number == self.active else real

    def move_boundary(self, number: int, operators: Sequence[str], *operands: Any) -> object:
        pairs = list(zip(operators, operands, operands[1:], strict=False))
        real = all(_REAL[name](left, right) for name, left, right in pairs)
        mutated = all(_MOVED[name](left, right) for name, left, right in pairs)
        return self.force(number, real, mutated)


def install_switch(root: Path, mutants: Sequence[Mutant], active: int | None) -> Switch:
    """Apply the mutants to the modules that this process imports from now on."""
    switch = Switch(active)
    by_file: dict[Path, _Changes] = defaultdict(lambda: defaultdict(list))
    for number, mutant in enumerate(mutants):
        by_file[(root / mutant.file).resolve()][mutant.span].append((number, mutant.change))
    sys.meta_path.insert(0, _Finder(switch, dict(by_file)))
    return switch


class _Finder:
    def __init__(self, switch: Switch, by_file: dict[Path, _Changes]) -> None:
        self._switch = switch
        self._by_file = by_file

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path, target) if name.startswith("wherry.") else None
        if spec is None or spec.origin is None:
            return None
        if changes := self._by_file.get(Path(spec.origin).resolve()):
            spec.loader = _Loader(name, spec.origin, self._switch, changes)
        return spec


class _Loader(SourceFileLoader):
    """Neither reads nor writes cached bytecode."""

    def __init__(self, name: str, path: str, switch: Switch, changes: _Changes) -> None:
        super().__init__(name, path)
        self._switch = switch
        self._changes = changes

    def get_code(self, fullname: str) -> CodeType:  # noqa: ARG002
        tree = ast.parse(Path(self.path).read_text())
        _Rewriter(self._changes).visit(tree)
        return compile(ast.fix_missing_locations(tree), self.path, "exec")

    def exec_module(self, module: ModuleType) -> None:
        setattr(module, _GLOBAL, self._switch)
        super().exec_module(module)


class _Rewriter(ast.NodeTransformer):
    def __init__(self, changes: _Changes) -> None:
        self._changes = dict(changes)

    def visit(self, node: ast.AST) -> ast.AST:
        if not isinstance(node, ast.expr):
            return self.generic_visit(node)
        changes = self._changes.pop(span_of(node), [])
        self.generic_visit(node)
        result = node
        # The boundary comes first, because it takes the comparison apart.
        for number, change in changes:
            if change is Change.BOUNDARY and isinstance(node, ast.Compare):
                names = ast.Tuple([ast.Constant(type(op).__name__) for op in node.ops], ast.Load())
                result = _call("move_boundary", number, names, node.left, *node.comparators)
        for number, change in changes:
            if change is not Change.BOUNDARY:
                result = _call("force", number, result, ast.Constant(change is Change.TRUE))
        return ast.copy_location(result, node)


def _call(method: str, number: int, *arguments: ast.expr) -> ast.expr:
    function = ast.Attribute(ast.Name(_GLOBAL, ast.Load()), method, ast.Load())
    return ast.Call(function, [ast.Constant(number), *arguments], [])
