"""Which schemas a CustomResourceDefinition may have. Pure.

A schema is structural if `properties`, `additionalProperties` and `items` alone give the type of
every value. The branches of `allOf`, `anyOf`, `oneOf` and `not` only restrict values. So pruning,
defaulting, server-side apply and CEL need not look into branches.
Source of the messages: apiextensions-apiserver, `validation` and `schema`.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

import orjson

from wherry.api.errors import Cause
from wherry.kinds.cel import validations
from wherry.kinds.cel.rule_check import PLACES_PER_STEP
from wherry.kinds.custom.pattern import compiled
from wherry.kinds.custom.structural import (
    EMBEDDED,
    HEAD,
    INT_OR_STRING,
    LIST_KEYS,
    LIST_TYPE,
    MAP_TYPE,
    PRESERVE,
    Schema,
    Structural,
)
from wherry.kinds.custom.validation import JUNCTORS, validate
from wherry.kinds.rules import fields
from wherry.kinds.schema.problem import Report

_CHOICES: Final = {
    "type": ("array", "boolean", "integer", "number", "object", "string"),
    LIST_TYPE: ("atomic", "set", "map"),
    MAP_TYPE: ("atomic", "granular"),
}
_UNSUPPORTED: Final = (
    "id", "$schema", "$ref", "additionalItems", "patternProperties", "definitions", "dependencies",
)  # fmt: skip
_NOT_IN_BRANCHES: Final = {
    **dict.fromkeys(
        ("type", "title", "description", LIST_KEYS, "x-kubernetes-validations"), "empty"
    ),
    **dict.fromkeys(("additionalProperties", "default", LIST_TYPE, MAP_TYPE), "undefined"),
    **dict.fromkeys(("nullable", PRESERVE, EMBEDDED, INT_OR_STRING), "false"),
}
_NOT_WITH_STATUS: Final = JUNCTORS | {"enum", "default", "minProperties", "maxProperties", MAP_TYPE}
"""At the root, these would tie the status to the rest of the object."""
_INT_OR_STRING: Final = [{"type": "integer"}, {"type": "string"}]
"""The one `anyOf` that may name types."""
_checked: ContextVar[dict[tuple[str, bool], list[Cause]]] = ContextVar("checked schemas")


@contextmanager
def remembering() -> Iterator[None]:
    """Within the block, each schema of one definition is checked once: ahead of its validation."""
    token = _checked.set({})
    try:
        yield
    finally:
        _checked.reset(token)


def check_schema(path: str, schema: Schema, *, has_status: bool) -> list[Cause]:
    """Return what is wrong with an `openAPIV3Schema`."""
    known = _checked.get({}).get((path, has_status))
    if known is not None:
        return known
    return [cause for step in _steps(path, schema, has_status=has_status) for cause in step]


def check_ahead(path: str, schema: Schema, *, has_status: bool) -> Iterator[None]:
    """Find the result of `check_schema` in short steps, for it to return while `remembering`."""
    checked = _checked.get()
    if (path, has_status) in checked:
        return
    wrong: list[Cause] = []
    for step in _steps(path, schema, has_status=has_status):
        wrong += step
        if len(wrong) >= fields.MOST:
            break
        yield
    checked[path, has_status] = wrong[: fields.MOST]


def _steps(path: str, schema: Schema, *, has_status: bool) -> Iterator[list[Cause]]:
    """Yield what each step finds; a stage relies on the one before."""
    found = False
    for step in _structure(path, schema, has_status=has_status):
        found = found or bool(step)
        yield step
    if found:
        return
    for step in validations.check_in_steps(path, schema):
        found = found or bool(step)
        yield step
    if not found and b'"default":' in orjson.dumps(schema):  # most large schemas have none
        yield from _defaults(path, Structural(schema, root=True))


def _structure(path: str, schema: Schema, *, has_status: bool) -> Iterator[list[Cause]]:
    wrong = list(_root(path, schema, has_status=has_status))
    for count, (at, each) in enumerate(places(path, schema), 1):
        wrong += [*_words(at, each), *_type(at, each), *_list(at, each), *_branches(at, each)]
        if each is schema or each.get(EMBEDDED):
            wrong += _head(at, each)
        if count % PLACES_PER_STEP == 0:
            yield wrong
            wrong = []
    yield wrong


def places(path: str, schema: Schema) -> Iterator[tuple[str, Schema]]:
    """Yield a schema and all that lie below it, without branches."""
    yield path, schema
    for step, child in _children(schema).items():
        yield from places(f"{path}.{step}", child)


def _children(schema: Schema) -> dict[str, Schema]:
    found = {f"properties[{name}]": each for name, each in schema.get("properties", {}).items()}
    for word in ("additionalProperties", "items"):
        if isinstance(schema.get(word), dict):
            found[word] = schema[word]
    return found


def _alternatives(schema: Schema) -> Iterator[tuple[str, Schema]]:
    for word in ("allOf", "anyOf", "oneOf"):
        if word in schema and (word, schema[word]) != ("anyOf", _INT_OR_STRING):
            yield from ((f"{word}[{index}]", each) for index, each in enumerate(schema[word]))
    if "not" in schema:
        yield "not", schema["not"]


def _must_be(path: str, schema: Schema, word: str, wanted: str, why: str) -> Iterator[Cause]:
    found, detail = schema.get(word), f"must be {wanted} {why}".strip()
    if not found:
        yield fields.required(f"{path}.{word}", detail)
    elif found != wanted:
        yield fields.invalid(f"{path}.{word}", found, detail)


def _root(path: str, schema: Schema, *, has_status: bool) -> Iterator[Cause]:
    if schema.get("type"):
        yield from _must_be(path, schema, "type", "object", "at the root")
    if schema.get("nullable"):
        yield fields.forbidden(f"{path}.nullable", "nullable cannot be true at the root")
    if "additionalProperties" in schema:
        yield fields.forbidden(f"{path}.additionalProperties", "must not be used at the root")
    for word in sorted(_NOT_WITH_STATUS.intersection(schema)) if has_status else ():
        detail = "is not allowed at the root of the schema if the status subresource is enabled"
        yield fields.forbidden(f"{path}.{word}", detail)
    for step, branch in _alternatives(schema):
        yield from _specified(path, schema, f"{path}.{step}", branch)
    yield from _top_level(path, schema.get("properties", {}))


def _top_level(path: str, properties: dict[str, Schema]) -> Iterator[Cause]:
    meta = properties.get("metadata", {})
    words = {word for word, value in meta.items() if value} - {"type", "properties", "default"}
    if words or meta.get("properties", {}).keys() - {"name", "generateName"}:
        detail = "must not specify anything other than name and generateName, but metadata is implicitly specified"
        yield fields.forbidden(f"{path}.properties[metadata]", detail)
    for name in HEAD:
        for at, each in places(f"{path}.properties[{name}]", properties.get(name, {})):
            if "default" in each:
                yield fields.forbidden(f"{at}.default", f"must not be set in top-level {name}")


def _specified(path: str, schema: Schema, at: str, branch: Schema) -> Iterator[Cause]:
    """Refuse a branch about a field that would be pruned."""
    known = _children(schema)
    for step, child in _children(branch).items():
        if step in known:
            yield from _specified(f"{path}.{step}", known[step], f"{at}.{step}", child)
        else:
            yield fields.required(f"{path}.{step}", f"because it is defined in {at}.{step}")
    for step, inner in _alternatives(branch):
        yield from _specified(path, schema, f"{at}.{step}", inner)


def _words(path: str, schema: Schema) -> Iterator[Cause]:
    """Check what holds in branches too."""
    for word, value in schema.items():
        if word in _UNSUPPORTED:
            yield fields.forbidden(f"{path}.{word}", f"{word} is not supported")
        elif value and word in _CHOICES and value not in _CHOICES[word]:
            yield fields.unsupported(f"{path}.{word}", value, _CHOICES[word])
    if schema.get("uniqueItems"):
        detail = "uniqueItems cannot be set to true since the runtime complexity becomes quadratic"
        yield fields.forbidden(f"{path}.uniqueItems", detail)
    if isinstance(schema.get("items"), list):
        yield fields.forbidden(f"{path}.items", "items must be a schema object and not an array")
    if schema.get(PRESERVE) is False:
        yield fields.invalid(f"{path}.{PRESERVE}", schema[PRESERVE], "must be true or undefined")
    if pattern := schema.get("pattern"):
        try:
            compiled(pattern)
        except ValueError as error:
            detail = f"must be a valid regular expression, but isn't: {error}"
            yield fields.invalid(f"{path}.pattern", pattern, detail)


def _type(path: str, schema: Schema) -> Iterator[Cause]:
    if schema.get(EMBEDDED):
        yield from _embedded(path, schema)
    elif not (schema.get("type") or schema.get(INT_OR_STRING) or schema.get(PRESERVE)):
        where = {"openAPIV3Schema": "at the root", "items": "for specified array items"}.get(
            path.rpartition(".")[2], "for specified object fields"
        )
        yield fields.required(f"{path}.type", f"must not be empty {where}")
    if schema.get("type") == "array" and "items" not in schema:
        yield fields.required(f"{path}.items", "must be specified")
    if schema.get("properties") and schema.get("additionalProperties", True) is not True:
        detail = "additionalProperties and properties are mutual exclusive"
        yield fields.forbidden(f"{path}.additionalProperties", detail)
    for word in (PRESERVE, EMBEDDED):
        if schema.get(word) and schema.get(INT_OR_STRING):
            detail = f"must be false if {INT_OR_STRING} is true"
            yield fields.invalid(f"{path}.{word}", schema[word], detail)
    for word, wanted in ((MAP_TYPE, "object"), (LIST_TYPE, "array")):
        if word in schema:
            yield from _must_be(path, schema, "type", wanted, f"if {word} is specified")


def _embedded(path: str, schema: Schema) -> Iterator[Cause]:
    yield from _must_be(path, schema, "type", "object", f"if {EMBEDDED} is true")
    if "additionalProperties" in schema:
        detail = f"must not be used if {EMBEDDED} is set"
        yield fields.forbidden(f"{path}.additionalProperties", detail)
    if not (schema.get(PRESERVE) or schema.get("properties")):
        detail = f"must not be empty if {EMBEDDED} is true without {PRESERVE}"
        yield fields.required(f"{path}.properties", detail)


def _head(path: str, schema: Schema) -> Iterator[Cause]:
    for name, wanted in zip(HEAD, ("string", "string", "object"), strict=True):
        if (each := schema.get("properties", {}).get(name)) is not None:
            yield from _must_be(f"{path}.properties[{name}]", each, "type", wanted, "")


def _list(path: str, schema: Schema) -> Iterator[Cause]:
    listed, items = schema.get(LIST_TYPE), schema.get("items")
    if schema.get(LIST_KEYS):
        yield from _must_be(path, schema, LIST_TYPE, "map", f"if {LIST_KEYS} is non-empty")
    if listed not in ("map", "set") or not isinstance(items, dict):
        return
    at, in_set = f"{path}.items", f"as item of a list with {LIST_TYPE}=set"
    if items.get("nullable"):
        yield fields.forbidden(f"{at}.nullable", f"cannot be nullable when {LIST_TYPE} is {listed}")
    if listed == "map":
        yield from _must_be(at, items, "type", "object", f"if parent array's {LIST_TYPE} is map")
        yield from _keys(path, schema.get(LIST_KEYS, []), items)
    elif items.get("type") == "object":
        yield from _must_be(at, items, MAP_TYPE, "atomic", in_set)
    elif LIST_TYPE in items:
        yield from _must_be(at, items, LIST_TYPE, "atomic", in_set)


def _keys(path: str, keys: list[str], items: Schema) -> Iterator[Cause]:
    listed, since = f"{path}.{LIST_KEYS}", f"this property is in {LIST_KEYS}, so it"
    if not keys:
        yield fields.required(listed, f"must not be empty if {LIST_TYPE} is map")
    if len(set(keys)) < len(keys):
        yield fields.invalid(listed, keys, "must not contain duplicate entries")
    for name in keys:
        at, key = f"{path}.items.properties[{name}]", items.get("properties", {}).get(name)
        if key is None:
            yield fields.invalid(listed, keys, "entries must all be names of item properties")
        elif key.get("type") in ("array", "object"):
            detail = f"must be a scalar type if parent array's {LIST_TYPE} is map"
            yield fields.invalid(f"{at}.type", key["type"], detail)
        elif key.get("nullable"):
            yield fields.forbidden(f"{at}.nullable", f"{since} cannot be nullable")
        elif name not in items.get("required", ()) and "default" not in key:
            detail = f"{since} must have a default or be a required property"
            yield fields.required(f"{at}.default", detail)


def _branches(path: str, schema: Schema) -> Iterator[Cause]:
    for step, branch in _alternatives(schema):
        for at, each in places(f"{path}.{step}", branch):
            yield from _words(at, each)
            for word, state in _NOT_IN_BRANCHES.items():
                if each.get(word) or (state == "undefined" and word in each):
                    yield fields.forbidden(f"{at}.{word}", f"must be {state} to be structural")
            if "metadata" in each.get("properties", ()):
                detail = "must not be specified in a nested context"
                yield fields.forbidden(f"{at}.properties[metadata]", detail)
            yield from _branches(at, each)


def _defaults(path: str, node: Structural) -> Iterator[list[Cause]]:
    """Check defaults. As upstream, those below a map are checked only in the objects that get them."""
    if "default" in node.schema:
        yield _default(f"{path}.default", node, node.schema["default"])
    for name, child in node.properties.items():
        yield from _defaults(f"{path}.properties[{name}]", child)
    if "items" in node.schema:
        yield from _defaults(f"{path}.items", node.items)


def _default(path: str, node: Structural, default: Any) -> list[Cause]:
    report = Report()
    value = node.prune(default, None, report)
    if report.problems:
        detail = f"must result in valid metadata: {report.problems[0].message}"
        return [fields.invalid(path, default, detail)]
    if report.unknown:
        return [fields.invalid(path, default, "must not have unknown fields")]
    if wrong := list(validate(node.schema, path, value)):
        return wrong
    return validations.Validator(node.schema, root=node.is_resource)(value, path=path)
