"""Rewrites a type-checked CEL tree so that cel-cpp runs it as Kubernetes would. Pure.

    a.matches(b)        __charge('matches', [size(a), size(b)]) ? a.matches(b) : null
    a.all(x, ...)       (__charge('loop', [size(a), nodes of the body]) ? a : null).all(x, ...)
    quantity(a)         __call('quantity', [a])
    a == b, of sets     __unordered('_==_', [number of a's type, a, b])
    type(ip) == net.IP  __type('', [ip]) == 'net.IP'
    '%s'.format([l])    '%s'.format([__call('@written', [l])])
    Object{x: a}        {'x': a}
    variables.v         the expression of v, evaluated at its first use
    has(a.f), a.?f      see `optional_fields.py`
    int(a), a.split(b)  see `go_compatibility.py`

Each operand is still evaluated once. The functions with `__` are in `program.py`; users cannot call
them, because the checker does not know them.
"""

from collections.abc import Mapping
from functools import lru_cache
from typing import Final

from wherry.kinds.cel import cost, engine, go_compatibility, optional_fields, tree, unordered_lists
from wherry.kinds.cel.checker import TESTED_VARIABLES, CheckedExpression
from wherry.kinds.cel.library import EMPTY_SUM, FUNCTIONS, IN_CEL, SHARED, TYPE_NAMES
from wherry.kinds.cel.library.conversion import SPELLINGS, normalize_literal
from wherry.kinds.cel.library.function_overload import HANDLE
from wherry.kinds.cel.types import DYN, EMPTY_BY_DEFAULT, STRING, CelType
from wherry.wire.cel.syntax_pb2 import Expr

_SIZED: Final = ("string", "bytes", "list", "map")
_SCALARS: Final = ("bool", "int", "string")
_CHEAP: Final = 100
"""A CEL operation whose worst-case cost is at most this is not priced by size at run time."""
_parsed = lru_cache(maxsize=512)(engine.parse)


def copy_tree(node: Expr) -> Expr:
    """Return a deep copy of a CEL syntax tree."""
    return Expr.FromString(node.SerializeToString())


@lru_cache(maxsize=512)
def _template_identifiers(template: str) -> list[tuple[str, tuple[int, ...]]]:
    """Return the identifiers of a template, each with its path in the tree.

    A path has the index of the child to take at each level, from the root.
    """
    found = []
    stack: list[tuple[Expr, tuple[int, ...]]] = [(_parsed(template), ())]
    while stack:
        node, path = stack.pop()
        stack += [(child, (*path, index)) for index, child in enumerate(tree.children(node))]
        if node.ident.name:
            found.append((node.ident.name, path))
    return found


def replace_with_template(node: Expr, template: str, **parts: Expr) -> None:
    """Overwrite `node` with the parsed CEL `template`, whose identifiers `parts` fill in."""
    made = copy_tree(_parsed(template))
    for name, path in _template_identifiers(template):
        if name in parts:
            each = made
            for index in path:
                each = tree.children(each)[index]
            each.CopyFrom(parts[name])
    made.id = node.id  # the value, and so its type, is the same
    node.CopyFrom(made)


class Rewriter:
    """Rewrites one CEL syntax tree to add cost accounting and Kubernetes' functions.

    `definitions` maps variable names to the expressions that compute them, as in `spec.variables`.
    """

    def __init__(self, definitions: Mapping[str, CheckedExpression]) -> None:
        self._definitions = definitions
        self._used: dict[str, Expr] = {}
        self.types: list[CelType] = []
        """The CEL types that calls of `__unordered` refer to by index."""

    def rewrite(self, checked: CheckedExpression) -> Expr:
        """Return the tree of `checked`, rewritten so that cel-cpp runs it as Kubernetes would."""
        root = self._rewrite_tree(checked)
        if root.call.function != "_&&_":  # joined rules, whose value can only be a bool
            replace_with_template(root, _reject_optionals("A"), A=root)
        if not self._used:
            return root
        block = Expr()
        block.call.function = "cel.@block"
        block.call.args.add().create_list.elements.extend(self._used.values())
        block.call.args.append(root)
        return block

    def _rewrite_tree(self, checked: CheckedExpression) -> Expr:
        checked = optional_fields.with_optional_types(checked)
        bodies = {
            node.id: len(list(tree.walk(node.loop.loop_step)))
            for node in tree.walk(checked.root)
            if node.HasField("loop") and tree.literal_size(node.loop.iter_range) != 0
        }
        root = copy_tree(checked.root)
        traced = unordered_lists.infer_list_types(checked)
        tested = _tested_variables(root) if self._definitions else {}
        for node in tree.walk(root):
            if node.id in tested:
                self._rewrite_variable_test(node, tested[node.id])
            elif node.ident.name in self._definitions:
                node.ident.name = self._variable_slot(node.ident.name)
            elif node.ident.name in TYPE_NAMES:
                node.constant.string_value = node.ident.name
            elif node.HasField("call"):
                self._rewrite_call(node, checked, traced)
            elif node.HasField("select"):
                _rewrite_select(node, checked)
            elif node.id in bodies:
                _charge_loop(node, bodies[node.id])
            elif node.create_struct.message_name:
                node.create_struct.message_name = ""
                for entry in node.create_struct.entries:
                    entry.map_key.constant.string_value = entry.field_key
        return root

    def _variable_slot(self, name: str) -> str:
        if name not in self._used:
            self._used[name] = self._rewrite_tree(self._definitions[name])
        return f"@index{list(self._used).index(name)}"

    def _rewrite_variable_test(self, node: Expr, name: str) -> None:
        """Rewrite `has(variables.x)` or `variables.?x`.

        The variable x is present unless its expression fails.
        """
        value = Expr()
        value.ident.name = self._variable_slot(name) if name in self._definitions else name
        text = "optional.of(A).hasValue()" if node.select.test_only else "optional.of(A)"
        replace_with_template(node, text, A=value)

    def _rewrite_call(
        self, node: Expr, checked: CheckedExpression, traced: Mapping[int, CelType]
    ) -> None:
        function = node.call.function
        operands = tree.children(node)
        if function == "_+_" and tree.is_accumulator(operands[0]):
            return  # the engine appends in place, and the loop has paid
        types = [checked.type_of(operand) for operand in operands]
        if function in SPELLINGS and operands[0].constant.HasField("string_value"):
            literal = operands[0].constant
            literal.string_value = normalize_literal(function, literal.string_value)
            return
        if function == "format":
            _prepare_format_arguments(operands[0], operands[1], checked)
        if typ := unordered_lists.unordered_operand_type(
            function, [traced.get(o.id, DYN) for o in operands]
        ):
            text = self._unordered_call_text(function, typ, types)
        else:
            usual = _call_text(function, types)
            text = go_compatibility.call_template(function, types)
            text = usual if text == "USUAL" else text.replace("USUAL", f"({usual})")
        if sizes := _operand_sizes_text(function, operands, types):
            text = f"__charge('{function}', [{sizes}]) ? ({text}) : null"
        if text != "NATIVE":
            _apply_template(node, text, operands)

    def _unordered_call_text(self, function: str, typ: CelType, types: list[CelType]) -> str:
        """Return the CEL text for a call that involves a list of the type `set` or `map`."""
        operands = "__0, __1"
        if function in ("_==_", "_!=_") and all(each.name == "optional_type" for each in types):
            operands = "[?__0], [?__1]"
            typ = CelType("list", (typ,))
        elif any("optional_type" in str(each) for each in types):  # Python cannot receive them
            return _call_text(function, types)
        self.types.append(typ)
        arguments = _reject_optionals(f"[{len(self.types) - 1}, {operands}]")
        text = f"__unordered('{function}', {arguments})"
        return f"NATIVE || {text}" if function == "@in" else text


def _call_text(function: str, types: list[CelType]) -> str:
    """Return the CEL text for a call; `NATIVE` stands for the engine's own function."""
    if types and (template := _call_template(function, types)):
        return template
    overloads = [each for each in FUNCTIONS.get(function, ()) if len(each.takes) == len(types)]
    if not overloads or (function in SHARED and types[0].name in _SCALARS):
        return IN_CEL.get(function, "NATIVE")
    names = ", ".join(f"__{index}" for index in range(len(types)))
    text = f"__call('{function}', {_reject_optionals(f'[{names}]')})"
    if function == "sum" and types[0].element_type.name in EMPTY_SUM:
        text = f"size(__0) == 0 ? {EMPTY_SUM[types[0].element_type.name]} : {text}"
    if function in SHARED:
        return f"type(__0) in [.list, .map] ? {text} : NATIVE"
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
    native = copy_tree(node)
    parts = {}
    places = tree.children(native)
    for index, operand in reversed(list(enumerate(operands))):
        name = f"__{index}"
        if operand.HasField("constant"):
            parts[name] = operand
        else:
            places[index].ident.name = name
            parts[f"A{name}"] = operand
            text = f"cel.bind({name}, A{name}, {text})"
    replace_with_template(node, text, NATIVE=native, **parts)


def _rewrite_select(node: Expr, checked: CheckedExpression) -> None:
    operation = optional_fields.HAS if node.select.test_only else optional_fields.SELECT
    if text := optional_fields.lookup_template(
        operation, checked.type_of(node.select.operand), STRING
    ):
        key = Expr()
        key.constant.string_value = node.select.field
        _apply_template(node, text, [node.select.operand, key])


def _charge_loop(node: Expr, body: int) -> None:
    """Make a loop pay for its elements before it runs; `body` is the cost of one."""
    price = cost.COLLECT if tree.builds_list(node) else cost.LOOP
    charge = f"__charge('{price}', [size(__0), {body}])"
    over = node.loop.iter_range
    replace_with_template(over, f"cel.bind(__0, A, {charge} ? __0 : null)", A=over)


def waive_copy_cost(node: Expr) -> None:
    """Price a loop of a rewritten tree as one that does not copy its result."""
    for charge in node.loop.iter_range.loop.result.call.args[:1]:
        if charge.call.function == "__charge":
            charge.call.args[0].constant.string_value = cost.LOOP


def _call_template(function: str, types: list[CelType]) -> str:
    """Return a CEL template that replaces a call of `function`; "" if none is needed.

    A template is needed where cel-cpp differs from Kubernetes for operands of these `types`.
    """
    first = types[0]
    if lookup := optional_fields.lookup_template(function, first, types[-1]):
        return lookup
    if function == "_[_]" and EMPTY_BY_DEFAULT in first.schema:
        return "__1 in __0 ? NATIVE : {}"
    may_be_opaque = first.name[0].isupper() or (first.name == "dyn" and not first.schema)
    if function == "type" and may_be_opaque:
        opaque = f"__type('', {_reject_optionals('[__0]')})"
        return f"type(__0) == .map && {HANDLE} in __0 ? {opaque} : NATIVE"
    return ""


def _prepare_format_arguments(text: Expr, arguments: Expr, checked: CheckedExpression) -> None:
    """Turn the arguments of `format` that the engine prints otherwise into the texts of cel-go."""
    written = f"__call('@written', {_reject_optionals('[__0]')})"
    if not arguments.HasField("create_list"):
        each = go_compatibility.format_argument(None, DYN, written)
        replace_with_template(arguments, f"A.map(__0, {each})", A=arguments)
        _charge_loop(arguments, 1)
        return
    clauses = iter(go_compatibility.format_clauses(text.constant.string_value))
    for element in arguments.create_list.elements:
        each = go_compatibility.format_argument(
            next(clauses, None), checked.type_of(element), written
        )
        if each != "__0":
            replace_with_template(element, f"cel.bind(__0, A, {each})", A=element)


def _reject_optionals(value: str) -> str:
    """Wrap the CEL text `value` so that it fails if its result contains an optional.

    Converting an optional to Python would crash the process. The checker's type does not rule one
    out: `(['a'] + dyn([{'k': optional.none()}]))[1]` is a string to it.
    """
    return f"cel.bind(__v, {value}, '%s'.format([[__v]]) != '' ? __v : null)"


def _operand_sizes_text(function: str, operands: list[Expr], types: list[CelType]) -> str:
    """Return CEL for the operand sizes that decide a call's cost; "" if it is always cheap."""
    if function not in cost.PRICES:
        return ""
    if function == "lists.range":
        return "__0 + 0"  # fails for any other type, which Python may not survive
    sized = ".list" if function == "@in" else ".string, .list, .map, .bytes"
    texts = []
    most = []
    for index, (operand, typ) in enumerate(zip(operands, types, strict=True)):
        known = tree.literal_size(operand) if typ.name in (*_SIZED, "dyn") else 0
        measure = f"type(__{index}) in [{sized}] ? size(__{index}) : 0"
        texts.append(measure if known is None else str(known))
        most.append((cost.declared_size(typ) or cost.REQUEST_BYTES) if known is None else known)
    return ", ".join(texts) if cost.call_cost(function, most) > _CHEAP else ""
