"""Type-checks a CEL expression against the OpenAPI schemas of its variables. Pure.

The engine knows objects with typed fields only as protobuf messages, so each check describes the
objects as messages. Only fields and functions whose names occur in the expression are declared: a
rule in a schema of a megabyte is checked as fast as one in a small schema. The messages serve the
check alone; at run time objects are maps.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from google.protobuf import descriptor_pool, duration_pb2, struct_pb2, timestamp_pb2
from google.protobuf.descriptor_pb2 import DescriptorProto, FileDescriptorProto
from google.protobuf.descriptor_pb2 import FieldDescriptorProto as Field

from wherry.kinds.cel import engine, tree
from wherry.kinds.cel.errors import CompileError, ExpressionError
from wherry.kinds.cel.library import DECLARED, SHARED, TYPE_NAMES
from wherry.kinds.cel.library.conversion import SPELLINGS, normalize_literal
from wherry.kinds.cel.library.function_overload import Overload
from wherry.kinds.cel.types import DYN, IDENTIFIER, STRING, CelType
from wherry.kinds.custom.regex import compile_pattern
from wherry.wire.cel import syntax_pb2
from wherry.wire.cel.syntax_pb2 import Expr

TESTED_VARIABLES: Final = "__defined"
"""The name of `variables` in `has(variables.x)`. It is as long, so errors keep their columns."""
_IMPORTS: Final = (duration_pb2.DESCRIPTOR, struct_pb2.DESCRIPTOR, timestamp_pb2.DESCRIPTOR)
_SCALARS: Final = {
    "bool": Field.TYPE_BOOL,
    "int": Field.TYPE_INT64,
    "uint": Field.TYPE_UINT64,
    "double": Field.TYPE_DOUBLE,
    "string": Field.TYPE_STRING,
    "bytes": Field.TYPE_BYTES,
}
_PRIMITIVES: Final = dict(enumerate(_SCALARS, 1))
_TIMES: Final = {2: "timestamp", 3: "duration"}
_WELL_KNOWN: Final = {
    "timestamp": "Timestamp",
    "duration": "Duration",
    "list": "ListValue",
    "map": "Struct",
}
_INITIALIZER: Final = re.compile(
    r"""//[^\n]* | [rR](?P<raw>'{3}|"{3}|'|").*?(?P=raw)
    | (?P<quote>'{3}|"{3}|'|")(?:\\.|[^\\])*?(?P=quote)
    | (?<![\w.])Object(?P<path>(?:\.\w+)+)(?=\s*\{)""",
    re.VERBOSE | re.DOTALL,
)
"""Matches a CEL initializer such as `Object.spec{`, and comments and strings so as to skip them."""
_LITERALS: Final = {
    "duration": "duration(text)",
    "timestamp": "timestamp(text)",
    "matches": "''.matches(text)",
}
"""CEL functions whose constant argument is validated at compile time, and the expression that
does it."""


@dataclass(frozen=True, slots=True)
class CheckedExpression:
    """A CEL expression that passed the type check: its syntax tree, and types by node id."""

    root: Expr
    types: Mapping[int, CelType]
    text: str
    positions: Mapping[int, int]
    variables: Mapping[str, CelType]

    def compile_error(self, node: Expr, message: str) -> CompileError:
        """Return a `CompileError` with the line and column of `node`, in CEL's usual format."""
        *above, start = self.text[: self.positions.get(node.id, 0)].split("\n")
        line = self.text.split("\n")[len(above)]
        return CompileError(
            f"compilation failed: ERROR: <input>:{len(above) + 1}:{len(start) + 1}: {message}"
            f"\n | {line}\n | {'.' * len(start)}^"
        )

    def type_of(self, node: Expr) -> CelType:
        """Return the CEL type of `node`; a field of a variable carries its OpenAPI schema."""
        return self.types.get(node.id, DYN)

    @property
    def result_type(self) -> CelType:
        """Return the CEL type of the whole expression's value."""
        return self.type_of(self.root)

    def uses_variable(self, variable: str) -> bool:
        """Tell whether the CEL expression reads the variable named `variable`."""
        return any(node.ident.name == variable for node in tree.walk(self.root))


def type_check(
    text: str, variables: Mapping[str, CelType], *, patches: bool = False
) -> CheckedExpression:
    """Type-check a CEL expression; `patches` allows `Object{...}` and `JSONPatch{...}` in it.

    Raises:
        CompileError: its syntax or its types are wrong.
    """
    words = frozenset(IDENTIFIER.findall(text))
    messages = _ProtobufTypes(words)
    source = text
    named = {name: CelType("type", (CelType(typ),)) for name, typ in TYPE_NAMES.items()}
    if patches:
        messages.add_patch_types(engine.parse(text))
        text = _INITIALIZER.sub(_rename_to_object_type, text)
    if "variables" in variables and words >= {"variables", "has"}:
        text = _mark_presence_tests(text)
        named[TESTED_VARIABLES] = variables["variables"]
        words |= {TESTED_VARIABLES}
    declared = [
        {"name": name, **messages.declare_type(typ)}
        for name, typ in {**named, **variables}.items()
        if words.issuperset(name.split("."))
    ]
    functions = [
        {
            "name": name,
            "built_in": name in SHARED or name.startswith("_"),
            "overloads": [messages.declare_overload(each) for each in overloads],
        }
        for name, overloads in DECLARED.items()
        if name.strip("_").rpartition(".")[2] in text
    ]
    try:
        found = engine.parse_and_check(text, messages.build_descriptor_pool(), declared, functions)
    except CompileError as error:
        raise CompileError(str(error).replace(TESTED_VARIABLES, "variables")) from error
    types = {node: messages.from_engine_type(typ) for node, typ in found.type_map.items()}
    _record_schema_types(found.expr, variables, types)
    checked = CheckedExpression(found.expr, types, source, found.source_info.positions, variables)
    _check_literals(checked)
    return checked


def _mark_presence_tests(text: str) -> str:
    """Replace `variables` by `TESTED_VARIABLES` in each `has(variables.x)`.

    The engine's checker would resolve `variables.x` as one name, and drop the `has`.
    """
    parsed = engine.parse_with_positions(text)
    for node in tree.walk_unshadowed(parsed.expr, "variables"):
        if node.select.test_only and node.select.operand.ident.name.lstrip(".") == "variables":
            start = parsed.source_info.positions[node.select.operand.id]
            text = text[:start] + text[start:].replace("variables", TESTED_VARIABLES, 1)
    return text


def _rename_to_object_type(found: re.Match[str]) -> str:
    """Replace `Object.spec{` by `Object{`: protobuf forbids a field and a type of one name."""
    return "Object".ljust(len(found[0])) if found["path"] else found[0]


class _ProtobufTypes:
    """The protobuf message types that describe objects to the CEL engine in one type check."""

    def __init__(self, words: frozenset[str]) -> None:
        self._words = words
        self._file = FileDescriptorProto(name="objects", dependency=[f.name for f in _IMPORTS])
        self._names: dict[int, str] = {}
        self._types: dict[str, CelType] = {}

    def build_descriptor_pool(self) -> descriptor_pool.DescriptorPool:
        pool = descriptor_pool.DescriptorPool()
        for file in _IMPORTS:
            pool.AddSerializedFile(file.serialized_pb)
        pool.Add(self._file)
        return pool

    def add_patch_types(self, root: Expr) -> None:
        """Add `JSONPatch`, and an `Object` with every field that the expression sets."""
        keys = {e.field_key for node in tree.walk(root) for e in node.create_struct.entries}
        self._add_message("Object", dict.fromkeys(keys, DYN))
        self._add_message("JSONPatch", {"op": STRING, "from": STRING, "path": STRING, "value": DYN})

    def declare_type(self, typ: CelType) -> dict[str, Any]:
        if typ.name == "object":
            return {"type_name": self._message_name(typ)}
        if typ.name == "T":
            return {"type_name": "T", "is_type_param": True}
        if typ.name[0].isupper() and typ.name not in self._types:  # opaque, such as `Quantity`
            self._types[typ.name] = typ
            self._add_message(typ.name, {})
        name = "null" if typ.name == "null_type" else typ.name
        return {"type_name": name, "params": [self.declare_type(each) for each in typ.params]}

    def declare_overload(self, overload: Overload) -> dict[str, Any]:
        args = [self.declare_type(each) for each in overload.takes]
        target = {"target": args.pop(0)} if overload.method else {}
        return {
            "id": overload.signature,
            "args": args,
            "return": self.declare_type(overload.gives),
        } | target

    def from_engine_type(self, typ: syntax_pb2.Type) -> CelType:
        """Convert a type that the CEL engine has deduced to a `CelType`."""
        name = _PRIMITIVES.get(typ.primitive) or _TIMES.get(typ.well_known, "dyn")
        params: list[syntax_pb2.Type] = []
        match typ.WhichOneof("kind"):
            case "message_type":
                return self._types.get(typ.message_type) or CelType(typ.message_type)
            case "list_type":
                name = "list"
                params = [typ.list_type.elem_type]
            case "map_type":
                name = "map"
                params = [typ.map_type.key_type, typ.map_type.value_type]
            case "abstract_type":
                name = typ.abstract_type.name
                params = list(typ.abstract_type.parameter_types)
            case other:
                name = "null_type" if other == "null" else name
        return CelType(name, tuple(map(self.from_engine_type, params)))

    def _message_name(self, typ: CelType) -> str:
        name = self._names.get(id(typ.schema))
        if name is None:
            name = self._names[id(typ.schema)] = f"objectType{len(self._names)}"
            self._types[name] = typ
            self._add_message(name, typ.fields)
        return name

    def _add_message(self, name: str, fields: Mapping[str, CelType]) -> None:
        message = self._file.message_type.add(name=name)
        for number, word in enumerate(sorted(self._words & fields.keys()), 1):
            typ = fields[word]
            if typ.name == "map":
                self._add_map_field(message, word, number, typ.element_type)
            elif typ.name == "list":
                self._add_field(
                    message, word, number, typ.element_type
                ).label = Field.LABEL_REPEATED
            else:
                self._add_field(message, word, number, typ)
            message.field[-1].json_name = word  # else `a_b` would collide with `aB`

    def _add_map_field(
        self, message: DescriptorProto, word: str, number: int, values: CelType
    ) -> None:
        name = "".join(part[:1].upper() + part[1:] for part in word.split("_")) + "Entry"
        field = self._add_field(message, word, number, CelType("map"))
        taken = name in self._words or any(each.name == name for each in message.nested_type)
        if name.isidentifier() and not taken:  # protobuf prescribes it; else values stay untyped
            entry = message.nested_type.add(name=name)
            entry.options.map_entry = True
            self._add_field(entry, "key", 1, STRING)
            self._add_field(entry, "value", 2, values)
            field.label = Field.LABEL_REPEATED
            field.type_name = f".{message.name}.{name}"

    def _add_field(self, message: DescriptorProto, word: str, number: int, typ: CelType) -> Field:
        kind = _SCALARS.get(typ.name, Field.TYPE_MESSAGE)
        field = message.field.add(name=word, number=number, label=Field.LABEL_OPTIONAL, type=kind)
        if typ.name == "object":
            field.type_name = f".{self._message_name(typ)}"
        elif kind == Field.TYPE_MESSAGE:
            field.type_name = f".google.protobuf.{_WELL_KNOWN.get(typ.name, 'Value')}"
        return field


def _record_schema_types(
    node: Expr, scope: Mapping[str, CelType], types: dict[int, CelType]
) -> CelType:
    """Return the CEL type of `node`, and record in `types` the schemas of the fields it reads.

    The engine's own types lack what the OpenAPI schema says, such as `maxItems` and the list type.
    """
    operands = tree.children(node)
    if node.HasField("loop"):
        loop = node.loop
        over = _record_schema_types(operands.pop(0), scope, types)
        scope = {**scope, loop.accu_var: DYN, loop.iter_var: DYN}
        if loop.iter_var2 or over.name == "list":
            scope[loop.iter_var2 or loop.iter_var] = over.element_type
    below = [_record_schema_types(operand, scope, types) for operand in operands]
    found = scope.get(node.ident.name, DYN)
    if node.HasField("select") and not node.select.test_only:
        found = below[0].fields.get(node.select.field, below[0].element_type)
    elif node.call.function == "_[_]":
        found = below[0].element_type
    if found.schema:
        types[node.id] = found
    return types.get(node.id, DYN)


def _check_literals(checked: CheckedExpression) -> None:
    for node in tree.walk(checked.root):
        function = node.call.function
        if function not in (*_LITERALS, "find", "findAll"):
            continue
        argument = tree.children(node)[:2][-1]
        if not argument.constant.HasField("string_value"):
            continue
        text = argument.constant.string_value
        if function in SPELLINGS:
            text = normalize_literal(function, text)
        try:
            if function in _LITERALS:
                engine.evaluate_internal(_LITERALS[function], text=text)
            else:
                compile_pattern(text)
        except ValueError as error:
            raise CompileError(f"program instantiation failed: {error}") from error
        except ExpressionError as error:
            raise checked.compile_error(argument, f"invalid {function} argument") from error
