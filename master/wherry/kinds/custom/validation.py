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
from wherry.kinds.custom.formats import FORMATS, is_known
from wherry.kinds.custom.pattern import compiled
from wherry.kinds.custom.structural import EMBEDDED, INT_OR_STRING, LIST_KEYS, LIST_TYPE, Schema
from wherry.kinds.rules import fields, names
from wherry.kinds.schema import kubernetes_schema
from wherry.kinds.schema.definitions import OBJECT_META
from wherry.kinds.schema.problem import Report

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
_GO_FORMATS: Final = {"integer": "int64", "number": "float64", "boolean": "", "object": ""}


def canonical(value: Any) -> bytes:
    """Serialize a JSON value with sorted keys, so that equal values give equal bytes."""
    return orjson.dumps(value, option=orjson.OPT_SORT_KEYS)


def same(one: Any, other: Any) -> bool:
    """Compare JSON values strictly; Python's `==` alone takes `true` for 1."""
    return bool(one == other) and canonical(one) == canonical(other)


def validate(schema: Schema, path: str, value: Any, old: Any = ABSENT) -> Iterator[Cause]:
    """Yield the errors of `value` against an OpenAPI schema; parts equal to `old` are skipped."""
    if old is not ABSENT and same(value, old):
        return
    actual = _TYPES[type(value)]
    wanted = "integer,string" if schema.get(INT_OR_STRING) else schema.get("type")
    fits = not wanted or actual in wanted or (wanted, actual) == ("number", "integer")
    if not fits and not (value is None and schema.get("nullable")):
        yield _wrong_type(schema, path, str(wanted), actual)
    if "enum" in schema:
        yield from _enum(schema, path, value)
    if actual in _BY_TYPE:
        yield from _BY_TYPE[actual](schema, path, value, old)
    if value is not None and not JUNCTORS.isdisjoint(schema):
        yield from _junctors(schema, path, value)


def _enum(schema: Schema, path: str, value: Any) -> Iterator[Cause]:
    if (enum := schema.get("enum")) and not any(_is_constant(value, each) for each in enum):
        texts = [each if isinstance(each, str) else canonical(each).decode() for each in enum]
        yield fields.unsupported(path or ROOT, value, texts)


def _is_constant(value: Any, constant: Any) -> bool:
    return bool(value == constant) and isinstance(value, bool) == isinstance(constant, bool)


def _wrong_type(schema: Schema, path: str, wanted: str, actual: str) -> Cause:
    """Return the error for a value of the wrong type; like kube-openapi, it may name `format`."""
    name = schema.get("format", "")
    if actual in _GO_FORMATS and name and is_known(schema.get("type", ""), name):
        return _not_of_type(path, name, _GO_FORMATS[actual])
    return _not_of_type(path, wanted, actual)


def _not_of_type(path: str, wanted: str, found: str) -> Cause:
    detail = f"{path} in body must be of type {wanted}: {canonical(found).decode()}"
    return fields.type_invalid(path, found, detail)


def _should(path: str, value: Any, what: str) -> Cause:
    return fields.invalid(path or ROOT, value, f"{path} in body should {what}")


def _string(schema: Schema, path: str, value: str, _old: Any) -> Iterator[Cause]:
    if len(value) > schema.get("maxLength", len(value)):
        yield fields.too_long(path, schema["maxLength"])
    elif len(value) < schema.get("minLength", 0):
        yield _should(path, value, f"be at least {schema['minLength']} chars long")
    elif (pattern := schema.get("pattern")) and not compiled(pattern).search(value.encode()):
        yield _should(path, value, f"match '{pattern}'")
    if name := schema.get("format"):
        test = FORMATS.get(name.replace("-", ""))
        if test is not None and not test(value):
            yield _not_of_type(path, name, value)


def _number(schema: Schema, path: str, value: float, _old: Any) -> Iterator[Cause]:
    limit = 1 << 31 if schema.get("format") == "int32" else 1 << 63
    is_integer = isinstance(value, int) and -limit <= value < limit
    if schema.get("type") == "integer" and not is_integer:
        name = schema.get("format", "")
        how = f"with format {name}" if is_known("integer", name) else "(default format)"
        yield fields.invalid(ROOT, "", f"Checked value must be of type integer {how} in {path}")
    if (factor := schema.get("multipleOf")) is not None:
        if factor <= 0:
            detail = f"factor MultipleOf declared for {path} must be positive: {factor}"
            yield fields.invalid(path, factor, detail)
        elif Fraction(str(value)) % Fraction(str(factor)):  # as decimals: 0.3 is three times 0.1
            yield _should(path, value, f"be a multiple of {factor}")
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
                yield _should(path, value, f"be {how} {broken[-1]}")


def _size(path: str, size: int, least: int, most: int | None, what: str) -> Iterator[Cause]:
    if size < least:
        yield _should(path, size, f"have at least {least} {what}")
    if most is not None and size > most:
        yield fields.too_many(path or ROOT, size, most)


def _array(schema: Schema, path: str, value: list[Any], old: Any) -> Iterator[Cause]:
    yield from _size(path, len(value), schema.get("minItems", 0), schema.get("maxItems"), "items")
    items, keys = schema.get("items", {}), schema.get(LIST_KEYS)
    if schema.get(LIST_TYPE) not in ("map", "set"):
        for index, item in enumerate(value):
            yield from validate(items, f"{path}[{index}]", item)
        return
    paired = old if isinstance(old, list) else ()
    olds = {canonical(_identity(item, keys)): item for item in paired}
    was_unique, seen = len(olds) == len(paired), set()
    for index, item in enumerate(value):
        key = canonical(_identity(item, keys))
        before = olds.get(key, ABSENT) if keys else ABSENT
        yield from validate(items, f"{path}[{index}]", item, before)
        if was_unique and key in seen:
            yield fields.duplicate(f"{path}[{index}]", _identity(item, keys))
        seen.add(key)


def _identity(item: Any, keys: list[str] | None) -> Any:
    """Return the key by which an element of a `set` or `map` list must be unique."""
    if keys and isinstance(item, dict):
        return {key: item[key] for key in keys if key in item}
    return item


def _object(schema: Schema, path: str, value: dict[str, Any], old: Any) -> Iterator[Cause]:
    least, most = schema.get("minProperties", 0), schema.get("maxProperties")
    if least or most is not None:
        yield from _size(path, len(value), least, most, "properties")
    properties, values = schema.get("properties", {}), schema.get("additionalProperties")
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
    report = Report()  # defaults, or what an older schema let in, were not pruned as metadata
    meta = kubernetes_schema().named(OBJECT_META)(value.get("metadata", {}), None, report)
    if report.problems:
        yield fields.invalid(f"{prefix}metadata", meta, report.problems[0].message)
        return
    named = meta | {"name": meta.get("name") or "optional"}
    wrong = names.validate_metadata(named, names.path_segment, namespaced=True, any_finalizer=True)
    yield from (Cause(each.reason, each.message, prefix + each.field) for each in wrong)


def check_kind(path: str, kind: str) -> list[Cause]:
    """Return the errors in the name of a kind, which must be a DNS-1035 label if lower-cased."""
    reasons = ",".join(names.dns1035_label(kind.lower()))
    detail = f"may have mixed case, but should otherwise match: {reasons}"
    return [fields.invalid(path, kind, detail)] if reasons else []


def _distance(causes: list[Cause]) -> int:
    """Count the errors below the root field, to rank the alternatives of `anyOf` or `oneOf`."""
    return sum(cause.field != ROOT for cause in causes)


def _junctors(schema: Schema, path: str, value: Any) -> Iterator[Cause]:
    def attempt(branch: Schema) -> list[Cause]:
        """Validate against one alternative; its errors do not count towards `MAX_CAUSES`."""
        return fields.collect(lambda: list(validate(branch, path, value)))

    def must(what: str) -> Cause:
        return fields.invalid(ROOT, "", f'"{path}" must {what}')

    if (tried := [attempt(each) for each in schema.get("anyOf", ())]) and all(tried):
        yield must("validate at least one schema (anyOf)")
        yield from min(tried, key=_distance)
    if (tried := [attempt(each) for each in schema.get("oneOf", ())]) and tried.count([]) != 1:
        found = "none valid" if all(tried) else f"{tried.count([])} valid alternatives"
        yield must(f"validate one and only one schema (oneOf). Found {found}")
        yield from min(tried, key=_distance)
    if any(tried := [attempt(each) for each in schema.get("allOf", ())]):
        yield from (cause for causes in tried for cause in causes)
        yield must(f"validate all the schemas (allOf){'. None validated' if all(tried) else ''}")
    if "not" in schema and not attempt(schema["not"]):
        yield must("not validate the schema (not)")


_BY_TYPE: Final[dict[str, Callable[[Schema, str, Any, Any], Iterator[Cause]]]] = {
    "string": _string,
    "integer": _number,
    "number": _number,
    "array": _array,
    "object": _object,
}
