"""The adapter to cel-expr-python (cel-cpp). Pure.

The library takes about 8 MB of memory, so it is imported with the first expression.
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cache
from importlib import import_module
from typing import Any, Final

import orjson
from google.protobuf import any_pb2, descriptor_pool
from google.protobuf.message import DecodeError, EncodeError

from wherry.kinds.cel import tree
from wherry.kinds.cel.errors import CompileError, CostError, ExpressionError, IterationError
from wherry.wire.cel.syntax_pb2 import CheckedExpr, Expr, ParsedExpr

Declaration = dict[str, Any]
"""A variable, a function or a type, as in the YAML form of a CEL environment."""

_EXTENSIONS: Final = ("bindings", "optional", "strings", "sets", "lists", "two-var-comprehensions")
_STATUS: Final = re.compile(r"^[A-Z_]+: | \[[A-Z_]+\]$")
_AS_IN_GO: Final = (
    (re.compile(r"^Index error: index=(-?\d+) .*"), r"index out of bounds: \1"),
    (
        re.compile(r"^cannot convert string to (u?int)$"),
        r"type conversion error from 'string' to '\1'",
    ),
    (
        re.compile(r"^Applying SELECT to non-message type"),
        "no such key: the value is null or no object",
    ),
    (re.compile(r"^No matching overloads found.*"), "no such overload"),
    (re.compile(r"^divide by zero"), "division by zero"),
    (re.compile(r" not found in struct '[^']*'"), ""),
)
"""Rewrites cel-cpp's error messages to those of cel-go, which users know from Kubernetes."""
_MISSING_KEY: Final = "Key not found in map : "
_UNDECLARED: Final = re.compile(
    r":(\d+): undeclared reference to '(\w+)(\.[\w.]+)'(.*\n \| (.*)\n \| )\.*\^"
)


@cache
def _import_cel_library() -> Any:
    return import_module("cel_expr_python.cel")


def _environment_config(*extensions: str, **declarations: Any) -> Any:
    names = [{"name": name} for name in (*_EXTENSIONS, *extensions)]
    text = orjson.dumps({"extensions": names, **declarations}).decode()
    return _import_cel_library().NewEnvConfigFromYaml(text)


def _reword_undeclared_error(found: re.Match[str]) -> str:
    """Reword the error about an undeclared `a.b` as cel-go does: name `a` and point to it."""
    column, first, rest, between, line = found.groups()
    start = line.rfind(first + rest, 0, int(column) + len(rest))
    if start < 0:
        return found[0]
    return f":{start + 1}: undeclared reference to '{first}'{between}{'.' * start}^"


def _format_engine_error(error: object) -> str:
    text = _UNDECLARED.sub(_reword_undeclared_error, _STATUS.sub("", str(error)))
    if text.startswith(_MISSING_KEY):
        key = text.removeprefix(_MISSING_KEY)
        if key.startswith(("'", '"')):
            key = re.sub(r"""\\(['"\\])""", r"\1", key[1:-1])
        return f"no such key: {key}"
    for pattern, replacement in _AS_IN_GO:
        text = pattern.sub(replacement, text)
    return text


@contextmanager
def as_compile_errors() -> Iterator[None]:
    """Turn errors of the CEL library and of protobuf inside the block into `CompileError`."""
    try:
        yield
    except (DecodeError, EncodeError, RecursionError) as error:
        raise CompileError("compilation failed: the expression is nested too deeply") from error
    except (RuntimeError, UnicodeError) as error:
        raise CompileError(f"compilation failed: {_format_engine_error(error)}") from error


def parse_and_check(
    text: str,
    pool: descriptor_pool.DescriptorPool,
    variables: list[Declaration],
    functions: list[Declaration],
) -> CheckedExpr:
    """Parse and type-check a CEL expression with cel-cpp; raise `CompileError` if it fails."""
    cel = _import_cel_library()
    # A configuration can have type parameters; only an extension can add to a built-in function.
    config = _environment_config(
        variables=variables, functions=[f for f in functions if not f["built_in"]]
    )
    more = cel.CelExtension(
        "kubernetes", [_declare_function(f) for f in functions if f["built_in"]]
    )
    with as_compile_errors():
        packed = cel.NewEnv(pool, config, extensions=[more]).compile(text).serialize()
        return CheckedExpr.FromString(any_pb2.Any.FromString(packed).value)


def _declare_function(declared: Declaration) -> Any:
    cel = _import_cel_library()

    def type_of(typ: Declaration) -> Any:
        name = "dyn" if "is_type_param" in typ else typ["type_name"]
        return getattr(cel.Type, name.upper(), None) or cel.Type(name)

    overloads = []
    for each in declared["overloads"]:
        receiver = [each["target"]] if "target" in each else []
        takes = [type_of(typ) for typ in receiver + each["args"]]
        overloads.append(cel.Overload(each["id"], type_of(each["return"]), takes, bool(receiver)))
    return cel.FunctionDecl(declared["name"], overloads)


def parse(text: str) -> Expr:
    """Parse a CEL expression into its syntax tree, without checking types."""
    return parse_with_positions(text).expr


def parse_with_positions(text: str) -> ParsedExpr:
    """Parse a CEL expression; the result also tells where each node is in the text."""
    with as_compile_errors():
        packed = _plain_environment().compile(text, disable_check=True).serialize()
        return ParsedExpr.FromString(any_pb2.Any.FromString(packed).value)


@cache
def _plain_environment() -> Any:
    return _import_cel_library().NewEnv(config=_environment_config("regex"))


@cache
def _compile_unchecked(text: str) -> Any:
    return _plain_environment().compile(text, disable_check=True)


def evaluate_internal(text: str, /, **variables: Any) -> Any:
    """Evaluate a CEL expression from Wherry's own code with `variables`, and return its value.

    This gives Python code access to the engine's RE2 and to its duration and timestamp parsers.
    """
    return evaluate(_compile_unchecked(text), _plain_environment().Activation(variables))


class CelRuntime:
    """A CEL environment in which expressions may call the Python functions in `callbacks`.

    Each callback takes two arguments: an operation's name and a list of operands.
    """

    def __init__(self, callbacks: Mapping[str, Callable[[str, Sequence[Any]], Any]]) -> None:
        cel = _import_cel_library()
        takes = [cel.Type.STRING, cel.Type.LIST]
        functions = [
            cel.FunctionDecl(name, [cel.Overload(name, cel.Type.DYN, takes, impl=callback)])
            for name, callback in callbacks.items()
        ]
        self._env = cel.NewEnv(config=_environment_config(), functions=functions)

    def load(self, root: Expr) -> Any:
        """Load a syntax tree into the engine, and return the program for `evaluate`."""
        packed = any_pb2.Any()
        with as_compile_errors():
            parsed = ParsedExpr(expr=root)
            _make_binds_eager(parsed.expr)
            packed.Pack(parsed)
            return self._env.deserialize(packed.SerializeToString())

    def activation(self, variables: Mapping[str, Any]) -> Any:
        """Return the CEL activation (the variable bindings) that `evaluate` takes.

        The engine copies each variable once, at its first use.
        """
        return self._env.Activation(variables)


def _make_binds_eager(root: Expr) -> None:
    """Make each `cel.bind` evaluate its value at once, instead of at the first use.

    cel-expr-python 0.1.4 leaves an element in the variable's slot when a loop ends early. A lazy
    bind that gets the same slot takes that element for its value, so that
    `[1, 2].exists(c, c == 1) ? cel.bind(x, 50, x) : 0` gives 2. The engine recognises a bind by the
    name of its loop variable; with another name it is a plain loop over no elements. An error in
    the value still counts only where the variable is used.
    """
    for node in tree.walk(root):
        if node.loop.iter_var == "#unused":
            node.loop.iter_var = "#eager"


def evaluate(loaded: Any, activation: Any) -> Any:
    """Run a loaded CEL program with the variables in `activation`, and return its value.

    Raises:
        IterationError: its loops made more than 10,000 iterations, which is the engine's own limit.
        CostError: the engine ran out of memory.
        ExpressionError: the evaluation failed, as on a missing key.
    """
    try:
        result = loaded.eval(activation)
        value = result.plain_value()
    except MemoryError as error:
        raise CostError from error
    except (RuntimeError, UnicodeError) as error:
        if "Iteration budget exceeded" in str(error):
            raise IterationError from error
        raise ExpressionError(_format_engine_error(error)) from error
    if isinstance(value, str) and result.type() == _import_cel_library().Type.ERROR:
        raise ExpressionError(_format_engine_error(value))
    return value
