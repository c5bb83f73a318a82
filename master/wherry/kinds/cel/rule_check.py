"""Checks the validation rules of a CustomResourceDefinition when it is written. Pure.

Source: apiextensions-apiserver `pkg/apis/apiextensions/validation/validation.go`.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final

import orjson

from wherry.api.errors import Cause
from wherry.kinds.cel import cost, strict_checks
from wherry.kinds.cel.errors import CompileError
from wherry.kinds.cel.message import has_line_break
from wherry.kinds.cel.rule import KEYWORD, ValidationRule
from wherry.kinds.cel.types import CelType, Schema, type_of
from wherry.kinds.custom import jsonpath
from wherry.kinds.rules import fields

PLACES_PER_STEP: Final = 200
"""How many schema nodes are checked before yielding to the event loop; a schema may have tens of
thousands."""
_PER_RULE: Final = 10_000_000
_PER_SCHEMA: Final = 100_000_000
_REASONS: Final = (
    "FieldValueDuplicate",
    "FieldValueForbidden",
    "FieldValueInvalid",
    "FieldValueRequired",
)
_TOTAL: Final = f"{KEYWORD} estimated rule cost total for entire OpenAPIv3 schema"
_CONTRIBUTED: Final = (
    "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema"
)


@dataclass(frozen=True, slots=True)
class _SchemaLocation:
    path: str
    type: CelType
    count: int | None = 1
    """How many values one object can have at this schema node; None if no `maxItems` or
    `maxProperties` bounds it."""
    uncorrelatable: str = ""
    """The path of the outermost enclosing list whose items cannot be matched with old ones,
    which rules out `oldSelf`."""


def check_validation_rules(path: str, schema: Schema) -> list[Cause]:
    """Return the errors in the `x-kubernetes-validations` of `schema`, located at `path`."""
    return [cause for step in check_in_steps(path, schema) for cause in step]


def check_in_steps(path: str, schema: Schema, stored: bytes = b"") -> Iterator[list[Cause]]:
    """Check a schema's `x-kubernetes-validations`, yielding the errors rule by rule.

    A rule takes milliseconds to compile, so the caller can let the event loop run between steps.

    `stored` is the JSON of the schemas that an update replaces; their expressions may stay.
    """
    costs: dict[str, int] = {}
    for count, place in enumerate(
        _walk_schema(_SchemaLocation(path, type_of(schema, resource=True))), 1
    ):
        if count % PLACES_PER_STEP == 0:
            yield []
        for index, source in enumerate(place.type.schema.get(KEYWORD, ())):
            at = f"{place.path}.{KEYWORD}[{index}]"
            rule = ValidationRule(source, place.type)
            wrong = list(check_fields(at, source, place.type.schema))
            yield wrong or list(_check_expressions(at, rule, place, costs, stored))
    total = sum(costs.values())
    if total > _PER_SCHEMA:
        dearest = sorted(costs, key=costs.__getitem__, reverse=True)[:4]
        yield [
            fields.forbidden(at, _CONTRIBUTED) for at in dearest if costs[at] >= _PER_SCHEMA / 100
        ]
        yield [_cost_exceeded_error(path, _TOTAL, total, _PER_SCHEMA)]


def _walk_schema(place: _SchemaLocation) -> Iterator[_SchemaLocation]:
    yield place
    typ = place.type
    for name, each in typ.properties.items():
        yield from _walk_schema(replace(place, path=f"{place.path}.properties[{name}]", type=each))
    if typ.name in ("list", "map"):
        most = cost.declared_size(typ)
        count = None if most is None or place.count is None else most * place.count
        word = "items" if typ.name == "list" else "additionalProperties"
        unpaired = place.path if typ.name == "list" and typ.list_type != "map" else ""
        below = _SchemaLocation(
            f"{place.path}.{word}", typ.element_type, count, place.uncorrelatable or unpaired
        )
        yield from _walk_schema(below)


def check_fields(at: str, source: Schema, schema: Schema) -> Iterator[Cause]:
    """Yield the errors in the fields of the validation rule `source`, without compiling CEL.

    `at` is the rule's field path. `schema` need not be structural.
    """
    text = source.get("rule", "")
    message = source.get("message", "")
    if not text.strip():
        yield fields.required(f"{at}.rule", "rule is not specified")
    elif message.isspace():
        yield fields.invalid(f"{at}.message", message, "must be non-empty if specified")
    elif has_line_break(message):
        yield fields.invalid(f"{at}.message", message, "must not contain line breaks")
    elif has_line_break(text) and not message:
        detail = "message must be specified if rule contains line breaks"
        yield fields.required(f"{at}.message", detail)
    if source.get("messageExpression", "").isspace():
        detail = "messageExpression must be non-empty if specified"
        yield fields.required(f"{at}.messageExpression", detail)
    if "reason" in source and source["reason"] not in _REASONS:
        yield fields.unsupported(f"{at}.reason", source["reason"], _REASONS)
    path = source.get("fieldPath", "")
    if path.isspace():
        yield fields.invalid(f"{at}.fieldPath", path, "must be non-empty if specified")
    if "\n" in path or "\r" in path:
        yield fields.invalid(f"{at}.fieldPath", path, "must not contain line breaks")
    try:
        jsonpath.find_in_schema(schema, path)
    except ValueError:
        yield fields.invalid(f"{at}.fieldPath", path, "must be a valid path")


def _check_expressions(
    at: str, rule: ValidationRule, place: _SchemaLocation, costs: dict[str, int], stored: bytes
) -> Iterator[Cause]:
    for field in filter(rule.source.get, ("rule", "messageExpression")):
        path = f"{at}.{field}"
        try:
            checked, _ = rule.compile(field)
            if orjson.dumps(checked.text) not in stored:
                strict_checks.check_like_kubernetes(checked)
        except CompileError as error:
            detail = str(error) if field == "rule" else f"{field} {error}"
            yield fields.invalid(path, rule.source, detail)
            if field == "rule":
                yield from _check_old_self(at, rule, place, used=False)
            return
        costs[path] = cost.estimate_cost(checked, checked.root)
        if field == "rule":
            fitting = cost.REQUEST_BYTES // (cost.min_json_size(place.type) + 1)
            costs[path] *= fitting if place.count is None else place.count
            yield from _check_old_self(at, rule, place, used=checked.uses_variable("oldSelf"))
        if costs[path] > _PER_RULE:
            yield _cost_exceeded_error(path, f"estimated {field} cost", costs[path], _PER_RULE)


def _check_old_self(
    at: str, rule: ValidationRule, place: _SchemaLocation, *, used: bool
) -> Iterator[Cause]:
    if used and place.uncorrelatable:
        detail = "oldSelf cannot be used on the uncorrelatable portion of the schema within "
        yield fields.invalid(f"{at}.rule", rule.source["rule"], detail + place.uncorrelatable)
    elif not used and "optionalOldSelf" in rule.source:
        detail = "may not be set if oldSelf is not used in rule"
        yield fields.invalid(f"{at}.optionalOldSelf", rule.optional, detail)


def _cost_exceeded_error(path: str, what: str, units: int, limit: int) -> Cause:
    factor = min(units, 101 * limit) / limit
    times = "more than 100" if factor > 100 else f"{factor:.{6 if factor < 1.5 else 1}f}"
    return fields.forbidden(
        path,
        f"{what} exceeds budget by factor of {times}x (try simplifying the rule, or adding "
        "maxItems, maxProperties, and maxLength where arrays, maps, and strings are declared)",
    )
