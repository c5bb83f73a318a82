"""Validates a custom resource against its schema, with kube-openapi's messages. Pure.

The value has already been pruned and defaulted.

An update is ratcheted: a value that it leaves as it was is not checked, so that a stricter schema
does not freeze the objects that exist. Values are paired with the old ones by name in objects and
maps, and by their keys in lists of the type `map`. Other lists are unchanged only as a whole.
"""

from collections.abc import Callable, Iterator
from fractions import Fraction
from typing import Any, Final

import orjson

from wherry.api.errors import Cause
from wherry.kinds.custom.formats import FORMATS, is_known_format
from wherry.kinds.custom.regex import compile_pattern
from wherry.kinds.custom.structural import EMBEDDED, INT_OR_STRING, LIST_KEYS, LIST_TYPE, Schema
from wherry.kinds.rules import fields, names
from wherry.kinds.schema import kubernetes_schema
from wherry.kinds.schema.definitions import OBJECT_META
from wherry.kinds.schema.type_errors import TypeCheckReport

ABSENT: Final[Any] = object()
"""Stands for a missing old value, because None is JSON's null."""
JUNCTORS: Final = frozenset({"allOf", "anyOf", "oneOf", "not"})
ROOT: Final = "<nil>"
"""How upstream writes the path of the whole object."""
_TYPES: Final = {
    dict: "object",
    list: "array",
    str: "string",
    bool: "boolean",
    int: "integer",
    float: "number",
    type(None): "null",
}
_CHECKS_OF_ANY_VALUE: Final = 5
_GO_FORMATS: Final = {"integer": "int64", "number": "float64", "boolean": "", "object": ""}


def canonical_json(value: Any) -> bytes:
    """Serialize a JSON value with sorted keys, so that equal values give equal bytes."""
    return orjson.dumps(value, option=orjson.OPT_SORT_KEYS)


def json_equal(one: Any, other: Any) -> bool:
    """Compare JSON values strictly; Python's `==` alone takes `true` for 1."""
    return bool(one == other) and canonical_json(one) == canonical_json(other)


def validate(schema: Schema, path: str, value: Any, old: Any = ABSENT) -> Iterator[Cause]:
    """Yield the errors of `value` against an OpenAPI schema; parts equal to `old` are skipped."""
    if old is not ABSENT and json_equal(value, old):
        return
    actual = _TYPES[type(value)]
    wanted = "integer,string" if schema.get(INT_OR_STRING) else schema.get("type")
    fits = not wanted or actual in wanted or (wanted, actual) == ("number", "integer")
    if not fits and not (value is None and schema.get("nullable")):
        yield _wrong_type_error(schema, path, str(wanted), actual)
    if "enum" in schema:
        yield from _check_enum(schema, path, value)
    if actual in _BY_TYPE:
        yield from _BY_TYPE[actual](schema, path, value, old)
    if value is not None and not JUNCTORS.isdisjoint(schema):
        yield from _check_junctors(schema, path, value)


def _check_enum(schema: Schema, path: str, value: Any) -> Iterator[Cause]:
    if (enum := schema.get("enum")) and not any(_equals_constant(value, each) for each in enum):
        texts = [each if isinstance(each, str) else canonical_json(each).decode() for each in enum]
        yield fields.unsupported(path or ROOT, value, texts)


def _equals_constant(value: Any, constant: Any) -> bool:
    return bool(value == constant) and isinstance(value, bool) == isinstance(constant, bool)


def _wrong_type_error(schema: Schema, path: str, wanted: str, actual: str) -> Cause:
    """Return the error for a value of the wrong type; like kube-openapi, it may name `format`."""
    name = schema.get("format", "")
    if actual in _GO_FORMATS and name and is_known_format(schema.get("type", ""), name):
        return _must_be_of_type_error(path, name, _GO_FORMATS[actual])
    return _must_be_of_type_error(path, wanted, actual)


def _must_be_of_type_error(path: str, wanted: str, found: str) -> Cause:
    detail = f"{path} in body must be of type {wanted}: {canonical_json(found).decode()}"
    return fields.type_invalid(path, found, detail)


def _constraint_error(path: str, value: Any, what: str) -> Cause:
    return fields.invalid(path or ROOT, value, f"{path} in body should {what}")


def _check_string(schema: Schema, path: str, value: str, _old: Any) -> Iterator[Cause]:
    if len(value) > schema.get("maxLength", len(value)):
        yield fields.too_long(path, schema["maxLength"])
    elif len(value) < schema.get("minLength", 0):
        yield _constraint_error(path, value, f"be at least {schema['minLength']} chars long")
    elif (pattern := schema.get("pattern")) and not compile_pattern(pattern).search(value.encode()):
        yield _constraint_error(path, value, f"match '{pattern}'")
    if name := schema.get("format"):
        test = FORMATS.get(name.replace("-", ""))
        if test is not None and not test(value):
            yield _must_be_of_type_error(path, name, value)


def _check_number(schema: Schema, path: str, value: float, _old: Any) -> Iterator[Cause]:
    limit = 1 << 31 if schema.get("format") == "int32" else 1 << 63
    is_integer = isinstance(value, int) and -limit <= value < limit
    if schema.get("type") == "integer" and not is_integer:
        name = schema.get("format", "")
        how = f"with format {name}" if is_known_format("integer", name) else "(default format)"
        yield fields.invalid(ROOT, "", f"Checked value must be of type integer {how} in {path}")
    if (factor := schema.get("multipleOf")) is not None:
        if factor <= 0:
            detail = f"factor MultipleOf declared for {path} must be positive: {factor}"
            yield fields.invalid(path, factor, detail)
        elif Fraction(str(value)) % Fraction(str(factor)):  # as decimals: 0.3 is three times 0.1
            yield _constraint_error(path, value, f"be a multiple of {factor}")
    for word, sign, than in (("minimum", 1, "greater than"), ("maximum", -1, "less than")):
        if (bound := schema.get(word)) is not None:
            exclusive = schema.get(f"exclusive{word.title()}")
            # Kubernetes cuts the fraction off the bound for an integer; here only in the message.
            broken = [
                each
                for each in (bound, int(bound) if isinstance(value, int) else bound)
                if sign * value < sign * each or (exclusive and value == each)
            ]
            if bound in broken:
                how = than if exclusive else f"{than} or equal to"
                yield _constraint_error(path, value, f"be {how} {broken[-1]}")


def _check_size(path: str, size: int, least: int, most: int | None, what: str) -> Iterator[Cause]:
    if size < least:
        yield _constraint_error(path, size, f"have at least {least} {what}")
    if most is not None and size > most:
        yield fields.too_many(path or ROOT, size, most)


def _check_array(schema: Schema, path: str, value: list[Any], old: Any) -> Iterator[Cause]:
    yield from _check_size(
        path, len(value), schema.get("minItems", 0), schema.get("maxItems"), "items"
    )
    items = schema.get("items", {})
    keys = schema.get(LIST_KEYS)
    if schema.get(LIST_TYPE) not in ("map", "set"):
        for index, item in enumerate(value):
            yield from validate(items, f"{path}[{index}]", item)
        return
    paired = old if isinstance(old, list) else ()
    olds = {canonical_json(_list_item_key(item, keys)): item for item in paired}
    was_unique = len(olds) == len(paired)
    seen = set()
    for index, item in enumerate(value):
        key = canonical_json(_list_item_key(item, keys))
        before = olds.get(key, ABSENT) if keys else ABSENT
        yield from validate(items, f"{path}[{index}]", item, before)
        if was_unique and key in seen:
            yield fields.duplicate(f"{path}[{index}]", _list_item_key(item, keys))
        seen.add(key)


def _list_item_key(item: Any, keys: list[str] | None) -> Any:
    """Return the key by which an element of a `set` or `map` list must be unique."""
    if keys and isinstance(item, dict):
        return {key: item[key] for key in keys if key in item}
    return item


def _check_object(schema: Schema, path: str, value: dict[str, Any], old: Any) -> Iterator[Cause]:
    least = schema.get("minProperties", 0)
    most = schema.get("maxProperties")
    if least or most is not None:
        yield from _check_size(path, len(value), least, most, "properties")
    properties = schema.get("properties", {})
    values = schema.get("additionalProperties")
    olds = old if isinstance(old, dict) else {}
    prefix = path and f"{path}."
    for name, item in value.items():
        below = properties.get(name, values)
        if isinstance(below, dict):
            yield from validate(below, prefix + name, item, olds.get(name, ABSENT))
        elif below is False:
            yield fields.invalid(path, name, f"{prefix}{name} in body is a forbidden property")
    for name in schema.get("required", ()):
        if name not in value:
            yield fields.required(prefix + name)
    if schema.get(EMBEDDED) and path:
        yield from check_embedded(prefix, value)


def check_embedded(prefix: str, value: dict[str, Any]) -> Iterator[Cause]:
    """Check `apiVersion`, `kind` and `metadata` of a resource inside another value."""
    for name in ("apiVersion", "kind"):
        text = value.get(name)
        if text is None:
            yield fields.required(prefix + name)
        elif not isinstance(text, str):
            yield fields.invalid(prefix + name, text, "must be a string")
        elif not text:
            yield fields.invalid(prefix + name, text, "must not be empty")
        elif name == "kind":
            yield from check_kind(prefix + name, text)
        elif text.count("/") > 1:
            yield fields.invalid(prefix + name, text, f"unexpected GroupVersion string: {text}")
    # Defaults, or what an older schema let in, were not pruned as metadata.
    report = TypeCheckReport()
    meta = kubernetes_schema().check_for_definition(OBJECT_META)(
        value.get("metadata", {}), None, report
    )
    if report.problems:
        yield fields.invalid(f"{prefix}metadata", meta, report.problems[0].message)
        return
    named = meta | {"name": meta.get("name") or "optional"}
    wrong = names.validate_metadata(
        named, names.path_segment_errors, namespaced=True, any_finalizer=True
    )
    yield from (Cause(each.reason, each.message, prefix + each.field) for each in wrong)


def check_kind(path: str, kind: str) -> list[Cause]:
    """Return the errors in the name of a kind, which must be a DNS-1035 label if lower-cased."""
    reasons = ",".join(names.dns1035_label_errors(kind.lower()))
    detail = f"may have mixed case, but should otherwise match: {reasons}"
    return [fields.invalid(path, kind, detail)] if reasons else []


def _count_checks(schema: Schema, value: Any) -> int:
    """Estimate how many checks kube-openapi makes of a value, whether they pass or fail.

    Of the failed alternatives of `anyOf` or `oneOf` it reports the first with the most checks: the
    one that describes the most of the value.
    """
    count = _CHECKS_OF_ANY_VALUE + ("format" in schema)
    count += schema.get("type") == _TYPES[type(value)]
    if isinstance(value, dict):
        described = schema.get("properties", {}).items()
        count += sum(_count_checks(each, value[name]) for name, each in described if name in value)
    elif isinstance(value, list) and "items" in schema:
        count += sum(_count_checks(schema["items"], item) for item in value)
    for word in ("anyOf", "oneOf"):
        count += max((_count_checks(each, value) for each in schema.get(word, ())), default=0)
    return int(count + sum(_count_checks(each, value) for each in schema.get("allOf", ())))


def _check_junctors(schema: Schema, path: str, value: Any) -> Iterator[Cause]:
    def validate_branch(branch: Schema) -> list[Cause]:
        """Validate against one alternative; its errors do not count towards `MAX_CAUSES`."""
        return fields.collect_errors(lambda: list(validate(branch, path, value)))

    def closest_errors(word: str, tried: list[list[Cause]]) -> list[Cause]:
        counts = [_count_checks(branch, value) for branch in schema[word]]
        return tried[counts.index(max(counts))] if all(tried) else []

    def junctor_error(what: str) -> Cause:
        return fields.invalid(ROOT, "", f'"{path}" must {what}')

    if (tried := [validate_branch(each) for each in schema.get("anyOf", ())]) and all(tried):
        yield junctor_error("validate at least one schema (anyOf)")
        yield from closest_errors("anyOf", tried)
    if (tried := [validate_branch(each) for each in schema.get("oneOf", ())]) and tried.count(
        []
    ) != 1:
        found = "none valid" if all(tried) else f"{tried.count([])} valid alternatives"
        yield junctor_error(f"validate one and only one schema (oneOf). Found {found}")
        yield from closest_errors("oneOf", tried)
    if any(tried := [validate_branch(each) for each in schema.get("allOf", ())]):
        yield from (cause for causes in tried for cause in causes)
        yield junctor_error(
            f"validate all the schemas (allOf){'. None validated' if all(tried) else ''}"
        )
    if "not" in schema and not validate_branch(schema["not"]):
        yield junctor_error("not validate the schema (not)")


_BY_TYPE: Final[dict[str, Callable[[Schema, str, Any, Any], Iterator[Cause]]]] = {
    "string": _check_string,
    "integer": _check_number,
    "number": _check_number,
    "array": _check_array,
    "object": _check_object,
}
