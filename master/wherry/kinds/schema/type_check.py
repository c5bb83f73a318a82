"""Type-checks and normalises objects, with a function compiled from each OpenAPI type.

`Check = (value, path, report) -> value`. A compiled check returns the value as it is to be
stored and notes in the report what it found on the way: wrong types (`problems`) and fields
that the type does not have (`unknown`). Normalising means what decoding into Go structs
does upstream: nulls and unknown fields disappear, numbers become quantities, times become
UTC, zero values go or come (`zero_values.py`). An entry of a struct's table is
`(accepted type, check)`: values of exactly the accepted Python type need no call, which is most of
them.
"""

from collections.abc import Callable, Sequence
from functools import cache, lru_cache
from typing import Any

from wherry.api.errors import BadRequestError, InternalError, StatusError
from wherry.api.kinds import Kind
from wherry.kinds.schema import scalar
from wherry.kinds.schema.definitions import (
    ANY_JSON,
    EXTENSIONS,
    GVK,
    INT_OR_STRING,
    JSON_SCHEMA,
    MICRO_TIME,
    QUANTITY,
    RAW_EXTENSION,
    TIME,
    Definitions,
    gvk_of,
)
from wherry.kinds.schema.type_errors import (
    MapKey,
    Path,
    TypeCheckReport,
    TypeProblem,
    format_path,
    go_type_of,
    report_type_mismatch,
)
from wherry.kinds.schema.zero_values import ZeroTable, get_zero_table

_MAX_UNKNOWN = 100
_SCHEMA_OR = {f"{JSON_SCHEMA}OrArray": list, f"{JSON_SCHEMA}OrBool": bool}
"""The types of CustomResourceDefinitions that hold either a schema or a value of this Python
type."""
_EMPTY_STRUCT = f"{EXTENSIONS}CustomResourceSubresourceStatus"
_CORE = "io.k8s.api.core.v1."
_RESOURCE_LIST = f"{_CORE}ResourceList"
"""Go's name for each map of quantities in the core group; OpenAPI has no definition for it."""


Check = Callable[[Any, Path, TypeCheckReport], Any]
Refuse = Callable[[Kind | GVK, TypeProblem], StatusError]
Entry = tuple[type | None, Check]


class TypeCheckCompiler:
    """Compiles OpenAPI definitions into type checks, each once and at its first use."""

    def __init__(self, definitions: Definitions, zeros: ZeroTable | None) -> None:
        self._definitions = definitions
        self._zeros = zeros or ZeroTable()
        self._amount = _check_quantity if zeros is None else _check_rounded_quantity
        self._structs: dict[tuple[str, str], Check] = {}

    def check_for_definition(self, name: str, owner: str = "") -> Check:
        """Return the type check for the OpenAPI definition `name`.

        Error messages name `owner`, the Go struct that has a field of this type.
        """
        known = self._structs.get((name, owner))
        if known is None:
            known = self._structs[name, owner] = self._compile_definition(name, owner)
        return known

    def _compile_definition(self, name: str, owner: str) -> Check:
        definition = self._definitions.types.get(name, {})
        if name == QUANTITY:
            return _check_quantity
        if name == _RESOURCE_LIST:
            return _compile_map(
                (None, self._amount), "0", _mismatch_check(owner, "v1.ResourceList")
            )
        if name == INT_OR_STRING:
            return _int_or_string_check(owner)
        if name in (TIME, MICRO_TIME):
            return _formatted_string_check(
                scalar.normalize_time if name == TIME else scalar.normalize_micro_time,
                owner,
                "string",
            )
        if name in _SCHEMA_OR:
            return _compile_schema_union(
                _SCHEMA_OR[name], self.check_for_definition(JSON_SCHEMA, owner)
            )
        if "properties" in definition or name == _EMPTY_STRUCT:
            properties = definition.get("properties", {})
            zeros = self._zeros.for_type(name)
            written = [
                (key, _go_zero_value(properties[key], self._definitions))
                for key in zeros.written
                if properties[key].get("type") not in ("array", "object")
            ]
            if name.startswith(_CORE):
                properties = {key: _as_resource_list(each) for key, each in properties.items()}
            wrong = _mismatch_check(owner, go_type_of({"$ref": name}))
            return _compile_struct(
                self, name.rpartition(".")[2], properties, zeros.omitted, written, wrong
            )
        is_object = definition.get("type") == "object" and name != RAW_EXTENSION
        return _check_object if is_object else _accept_anything

    def compile_field(self, schema: dict[str, Any], owner: str) -> Entry:
        """Compile a field's OpenAPI `schema` into (Python type that needs no check, check).

        `owner` is the Go struct that has the field, for error messages.
        """
        if "$ref" in schema:
            return None, self.check_for_definition(schema["$ref"], owner)
        kind = schema.get("type")
        if kind == "array":
            return None, self._compile_list(schema["items"], owner)
        if kind == "object" and "additionalProperties" in schema:
            values = schema["additionalProperties"]
            zero = _go_zero_value(values, self._definitions)
            wrong = _mismatch_check(owner, go_type_of(schema))
            return None, _compile_map(self.compile_field(values, owner), zero, wrong)
        return _compile_scalar(kind, schema.get("format", ""), owner)

    def _compile_list(self, items: dict[str, Any], owner: str) -> Check:
        accepted, check = self.compile_field(items, owner)
        go_type = f"[]{go_type_of(items)}"
        zero = _go_zero_value(items, self._definitions)

        def check_list(value: Any, path: Path, report: TypeCheckReport) -> Any:
            if type(value) is not list:
                report_type_mismatch(report, value, path, owner, go_type)
                return value
            return [
                item
                if type(item) is accepted
                else (
                    _null_replacement(zero, check)
                    if item is None
                    else check(item, (path, index), report)
                )
                for index, item in enumerate(value)
            ]

        return check_list


def _compile_map(values: Entry, zero: Any, wrong: Check) -> Check:
    accepted, check = values

    def check_map(value: Any, path: Path, report: TypeCheckReport) -> Any:
        if type(value) is not dict:
            return wrong(value, path, report)
        return {
            key: item
            if type(item) is accepted
            else (
                _null_replacement(zero, check)
                if item is None
                else check(item, (path, MapKey(key)), report)
            )
            for key, item in value.items()
        }

    return check_map


def _null_replacement(zero: Any, check: Check) -> Any:
    """Return the Go zero value that replaces a JSON null.

    For a struct it is a new dict, with the fields that Go always writes.
    """
    return check(zero, None, TypeCheckReport()) if type(zero) is dict else zero


def _compile_struct(  # every value of every write passes here: no calls to spare
    compiler: TypeCheckCompiler,
    owner: str,
    properties: dict[str, Any],
    omitted: frozenset[str],
    written: Sequence[tuple[str, Any]],
    wrong: Check,
) -> Check:
    fields: dict[str, Entry] = {}

    def compile_struct_field(name: str) -> Entry:
        """Compile and cache the type check of the struct's field `name`.

        Fields are compiled at their first use, because most kinds use only a tenth of their types.
        """
        found = fields[name] = compiler.compile_field(properties[name], owner)
        return found

    known = fields.get

    def check_struct(value: Any, path: Path, report: TypeCheckReport) -> Any:
        if type(value) is not dict:
            return wrong(value, path, report)
        out = {}
        for key, item in value.items():
            found = known(key) or (compile_struct_field(key) if key in properties else None)
            if found is None:
                report.unknown.append(format_path((path, key)))
            elif type(item) is found[0]:
                if item or key not in omitted:
                    out[key] = item
            elif item is not None:
                checked = found[1](item, (path, key), report)
                if checked or (checked is not None and key not in omitted):
                    out[key] = checked
        for key, zero in written:
            if key not in out:
                out[key] = _null_replacement(zero, (known(key) or compile_struct_field(key))[1])
        return out

    return check_struct


def _compile_schema_union(other: type, schema: Check) -> Check:
    """Return a check for a field that holds a schema, or else a list or a boolean."""

    def check(value: Any, path: Path, report: TypeCheckReport) -> Any:
        if type(value) is dict:
            return schema(value, path, report)
        if other is bool and type(value) is not bool:
            report.problems.append(TypeProblem("boolean or JSON schema expected"))
        return value if type(value) is other else None

    return check


def _compile_scalar(kind: str | None, form: str, owner: str) -> Entry:
    entries: dict[str, Entry] = {
        "string": (str, _mismatch_check(owner, "string")),
        "boolean": (bool, _mismatch_check(owner, "bool")),
        "integer": (None, _integer_check(owner, form or "int64")),
        "number": (float, _number_check(owner)),
        "object": (None, _check_object),
    }
    if kind == "string" and form == "byte":
        return None, _formatted_string_check(scalar.normalize_base64, owner, "[]uint8")
    return entries.get(kind or "", (None, _accept_anything))


def _mismatch_check(owner: str, go_type: str) -> Check:
    def check(value: Any, path: Path, report: TypeCheckReport) -> Any:
        report_type_mismatch(report, value, path, owner, go_type)
        return value

    return check


def _integer_check(owner: str, go_type: str) -> Check:
    limit = 2**31 if go_type == "int32" else 2**63

    def check(value: Any, path: Path, report: TypeCheckReport) -> Any:
        if type(value) is not int or not -limit <= value < limit:
            report_type_mismatch(report, value, path, owner, go_type)
        return value

    return check


def _number_check(owner: str) -> Check:
    def check(value: Any, path: Path, report: TypeCheckReport) -> Any:
        if type(value) is not int:
            report_type_mismatch(report, value, path, owner, "float64")
        return value

    return check


def _formatted_string_check(normal: Callable[[str], str | None], owner: str, go_type: str) -> Check:
    def check(value: Any, path: Path, report: TypeCheckReport) -> Any:
        if type(value) is not str:
            report_type_mismatch(
                report, value, path, owner, go_type, unmarshaler=go_type == "string"
            )
            return value
        try:
            return normal(value)
        except ValueError as error:
            report.problems.append(TypeProblem(str(error)))
            return value

    return check


def _check_quantity(value: Any, _path: Path, report: TypeCheckReport) -> Any:
    text = value if type(value) is str else str(value) if type(value) in (int, float) else ""
    try:
        return scalar.canonical_quantity(text.strip())
    except ValueError as error:
        report.problems.append(TypeProblem(str(error)))
        return value


def _check_rounded_quantity(value: Any, path: Path, report: TypeCheckReport) -> Any:
    """Check a quantity in a ResourceList, and round it up to a multiple of `1m` as upstream."""
    amount = _check_quantity(value, path, report)
    return amount if report.problems else scalar.round_to_millis(amount)


def _as_resource_list(schema: dict[str, Any]) -> dict[str, Any]:
    is_one = schema.get("additionalProperties") == {"$ref": QUANTITY}
    return {"$ref": _RESOURCE_LIST} if is_one else schema


def _int_or_string_check(owner: str) -> Check:
    def check(value: Any, path: Path, report: TypeCheckReport) -> Any:
        if type(value) is not str and (type(value) is not int or not -(2**31) <= value < 2**31):
            report_type_mismatch(report, value, path, owner, "int32", unmarshaler=True)
        return value

    return check


def _check_object(value: Any, path: Path, report: TypeCheckReport) -> Any:
    if type(value) is not dict:
        report_type_mismatch(report, value, path, "", "map[string]interface {}")
    return value


def _accept_anything(value: Any, path: Path, report: TypeCheckReport) -> Any:  # noqa: ARG001  (a Check)
    return value


def _go_zero_value(schema: dict[str, Any], definitions: Definitions) -> Any:
    """Return what a null element of a list or map decodes to: Go's zero value."""
    resolved = definitions.resolve_ref(schema)
    name = schema.get("$ref", "")
    if name in (QUANTITY, INT_OR_STRING):
        return "0" if name == QUANTITY else 0
    if name == ANY_JSON:
        return None
    zeros: dict[str, Any] = {"string": "", "integer": 0, "number": 0, "boolean": False, "array": []}
    return zeros.get(resolved.get("type", ""), {})


class Schema:
    """Type-checks and normalises objects by their OpenAPI definitions."""

    def __init__(self, definitions: Definitions, zeros: ZeroTable | None = None) -> None:
        self.definitions = definitions
        self._compiler = TypeCheckCompiler(definitions, zeros)
        self._check_for_kind = lru_cache(256)(self._find_check)

    @classmethod
    def load(cls) -> "Schema":
        """Load a schema that does not normalise zero values or round amounts.

        A static pod's uid is a hash of the checked manifest, and must stay the same.
        """
        return cls(Definitions.load())

    def has_definition(self, kind: Kind | GVK) -> bool:
        """Tell whether the schema has an OpenAPI definition for `kind`."""
        return self.definitions.definition_name(kind) is not None

    def check_for_definition(self, name: str) -> Check:
        """Return the function that type-checks and normalises values of the definition `name`."""
        return self._compiler.check_for_definition(name)

    def normalize(
        self,
        kind: Kind | GVK,
        obj: dict[str, Any],
        field_validation: str = "Warn",
        *,
        found: Sequence[str] = (),
        refuse: "Refuse | None" = None,
        check: Check | None = None,
    ) -> tuple[dict[str, Any], list[str]]:
        """Type-check `obj`, and return a normalised copy for storage and a list of warnings.

        Args:
            kind: The kind whose OpenAPI definition applies.
            obj: The decoded body, or the result of a patch.
            field_validation: Strict refuses unknown fields, Warn (and "") drops them with a
                warning, Ignore drops them.
            found: Earlier decoding complaints, which Strict refuses too.
            refuse: Builds the error to raise; by default a 400 Bad Request.
            check: The type check for a custom resource, which has no definition here.

        Raises:
            StatusError: A value has the wrong type, or a field is unknown under Strict.
        """
        report = TypeCheckReport()
        out = (check or self._check_for_kind(kind))(obj, None, report)
        refuse = refuse or _cannot_be_handled_error
        if report.problems:
            raise refuse(kind, report.problems[0])
        messages: list[str] = []
        if report.unknown and field_validation != "Ignore":
            if check is not None:  # Kubernetes sorts only those of a custom resource
                report.unknown.sort()
            messages = [f'unknown field "{path}"' for path in report.unknown[:_MAX_UNKNOWN]]
        if field_validation == "Strict" and (found or messages):
            why = f"strict decoding error: {', '.join([*found, *messages])}"
            raise refuse(kind, TypeProblem(why))
        return out, messages

    def _find_check(self, kind: Kind | GVK) -> Check:
        name = self.definitions.definition_name(kind)
        if name is None:
            raise InternalError(f"no schema for {gvk_of(kind)}")
        return self.check_for_definition(name)


def _cannot_be_handled_error(kind: Kind | GVK, problem: TypeProblem) -> BadRequestError:
    _, version, name = gvk_of(kind)
    return BadRequestError(
        f'{name} in version "{version}" cannot be handled as a {name}: {problem.message}'
    )


@cache
def kubernetes_schema() -> Schema:
    """Return the schema of Kubernetes' types; `catalogue.get_schema` adds Wherry's own kinds."""
    return Schema(Definitions.load(), get_zero_table())
