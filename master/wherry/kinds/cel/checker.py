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
from wherry.kinds.cel.library.conversion import SPELLINGS, respell_literal
from wherry.kinds.cel.library.function import Overload
from wherry.kinds.cel.types import DYN, IDENTIFIER, STRING, Type
from wherry.kinds.custom.pattern import compiled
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
class Checked:
    """A CEL expression that passed the type check: its syntax tree, and types by node id."""

    root: Expr
    types: Mapping[int, Type]
    text: str
    positions: Mapping[int, int]
    variables: Mapping[str, Type]

    def error(self, node: Expr, message: str) -> CompileError:
        """Return a `CompileError` with the line and column of `node`, in CEL's usual format."""
        *above, start = self.text[: self.positions.get(node.id, 0)].split("\n")
        line = self.text.split("\n")[len(above)]
        return CompileError(
            f"compilation failed: ERROR: <input>:{len(above) + 1}:{len(start) + 1}: {message}"
            f"\n | {line}\n | {'.' * len(start)}^"
        )

    def type_of(self, node: Expr) -> Type:
        """Return the CEL type of `node`; a field of a variable carries its OpenAPI schema."""
        return self.types.get(node.id, DYN)

    @property
    def result(self) -> Type:
        """Return the CEL type of the whole expression's value."""
        return self.type_of(self.root)

    def uses(self, variable: str) -> bool:
        """Tell whether the CEL expression reads the variable named `variable`."""
        return any(node.ident.name == variable for node in tree.walk(self.root))


def check(text: str, variables: Mapping[str, Type], *, patches: bool = False) -> Checked:
    """Type-check a CEL expression; `patches` allows `Object{...}` and `JSONPatch{...}` in it.

    Raises:
        CompileError: its syntax or its types are wrong.
    """
    words = frozenset(IDENTIFIER.findall(text))
    messages, source = _Messages(words), text
    named = {name: Type("type", (Type(typ),)) for name, typ in TYPE_NAMES.items()}
    if patches:
        messages.add_patch_types(engine.parse(text))
        text = _INITIALIZER.sub(_as_object, text)
    if "variables" in variables and words >= {"variables", "has"}:
        text = _mark_presence_tests(text)
        named[TESTED_VARIABLES] = variables["variables"]
        words |= {TESTED_VARIABLES}
    declared = [
        {"name": name, **messages.declare(typ)}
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
        found = engine.check(text, messages.pool(), declared, functions)
    except CompileError as error:
        raise CompileError(str(error).replace(TESTED_VARIABLES, "variables")) from error
    types = {node: messages.read(typ) for node, typ in found.type_map.items()}
    _follow_schemas(found.expr, variables, types)
    checked = Checked(found.expr, types, source, found.source_info.positions, variables)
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


def _as_object(found: re.Match[str]) -> str:
    """Replace `Object.spec{` by `Object{`: protobuf forbids a field and a type of one name."""
    return "Object".ljust(len(found[0])) if found["path"] else found[0]


class _Messages:
    """The protobuf message types that describe objects to the CEL engine in one type check."""

    def __init__(self, words: frozenset[str]) -> None:
        self._words = words
        self._file = FileDescriptorProto(name="objects", dependency=[f.name for f in _IMPORTS])
        self._names: dict[int, str] = {}
        self._types: dict[str, Type] = {}

    def pool(self) -> descriptor_pool.DescriptorPool:
        pool = descriptor_pool.DescriptorPool()
        for file in _IMPORTS:
            pool.AddSerializedFile(file.serialized_pb)
        pool.Add(self._file)
        return pool

    def add_patch_types(self, root: Expr) -> None:
        """Add `JSONPatch`, and an `Object` with every field that the expression sets."""
        keys = {e.field_key for node in tree.walk(root) for e in node.create_struct.entries}
        self._add("Object", dict.fromkeys(keys, DYN))
        self._add("JSONPatch", {"op": STRING, "from": STRING, "path": STRING, "value": DYN})

    def declare(self, typ: Type) -> dict[str, Any]:
        if typ.name == "object":
            return {"type_name": self._name(typ)}
        if typ.name == "T":
            return {"type_name": "T", "is_type_param": True}
        if typ.name[0].isupper() and typ.name not in self._types:  # opaque, such as `Quantity`
            self._types[typ.name] = typ
            self._add(typ.name, {})
        name = "null" if typ.name == "null_type" else typ.name
        return {"type_name": name, "params": [self.declare(each) for each in typ.params]}

    def declare_overload(self, overload: Overload) -> dict[str, Any]:
        args = [self.declare(each) for each in overload.takes]
        target = {"target": args.pop(0)} if overload.method else {}
        return {
            "id": overload.signature,
            "args": args,
            "return": self.declare(overload.gives),
        } | target

    def read(self, typ: syntax_pb2.Type) -> Type:
        """Convert a type that the CEL engine has deduced to a `Type`."""
        name = _PRIMITIVES.get(typ.primitive) or _TIMES.get(typ.well_known, "dyn")
        params: list[syntax_pb2.Type] = []
        match typ.WhichOneof("kind"):
            case "message_type":
                return self._types.get(typ.message_type) or Type(typ.message_type)
            case "list_type":
                name, params = "list", [typ.list_type.elem_type]
            case "map_type":
                name, params = "map", [typ.map_type.key_type, typ.map_type.value_type]
            case "abstract_type":
                name, params = typ.abstract_type.name, list(typ.abstract_type.parameter_types)
            case other:
                name = "null_type" if other == "null" else name
        return Type(name, tuple(map(self.read, params)))

    def _name(self, typ: Type) -> str:
        name = self._names.get(id(typ.schema))
        if name is None:
            name = self._names[id(typ.schema)] = f"objectType{len(self._names)}"
            self._types[name] = typ
            self._add(name, typ.fields)
        return name

    def _add(self, name: str, fields: Mapping[str, Type]) -> None:
        message = self._file.message_type.add(name=name)
        for number, word in enumerate(sorted(self._words & fields.keys()), 1):
            typ = fields[word]
            if typ.name == "map":
                self._add_map(message, word, number, typ.element)
            elif typ.name == "list":
                self._add_field(message, word, number, typ.element).label = Field.LABEL_REPEATED
            else:
                self._add_field(message, word, number, typ)
            message.field[-1].json_name = word  # else `a_b` would collide with `aB`

    def _add_map(self, message: DescriptorProto, word: str, number: int, values: Type) -> None:
        name = "".join(part[:1].upper() + part[1:] for part in word.split("_")) + "Entry"
        field = self._add_field(message, word, number, Type("map"))
        taken = name in self._words or any(each.name == name for each in message.nested_type)
        if name.isidentifier() and not taken:  # protobuf prescribes it; else values stay untyped
            entry = message.nested_type.add(name=name)
            entry.options.map_entry = True
            self._add_field(entry, "key", 1, STRING)
            self._add_field(entry, "value", 2, values)
            field.label, field.type_name = Field.LABEL_REPEATED, f".{message.name}.{name}"

    def _add_field(self, message: DescriptorProto, word: str, number: int, typ: Type) -> Field:
        kind = _SCALARS.get(typ.name, Field.TYPE_MESSAGE)
        field = message.field.add(name=word, number=number, label=Field.LABEL_OPTIONAL, type=kind)
        if typ.name == "object":
            field.type_name = f".{self._name(typ)}"
        elif kind == Field.TYPE_MESSAGE:
            field.type_name = f".google.protobuf.{_WELL_KNOWN.get(typ.name, 'Value')}"
        return field


def _follow_schemas(node: Expr, scope: Mapping[str, Type], types: dict[int, Type]) -> Type:
    """Return the CEL type of `node`, and record in `types` the schemas of the fields it reads.

    The engine's own types lack what the OpenAPI schema says, such as `maxItems` and the list type.
    """
    operands = tree.children(node)
    if node.HasField("loop"):
        loop = node.loop
        over = _follow_schemas(operands.pop(0), scope, types)
        scope = {**scope, loop.accu_var: DYN, loop.iter_var: DYN}
        if loop.iter_var2 or over.name == "list":
            scope[loop.iter_var2 or loop.iter_var] = over.element
    below = [_follow_schemas(operand, scope, types) for operand in operands]
    found = scope.get(node.ident.name, DYN)
    if node.HasField("select") and not node.select.test_only:
        found = below[0].fields.get(node.select.field, below[0].element)
    elif node.call.function == "_[_]":
        found = below[0].element
    if found.schema:
        types[node.id] = found
    return types.get(node.id, DYN)


def _check_literals(checked: Checked) -> None:
    for node in tree.walk(checked.root):
        function = node.call.function
        if function not in (*_LITERALS, "find", "findAll"):
            continue
        argument = tree.children(node)[:2][-1]
        if not argument.constant.HasField("string_value"):
            continue
        text = argument.constant.string_value
        if function in SPELLINGS:
            text = respell_literal(function, text)
        try:
            if function in _LITERALS:
                engine.calculate(_LITERALS[function], text=text)
            else:
                compiled(text)
        except ValueError as error:
            raise CompileError(f"program instantiation failed: {error}") from error
        except ExpressionError as error:
            raise checked.error(argument, f"invalid {function} argument") from error
