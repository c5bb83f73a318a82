"""Validates the `openAPIV3Schema` of a CustomResourceDefinition. Pure.

A schema is structural if `properties`, `additionalProperties` and `items` alone give the type of
every value. The branches of `allOf`, `anyOf`, `oneOf` and `not` only restrict values. So pruning,
defaulting, server-side apply and CEL need not look into branches.
Source of the messages: apiextensions-apiserver, `validation` and `schema`.
"""

from collections.abc import Generator, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Final

import orjson

from wherry.api.errors import Cause
from wherry.kinds.cel import custom_resource_validator
from wherry.kinds.cel.rule import KEYWORD
from wherry.kinds.cel.rule_check import PLACES_PER_STEP, check_fields
from wherry.kinds.custom.regex import compile_pattern
from wherry.kinds.custom.structural import (
    EMBEDDED,
    HEAD,
    INT_OR_STRING,
    LIST_KEYS,
    LIST_TYPE,
    MAP_TYPE,
    PRESERVE,
    Schema,
    StructuralSchema,
)
from wherry.kinds.custom.validation import ROOT, check_embedded, validate
from wherry.kinds.rules import fields
from wherry.kinds.schema.type_errors import TypeCheckReport

_CHOICES: Final = {
    "type": ("array", "boolean", "integer", "number", "object", "string"),
    LIST_TYPE: ("atomic", "set", "map"),
    MAP_TYPE: ("atomic", "granular"),
}
_UNSUPPORTED: Final = (
    "id", "$ref", "additionalItems", "patternProperties", "definitions", "dependencies",
)  # fmt: skip
_NOT_IN_BRANCHES: Final = {
    **dict.fromkeys(("type", "title", "description", LIST_KEYS, KEYWORD), "empty"),
    **dict.fromkeys(("additionalProperties", "default", LIST_TYPE, MAP_TYPE), "undefined"),
    **dict.fromkeys(("nullable", PRESERVE, EMBEDDED, INT_OR_STRING), "false"),
}
_WITH_STATUS: Final = (
    "description", "type", "format", "title", "maximum", "exclusiveMaximum", "minimum",
    "exclusiveMinimum", "maxLength", "minLength", "pattern", "maxItems", "minItems", "uniqueItems",
    "multipleOf", "required", "items", "properties", "externalDocs", "example", PRESERVE, KEYWORD,
)  # fmt: skip
"""The keywords allowed at the root of a schema with the status subresource; others could tie the
status to the rest of the object."""
_EMPTY: Final = "empty"
"""Marks an unsupported keyword whose value is empty, so that the structural checks can still
run."""
_GO_NAMES: Final = {PRESERVE: "XPreserveUnknownFields", KEYWORD: "XValidations"}
_INT_OR_STRING: Final = [{"type": "integer"}, {"type": "string"}]
"""The only `anyOf` in which a structural schema may name types: that of
`x-kubernetes-int-or-string`."""
_checked: ContextVar[dict[tuple[str, bool], list[Cause]]] = ContextVar("checked schemas")


@contextmanager
def caching_schema_errors() -> Iterator[None]:
    """Cache, within the `with` block, the errors that `precheck_schema` finds in CRD schemas.

    Each schema of a request is then checked only once.
    """
    token = _checked.set({})
    try:
        yield
    finally:
        _checked.reset(token)


@dataclass(frozen=True, slots=True)
class SubmittedSchema:
    """An `openAPIV3Schema` of a CRD that is being created or updated, with its field path.

    `has_status` says that the version has the status subresource. `stored` is the JSON of the
    schemas that the update replaces.
    """

    path: str
    schema: Schema
    has_status: bool
    stored: bytes


def check_schema(written: SubmittedSchema) -> list[Cause]:
    """Return the field errors of a CRD's schema, from the cache if `precheck_schema` has run."""
    known = _checked.get({}).get((written.path, written.has_status))
    return (
        [cause for step in _check_in_steps(written) for cause in step] if known is None else known
    )


def precheck_schema(written: SubmittedSchema) -> Iterator[None]:
    """Check a CRD's schema in short steps, and cache the errors for `check_schema`."""
    checked = _checked.get()
    key = (written.path, written.has_status)
    if key in checked:
        return
    wrong: list[Cause] = []
    for step in _check_in_steps(written):
        wrong += step
        if len(wrong) >= fields.MAX_CAUSES:
            break
        yield
    checked[key] = wrong[: fields.MAX_CAUSES]


def _check_in_steps(written: SubmittedSchema) -> Iterator[list[Cause]]:
    """Check a CRD's schema step by step, yielding each step's errors.

    The stages are keywords, structure, defaults and CEL rules; an error can skip the later stages.
    """
    path = written.path
    schema = written.schema
    at_root = list(_check_root_with_status(path, schema)) if written.has_status else []
    if schema.get("nullable"):
        at_root.append(fields.forbidden(f"{path}.nullable", "nullable cannot be true at the root"))
    yield at_root
    words: set[str] = set()
    is_clean = yield from _run_check_steps(_check_keywords(path, schema, words))
    if "$schema" in words and is_clean and not at_root:
        yield [fields.invalid(path, "", "OpenAPIV3Schema 'schema' is not supported")]
    if words - {_EMPTY}:
        return
    is_structural = yield from _run_check_steps(_check_structural(path, schema))
    if words or not is_structural:
        return
    has_defaults = b'"default":' in orjson.dumps(schema)  # most large schemas have none
    if has_defaults and not (
        yield from _run_check_steps(_check_defaults(path, StructuralSchema(schema, root=True)))
    ):
        return
    if is_clean:
        yield from custom_resource_validator.check_in_steps(path, schema, written.stored)


def _run_check_steps(steps: Iterator[list[Cause]]) -> Generator[list[Cause], None, bool]:
    """Yield the errors of each step, and return whether there were none."""
    found = False
    for step in steps:
        found = found or bool(step)
        yield step
    return not found


def _check_keywords(path: str, schema: Schema, refused: set[str]) -> Iterator[list[Cause]]:
    """Yield errors in the keywords of a CRD's schema; add unsupported keywords to `refused`."""
    wrong = list(_forbid_meta_defaults(path, schema))
    for count, (at, each) in enumerate(walk_all_nodes(path, schema), 1):
        for word, cause in _unsupported_keyword_errors(at, each):
            is_empty = each[word] in ("", [], {}) and word != "additionalItems"
            refused.add(_EMPTY if is_empty else word)
            wrong.append(cause)
        if "$schema" in each:
            refused.add("$schema")
        wrong += [*_check_keyword_values(at, each), *_check_list_type(at, each)]
        if count % PLACES_PER_STEP == 0:
            yield wrong
            wrong = []
    yield wrong


def _check_structural(path: str, schema: Schema) -> Iterator[list[Cause]]:
    wrong = list(_check_root(path, schema))
    for count, (at, each) in enumerate(walk_structural_nodes(path, schema), 1):
        wrong += [
            *_check_pattern(at, each),
            *_check_type(at, each),
            *_check_junctor_branches(at, each),
        ]
        if each is schema or each.get(EMBEDDED):
            wrong += _check_meta_properties(at, each)
        if count % PLACES_PER_STEP == 0:
            yield wrong
            wrong = []
    yield wrong


def walk_all_nodes(path: str, schema: Schema) -> Iterator[tuple[str, Schema]]:
    """Yield the path and schema of every node, even in `anyOf` etc. and unsupported keywords."""
    yield path, schema
    below = _child_schemas(schema) | dict(_junctor_branches(schema))
    for word in ("definitions", "dependencies"):
        below |= {f"{word}[{name}]": each for name, each in schema.get(word, {}).items()}
    if isinstance(schema.get("items"), list):
        below |= {f"items[{index}]": each for index, each in enumerate(schema["items"])}
    for step, child in below.items():
        if isinstance(child, dict):
            yield from walk_all_nodes(f"{path}.{step}", child)


def walk_structural_nodes(path: str, schema: Schema) -> Iterator[tuple[str, Schema]]:
    """Yield path and schema of every node, except inside `allOf`, `anyOf`, `oneOf` and `not`."""
    yield path, schema
    for step, child in _child_schemas(schema).items():
        yield from walk_structural_nodes(f"{path}.{step}", child)


def _child_schemas(schema: Schema) -> dict[str, Schema]:
    found = {f"properties[{name}]": each for name, each in schema.get("properties", {}).items()}
    for word in ("additionalProperties", "items"):
        if isinstance(schema.get(word), dict):
            found[word] = schema[word]
    return found


def _junctor_branches(schema: Schema) -> Iterator[tuple[str, Schema]]:
    for word in ("allOf", "anyOf", "oneOf"):
        if word in schema and (word, schema[word]) != ("anyOf", _INT_OR_STRING):
            yield from ((f"{word}[{index}]", each) for index, each in enumerate(schema[word]))
    if "not" in schema:
        yield "not", schema["not"]


def _require_keyword_value(
    path: str, schema: Schema, word: str, wanted: str, why: str
) -> Iterator[Cause]:
    found = schema.get(word)
    detail = f"must be {wanted} {why}"
    if not found:
        yield fields.required(f"{path}.{word}", detail)
    elif found != wanted:
        yield fields.invalid(f"{path}.{word}", found, detail)


def _check_root_with_status(path: str, schema: Schema) -> Iterator[Cause]:
    why = "at the root of the schema if the status subresource is enabled"
    others = schema.keys() - _WITH_STATUS
    if schema.get("type", "object") != "object" and others.isdisjoint(("id", "$schema", "$ref")):
        detail = f'only "object" is allowed as the type {why}'
        yield fields.invalid(f"{path}.type", schema["type"], detail)
    elif others:
        allowed = " ".join(_GO_NAMES.get(word, word[0].upper() + word[1:]) for word in _WITH_STATUS)
        found = {word: schema[word] for word in sorted(others)}
        yield fields.invalid(path, found, f"only [{allowed}] fields are allowed {why}")


def _check_root(path: str, schema: Schema) -> Iterator[Cause]:
    if schema.get("type"):
        yield from _require_keyword_value(path, schema, "type", "object", "at the root")
    if "additionalProperties" in schema:
        yield fields.forbidden(f"{path}.additionalProperties", "must not be used at the root")
    for step, branch in _junctor_branches(schema):
        yield from _check_branch_fields_defined(path, schema, f"{path}.{step}", branch)
    meta = schema.get("properties", {}).get("metadata", {})
    words = {word for word, value in meta.items() if value} - {"type", "properties", "default"}
    if words or meta.get("properties", {}).keys() - {"name", "generateName"}:
        detail = (
            "must not specify anything other than name and generateName, but metadata is "
            "implicitly specified"
        )
        yield fields.forbidden(f"{path}.properties[metadata]", detail)


def _forbid_meta_defaults(path: str, schema: Schema) -> Iterator[Cause]:
    properties = schema.get("properties", {})
    for name in HEAD:
        for at, each in walk_all_nodes(f"{path}.properties[{name}]", properties.get(name, {})):
            if "default" in each:
                yield fields.forbidden(f"{at}.default", f"must not be set in top-level {name}")


def _check_branch_fields_defined(
    path: str, schema: Schema, at: str, branch: Schema
) -> Iterator[Cause]:
    """Refuse a field that `anyOf` or the like mentions but the enclosing schema does not define."""
    known = _child_schemas(schema)
    for step, child in _child_schemas(branch).items():
        if step == "additionalProperties":
            continue  # no branch may have it
        if step in known:
            yield from _check_branch_fields_defined(
                f"{path}.{step}", known[step], f"{at}.{step}", child
            )
        else:
            yield fields.required(f"{path}.{step}", f"because it is defined in {at}.{step}")
    for step, inner in _junctor_branches(branch):
        yield from _check_branch_fields_defined(path, schema, f"{at}.{step}", inner)


def _unsupported_keyword_errors(path: str, schema: Schema) -> Iterator[tuple[str, Cause]]:
    for word in filter(schema.__contains__, _UNSUPPORTED):
        yield word, fields.forbidden(f"{path}.{word}", f"{word} is not supported")
    if isinstance(schema.get("items"), list):
        detail = "items must be a schema object and not an array"
        yield "items", fields.forbidden(f"{path}.items", detail)
    if (preserves := schema.get(PRESERVE)) is False:
        yield PRESERVE, fields.invalid(f"{path}.{PRESERVE}", preserves, "must be true or undefined")


def _check_keyword_values(path: str, schema: Schema) -> Iterator[Cause]:
    for word, choices in _CHOICES.items():
        if word in schema and schema[word] not in choices:
            yield fields.unsupported(f"{path}.{word}", schema[word], choices)
    if schema.get("type") == "null":
        detail = "type cannot be set to null, use nullable as an alternative"
        yield fields.forbidden(f"{path}.type", detail)
    if schema.get("uniqueItems"):
        detail = "uniqueItems cannot be set to true since the runtime complexity becomes quadratic"
        yield fields.forbidden(f"{path}.uniqueItems", detail)
    if schema.get("properties") and schema.get("additionalProperties", True) is not True:
        detail = "additionalProperties and properties are mutual exclusive"
        yield fields.forbidden(f"{path}.additionalProperties", detail)
    for word, wanted in ((MAP_TYPE, "object"), (LIST_TYPE, "array")):
        if word in schema:
            yield from _require_keyword_value(
                path, schema, "type", wanted, f"if {word} is specified"
            )
    for index, rule in enumerate(schema.get(KEYWORD, ())):
        yield from check_fields(f"{path}.{KEYWORD}[{index}]", rule, schema)


def _check_pattern(path: str, schema: Schema) -> Iterator[Cause]:
    if pattern := schema.get("pattern"):
        try:
            compile_pattern(pattern)
        except ValueError as error:
            detail = f"must be a valid regular expression, but isn't: {error}"
            yield fields.invalid(f"{path}.pattern", pattern, detail)


def _check_type(path: str, schema: Schema) -> Iterator[Cause]:
    if schema.get(EMBEDDED):
        yield from _check_embedded_resource(path, schema)
    elif not (schema.get("type") or schema.get(INT_OR_STRING) or schema.get(PRESERVE)):
        where = {"openAPIV3Schema": "at the root", "items": "for specified array items"}.get(
            path.rpartition(".")[2], "for specified object fields"
        )
        yield fields.required(f"{path}.type", f"must not be empty {where}")
    if schema.get("type") == "array" and "items" not in schema:
        yield fields.required(f"{path}.items", "must be specified")
    for word in (PRESERVE, EMBEDDED):
        if schema.get(word) and schema.get(INT_OR_STRING):
            detail = f"must be false if {INT_OR_STRING} is true"
            yield fields.invalid(f"{path}.{word}", schema[word], detail)


def _check_embedded_resource(path: str, schema: Schema) -> Iterator[Cause]:
    yield from _require_keyword_value(path, schema, "type", "object", f"if {EMBEDDED} is true")
    if "additionalProperties" in schema:
        detail = f"must not be used if {EMBEDDED} is set"
        yield fields.forbidden(f"{path}.additionalProperties", detail)
    if not (schema.get(PRESERVE) or schema.get("properties")):
        detail = f"must not be empty if {EMBEDDED} is true without {PRESERVE}"
        yield fields.required(f"{path}.properties", detail)


def _check_meta_properties(path: str, schema: Schema) -> Iterator[Cause]:
    for name, wanted in zip(HEAD, ("string", "string", "object"), strict=True):
        each = schema.get("properties", {}).get(name)
        if each is not None and (found := each.get("type", "")) != wanted:
            yield fields.invalid(f"{path}.properties[{name}].type", found, f"must be {wanted}")


def _check_list_type(path: str, schema: Schema) -> Iterator[Cause]:
    listed = schema.get(LIST_TYPE)
    items = schema.get("items")
    if schema.get(LIST_KEYS):
        yield from _require_keyword_value(
            path, schema, LIST_TYPE, "map", f"if {LIST_KEYS} is non-empty"
        )
    if listed == "map":
        if not schema.get(LIST_KEYS):
            yield fields.required(f"{path}.{LIST_KEYS}", f"must not be empty if {LIST_TYPE} is map")
        if items is None:
            yield fields.required(f"{path}.items", f"must have a schema if {LIST_TYPE} is map")
    if listed not in ("map", "set") or not isinstance(items, dict):
        return
    at = f"{path}.items"
    in_set = f"as item of a list with {LIST_TYPE}=set"
    if items.get("nullable"):
        yield fields.forbidden(f"{at}.nullable", f"cannot be nullable when {LIST_TYPE} is {listed}")
    if listed == "map":
        yield from _require_keyword_value(
            at, items, "type", "object", f"if parent array's {LIST_TYPE} is map"
        )
        yield from _check_list_map_keys(path, schema.get(LIST_KEYS, []), items)
    elif items.get("type") == "object":
        yield from _require_keyword_value(at, items, MAP_TYPE, "atomic", in_set)
    elif LIST_TYPE in items:
        yield from _require_keyword_value(at, items, LIST_TYPE, "atomic", in_set)


def _check_list_map_keys(path: str, keys: list[str], items: Schema) -> Iterator[Cause]:
    listed = f"{path}.{LIST_KEYS}"
    since = f"this property is in {LIST_KEYS}, so it"
    if len(set(keys)) < len(keys):
        yield fields.invalid(listed, keys, "must not contain duplicate entries")
    for name in keys:
        at = f"{path}.items.properties[{name}]"
        key = items.get("properties", {}).get(name)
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


def _check_junctor_branches(path: str, schema: Schema) -> Iterator[Cause]:
    for step, branch in _junctor_branches(schema):
        for at, each in walk_structural_nodes(f"{path}.{step}", branch):
            if ".additionalProperties" in at.removeprefix(path):
                continue  # it is refused as a whole
            yield from _check_pattern(at, each)
            for word, state in _NOT_IN_BRANCHES.items():
                if each.get(word) or (state == "undefined" and _has_keyword(each, word)):
                    yield fields.forbidden(f"{at}.{word}", f"must be {state} to be structural")
            if "metadata" in each.get("properties", ()):
                detail = "must not be specified in a nested context"
                yield fields.forbidden(f"{at}.properties[metadata]", detail)
            yield from _check_junctor_branches(at, each)


def _has_keyword(schema: Schema, word: str) -> bool:
    return word in schema and (word, schema[word]) != ("additionalProperties", False)


def _check_defaults(path: str, node: StructuralSchema) -> Iterator[list[Cause]]:
    """Yield the errors in a CRD schema's `default` values.

    As in Kubernetes, defaults below `additionalProperties` are checked only in objects that get
    them.
    """
    if "default" in node.schema:
        yield _check_default(f"{path}.default", node, node.schema["default"])
    for name, child in node.properties.items():
        yield from _check_defaults(f"{path}.properties[{name}]", child)
    if "items" in node.schema:
        yield from _check_defaults(f"{path}.items", node.items)


def _check_default(path: str, node: StructuralSchema, default: Any) -> list[Cause]:
    report = TypeCheckReport()
    value = node.prune(default, None, report)
    if report.problems:
        detail = f"must result in valid metadata: {report.problems[0].message}"
        return [fields.invalid(path, default, detail)]
    if report.unknown:
        return [fields.invalid(path, default, "must not have unknown fields")]
    is_whole = node.is_resource and isinstance(value, dict)
    wrong = list(check_embedded("", value)) if is_whole else []
    if wrong := wrong or list(validate(node.schema, "", value)):
        return [
            Cause(
                each.reason,
                each.message,
                path if each.field in ("", ROOT) else f"{path}.{each.field}",
            )
            for each in wrong
        ]
    return custom_resource_validator.Validator(node.schema, root=node.is_resource)(value, path=path)
