"""Rewrites a type-checked CEL tree so that cel-cpp runs it as Kubernetes would. Pure.

    a.matches(b)        __charge('matches', [size(a), size(b)]) ? a.matches(b) : null
    a.all(x, ...)       (__charge('loop', [size(a), nodes of the body]) ? a : null).all(x, ...)
    quantity(a)         __call('quantity', [a])
    a == b, of sets     __unordered('_==_', [number of a's type, a, b])
    type(ip) == net.IP  __type('', [ip]) == 'net.IP'
    '%s'.format([l])    '%s'.format([__call('@written', [l])])
    Object{x: a}        {'x': a}
    variables.v         the expression of v, evaluated at its first use
    has(a.f), a.?f      see `presence.py`

Each operand is still evaluated once. The functions with `__` are in `program.py`; users cannot call
them, because the checker does not know them.
"""

from collections.abc import Mapping
from functools import lru_cache
from typing import Final

from wherry.kinds.cel import cost, engine, presence, tree, unordered
from wherry.kinds.cel.checker import TESTED_VARIABLES, Checked
from wherry.kinds.cel.library import AS_IN_GO, EMPTY_SUM, FUNCTIONS, IN_CEL, SHARED, TYPE_NAMES
from wherry.kinds.cel.library.function import HANDLE
from wherry.kinds.cel.types import DYN, EMPTY_BY_DEFAULT, Type
from wherry.wire.cel.syntax_pb2 import Expr

_SIZED: Final = ("string", "bytes", "list", "map")
_CHEAP: Final = 100
"""A CEL operation whose worst-case cost is at most this is not priced by size at run time."""
_parsed = lru_cache(maxsize=512)(engine.parse)


def copy(node: Expr) -> Expr:
    """Return a deep copy of a CEL syntax tree."""
    return Expr.FromString(node.SerializeToString())


def replace(node: Expr, template: str, **parts: Expr) -> None:
    """Overwrite `node` with the parsed CEL `template`, whose identifiers `parts` fill in."""
    made = copy(_parsed(template))
    for each in tree.walk(made):
        if each.ident.name in parts:
            each.CopyFrom(parts[each.ident.name])
    made.id = node.id  # the value, and so its type, is the same
    node.CopyFrom(made)


class Rewriter:
    """Rewrites one CEL syntax tree to add cost accounting and Kubernetes' functions.

    `definitions` maps variable names to the expressions that compute them, as in `spec.variables`.
    """

    def __init__(self, definitions: Mapping[str, Checked]) -> None:
        self._definitions = definitions
        self._used: dict[str, Expr] = {}
        self._unions: dict[int, Type] = {}  # by node: `a + b` is a set or map list if `a` is one
        self.types: list[Type] = []
        """The CEL types that calls of `__unordered` refer to by index."""

    def rewrite(self, checked: Checked) -> Expr:
        """Return the tree of `checked`, rewritten so that cel-cpp runs it as Kubernetes would."""
        root = self._tree(checked)
        replace(root, _for_python("A", [checked.result]), A=root)
        if not self._used:
            return root
        block = Expr()
        block.call.function = "cel.@block"
        block.call.args.add().create_list.elements.extend(self._used.values())
        block.call.args.append(root)
        return block

    def _tree(self, checked: Checked) -> Expr:
        bodies = {
            node.id: len(list(tree.walk(node.loop.loop_step)))
            for node in tree.walk(checked.root)
            if node.HasField("loop") and tree.literal_size(node.loop.iter_range) != 0
        }
        root = copy(checked.root)
        outer, self._unions = self._unions, {}  # a definition has node ids of its own
        tested = _tested_variables(root) if self._definitions else {}
        for node in tree.walk(root):
            if node.id in tested:
                self._test_variable(node, tested[node.id])
            elif node.ident.name in self._definitions:
                node.ident.name = self._slot(node.ident.name)
            elif node.ident.name in TYPE_NAMES:
                node.constant.string_value = node.ident.name
            elif node.HasField("call"):
                self._call(node, checked)
            elif node.HasField("select"):
                _select(node, checked)
            elif node.id in bodies:
                _charge_loop(node, bodies[node.id])
            elif node.create_struct.message_name:
                node.create_struct.message_name = ""
                for entry in node.create_struct.entries:
                    entry.map_key.constant.string_value = entry.field_key
        self._unions = outer
        return root

    def _slot(self, name: str) -> str:
        if name not in self._used:
            self._used[name] = self._tree(self._definitions[name])
        return f"@index{list(self._used).index(name)}"

    def _test_variable(self, node: Expr, name: str) -> None:
        """Rewrite `has(variables.x)` or `variables.?x`: x is present unless its expression fails."""
        value = Expr()
        value.ident.name = self._slot(name) if name in self._definitions else name
        text = "optional.of(A).hasValue()" if node.select.test_only else "optional.of(A)"
        replace(node, text, A=value)

    def _call(self, node: Expr, checked: Checked) -> None:
        function, operands = node.call.function, tree.children(node)
        if function == "_+_" and tree.is_accumulator(operands[0]):
            return  # the engine appends in place, and the loop has paid
        types = [checked.type_of(operand) for operand in operands]
        if function == "format":
            _write_containers(operands[1], checked)
        if function in ("_==_", "_!=_", "_+_") and operands[0].id in self._unions:
            types[0] = self._unions[operands[0].id]
        if function == "_+_" and unordered.concerns(function, types[0]):
            self._unions[node.id] = types[0]
        names = [f"__{index}" for index in range(len(operands))]
        text = self._implementation(function, types, ", ".join(names))
        if sizes := _sizes(function, operands, types):
            text = f"__charge('{function}', [{sizes}]) ? ({text}) : null"
        if text != "NATIVE":
            _apply_template(node, text, operands)

    def _implementation(self, function: str, types: list[Type], names: str) -> str:
        """Return the CEL text for a call; `NATIVE` stands for the engine's own function."""
        if types and (template := _template(function, types)):
            return template
        if types and unordered.concerns(function, types[0]):
            self.types.append(types[0])
            arguments = _for_python(f"[{len(self.types) - 1}, {names}]", types)
            return f"__unordered('{function}', {arguments})"
        overloads = [each for each in FUNCTIONS.get(function, ()) if len(each.takes) == len(types)]
        if not overloads:
            return AS_IN_GO.get((function, len(types))) or IN_CEL.get(function, "NATIVE")
        text = f"__call('{function}', {_for_python(f'[{names}]', types)})"
        if function == "sum" and types[0].element.name in EMPTY_SUM:
            text = f"size(__0) == 0 ? {EMPTY_SUM[types[0].element.name]} : {text}"
        if function in SHARED:
            native = AS_IN_GO.get((function, len(types)), "NATIVE")
            return f"type(__0) in [type([]), type({{}})] ? {text} : {native}"
        optional = overloads[0].gives.name == "optional_type"
        return f"optional.ofNonZeroValue({text})" if optional else text


def _tested_variables(root: Expr) -> dict[int, str]:
    """Return `variables.x` by the id of each node `has(variables.x)` and `variables.?x`."""
    found = {}
    for node in tree.walk_unshadowed(root, "variables"):
        if node.select.operand.ident.name == TESTED_VARIABLES:
            found[node.id] = f"variables.{node.select.field}"
        elif node.call.function == "_?._" and node.call.args[0].ident.name == "variables":
            found[node.id] = f"variables.{node.call.args[1].constant.string_value}"
    return found


def _apply_template(node: Expr, text: str, operands: list[Expr]) -> None:
    """Overwrite `node` with the CEL `text`, in which `__0`, `__1`, ... are the `operands`.

    `NATIVE` stands for the node's own operation. Each operand is evaluated once.
    """
    native, parts = copy(node), {}
    places = tree.children(native)
    for index, operand in reversed(list(enumerate(operands))):
        name = f"__{index}"
        if operand.HasField("constant"):
            parts[name] = operand
        else:
            places[index].ident.name = name
            parts[f"A{name}"] = operand
            text = f"cel.bind({name}, A{name}, {text})"
    replace(node, text, NATIVE=native, **parts)


def _select(node: Expr, checked: Checked) -> None:
    operation = presence.HAS if node.select.test_only else presence.SELECT
    if text := presence.template(operation, checked.type_of(node.select.operand)):
        key = Expr()
        key.constant.string_value = node.select.field
        _apply_template(node, text, [node.select.operand, key])


def _charge_loop(node: Expr, body: int) -> None:
    """Make a loop pay for its elements before it runs; `body` is the cost of one."""
    price = cost.COLLECT if tree.builds_list(node) else cost.LOOP
    charge, over = f"__charge('{price}', [size(__0), {body}])", node.loop.iter_range
    replace(over, f"cel.bind(__0, A, {charge} ? __0 : null)", A=over)


def waive_copies(node: Expr) -> None:
    """Price a loop of a rewritten tree as one that does not copy its result."""
    for charge in node.loop.iter_range.loop.result.call.args[:1]:
        if charge.call.function == "__charge":
            charge.call.args[0].constant.string_value = cost.LOOP


def _template(function: str, types: list[Type]) -> str:
    """Return a CEL template that replaces a call of `function`; "" if none is needed.

    A template is needed where cel-cpp differs from Kubernetes for operands of these `types`.
    """
    first = types[0]
    if lookup := presence.template(function, first):
        return lookup
    if function == "@in" and first.name in ("dyn", "null_type") and types[1].name != "list":
        return "type(__1) == .map && !(type(__0) in [.string, .int, .uint, .double, .bool]) ? false : NATIVE"
    if function == "_[_]" and EMPTY_BY_DEFAULT in first.schema:
        return "__1 in __0 ? NATIVE : {}"
    may_be_opaque = first.name[0].isupper() or (first.name == "dyn" and not first.schema)
    if function == "type" and may_be_opaque:
        return f"type(__0) == type({{}}) && {HANDLE} in __0 ? __type('', [__0]) : NATIVE"
    return AS_IN_GO.get((function, first.name), "")


def _write_containers(arguments: Expr, checked: Checked) -> None:
    """Turn the lists and maps among the arguments of `format` into the texts that cel-go gives."""
    written = f"__call('@written', {_for_python('[__e]', [DYN])})"
    each = f"type(__e) in [type([]), type({{}})] ? {written} : __e"
    if not arguments.HasField("create_list"):
        replace(arguments, f"A.map(__e, {each})", A=arguments)
        _charge_loop(arguments, 1)
        return
    for element in arguments.create_list.elements:
        name = checked.type_of(element).name
        if name in ("list", "map", "dyn"):
            replace(element, f"cel.bind(__e, A, {each})", A=element)
        elif name == "duration":
            replace(element, "__call('@trimFraction', [string(A)])", A=element)


def _for_python(value: str, types: list[Type]) -> str:
    """Wrap the CEL text `value` so that it fails if its result contains an optional.

    Converting an optional to Python would crash the process.
    """
    if all(typ.name in ("bool", "int", "string") for typ in types):
        return value
    return f"cel.bind(__v, {value}, '%s'.format([[__v]]) != '' ? __v : null)"


def _sizes(function: str, operands: list[Expr], types: list[Type]) -> str:
    """Return CEL for the operand sizes that decide a call's cost; "" if it is always cheap."""
    if function not in cost.PRICES:
        return ""
    if function == "lists.range":
        return "__0"
    sized = "type([])" if function == "@in" else "type(''), type([]), type({}), type(b'')"
    texts, most = [], []
    for index, (operand, typ) in enumerate(zip(operands, types, strict=True)):
        known = tree.literal_size(operand) if typ.name in (*_SIZED, "dyn") else 0
        measure = f"type(__{index}) in [{sized}] ? size(__{index}) : 0"
        texts.append(measure if known is None else str(known))
        most.append((cost.declared_size(typ) or cost.REQUEST_BYTES) if known is None else known)
    return ", ".join(texts) if cost.price(function, most) > _CHEAP else ""
