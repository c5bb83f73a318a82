"""Schemas of custom kinds: which are taken, and how they prune, default, validate and print."""

import copy
from contextlib import suppress
from typing import Any

import pytest
import yaml
from hypothesis import example, given
from hypothesis import strategies as st

from support.apiserver.widgets import CRD, definition, version
from wherry.api.errors import StatusError
from wherry.apiserver.registry import prepare
from wherry.apiserver.verbs import ApiRequest
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.custom.formats import FORMATS
from wherry.kinds.custom.jsonpath import syntax_error
from wherry.kinds.custom.printer import columns_of
from wherry.kinds.custom.served_resources import served_resources
from wherry.kinds.custom.structural import EMBEDDED, PRESERVE, StructuralSchema
from wherry.kinds.custom.validation import json_equal, validate
from wherry.kinds.schema.type_errors import TypeCheckReport


def load(text: str) -> Any:
    return yaml.safe_load(text.replace("x-", "x-kubernetes-"))


def settled(schema: Any, value: Any) -> Any:
    structural = StructuralSchema(schema)
    return structural.apply_defaults(structural.prune(value, None, TypeCheckReport()))


def accepted(crd: Any) -> Any:
    request = ApiRequest("create", BUILT_IN[CRD])
    checked = prepare.check_types(request, crd)
    prepare.validate_for_create(
        request, prepare.prepare_for_create(request, checked, now=0, uid="u")
    )
    return checked


KEYED = (
    "{type: array, x-list-type: map, x-list-map-keys: [k], items: {properties: {v: {maximum: 1}}}}"
)
ANY_RESOURCE = {"type": "object", EMBEDDED: True, PRESERVE: True}
SETTLED = [
    ("{properties: {a: {}}}", "{a: {b: 1}, c: 2}", "{a: {}}"),
    (
        "{properties: {a: {}}, x-preserve-unknown-fields: true}",
        "{a: {b: 1}, c: [{d: null}]}",
        "{a: {}, c: [{d: null}]}",
    ),
    (
        "{properties: {a: {}, b: {default: 1}, c: {default: 1, nullable: true}}}",
        "{a: null, b: null, c: null}",
        "{b: 1, c: null}",
    ),
    ("{properties: {a: {default: {}, properties: {b: {default: 1}}}}}", "{}", "{a: {b: 1}}"),
    ("{additionalProperties: {items: {default: 1}}}", "{a: [null, 2.0], b: null}", "{a: [1, 2]}"),
    (
        "{x-embedded-resource: true}",
        "{kind: K, metadata: {name: a, b: c}, d: 1}",
        "{kind: K, metadata: {name: a}}",
    ),
]
VALUES = [
    ("{type: integer}", "1", "true", 'must be of type integer: "boolean"'),
    ("{type: integer, format: int32}", "2147483647", "2147483648", "with format int32"),
    ("{type: string, format: ipv6}", "'::1'", "1", 'must be of type ipv6: "int64"'),
    ("{maximum: 2.5}", "2.5", "3", "less than or equal to 2"),
    ("{minimum: 0.5}", "1", "0", "greater than or equal to 0.5"),
    ("{type: string, nullable: true, enum: [a]}", "a", "null", "Unsupported value: null"),
    ("{x-int-or-string: true}", "5%", "1.5", "must be of type integer,string"),
    ("{type: number, minimum: 0, exclusiveMinimum: true}", "1", "0", "should be greater than 0"),
    ("{multipleOf: 0.1}", "0.3", "0.35", "should be a multiple of 0.1"),
    ("{enum: [1, a]}", "1", "true", 'Unsupported value: true: supported values: "1", "a"'),
    ("{maxLength: 2}", "äö", "abc", "Too long"),
    (r"{pattern: '^(\pL+)+$'}", "ä", f'"{"a" * 64}\\n"', "should match"),
    (
        "{format: date-time}",
        "'2024-02-29T10:00:00.5+01:00'",
        "'2023-02-29T10:00:00Z'",
        "must be of type date-time",
    ),
    ("{items: {type: string}}", "[a]", "[null]", 'spec[0] in body must be of type string: "null"'),
    ("{minItems: 1}", "[1]", "[]", "should have at least 1 items"),
    ("{maxProperties: 0}", "{}", "{a: 1}", "Too many: 1"),
    ("{x-list-type: set}", "[1, true]", "[1, 1]", "spec[1]: Duplicate value: 1"),
    (KEYED, "[{k: a}, {k: b}]", "[{k: a}, {k: a, v: 1}]", 'Duplicate value: {"k":"a"}'),
    (
        "{oneOf: [{required: [a]}, {required: [b]}]}",
        "{a: 1}",
        "{a: 1, b: 1}",
        "Found 2 valid alternatives",
    ),
    ("{anyOf: [{required: [a]}, {required: [b]}]}", "{b: 1}", "{}", "at least one schema (anyOf)"),
    ("{allOf: [{not: {enum: [a]}}]}", "b", "a", "must not validate the schema (not)"),
    (
        "{x-embedded-resource: true}",
        "{apiVersion: v1, kind: Pod}",
        "{kind: Pod}",
        "spec.apiVersion: Required value",
    ),
]
SCHEMAS = [
    (
        "{}",
        "spec.validation.openAPIV3Schema.properties[spec].type: Required value: must not be empty",
    ),
    ("{type: array}", "items: Required value: must be specified"),
    ("{type: array, items: [{type: string}]}", "items must be a schema object and not an array"),
    ("{type: array, items: {type: 1}}", "cannot unmarshal number"),
    ("{type: object, $ref: a}", "$ref is not supported"),
    ("{type: string, pattern: '(?=a)'}", "must be a valid regular expression"),
    (
        "{type: string, anyOf: [{type: string}]}",
        "anyOf[0].type: Forbidden: must be empty to be structural",
    ),
    (
        "{type: string, default: 1}",
        'default: Invalid value: "integer":  in body must be of type string',
    ),
    ("{type: string, pattern: '*'}", "missing argument to repetition operator: `*`"),
    (
        "{type: string, not: {$schema: a}}",
        "openAPIV3Schema: Invalid value: \"\": OpenAPIV3Schema 'schema' is not",
    ),
    ("{definitions: {a: {uniqueItems: true}}}", "definitions[a].uniqueItems: Forbidden"),
    ("{x-list-type: map}", "items: Required value: must have a schema if"),
    ("{x-validations: [{}]}", "rule is not specified"),
    (
        "{type: string, x-validations: [{rule: 'size([1, 1.5]) > 0'}]}",
        "expected type 'int' but found 'double'",
    ),
    ("{type: object, default: {a: 1}}", "must not have unknown fields"),
    ("{type: integer, default: 0, x-validations: [{rule: self > 0}]}", "failed rule: self > 0"),
    (KEYED, "entries must all be names of item properties"),
]
DEFINITIONS = [
    (definition(group="example"), "should be a domain with at least one dot"),
    (definition(group="example.k8s.io"), "protected groups must have approval annotation"),
    (definition() | {"metadata": {"name": "a"}}, 'must be spec.names.plural+"."+spec.group'),
    (definition(version(storage=False)), "exactly one version marked as storage version"),
    (
        definition(version(), version("{}", "v2")),
        "spec.versions[1].schema.openAPIV3Schema.properties[spec].type",
    ),
    (definition(conversion={"strategy": "Webhook"}), "required when strategy is set to Webhook"),
    (
        definition(version(subresources={"scale": {"specReplicasPath": ".a"}})),
        "should be a json path under .spec",
    ),
    (
        definition(version(selectableFields=[{"jsonPath": ".spec"}])),
        "must point to a field of type string",
    ),
    (definition(version(selectableFields=[{"jsonPath": "a/b"}])), "expected [ or . but got: a/b"),
    (definition(version(additionalPrinterColumns=[{}])), "[0].JSONPath: Required value"),
    (
        definition(version(subresources={"scale": {"specReplicasPath": "a"}})),
        "must be a simple json path",
    ),
    (definition(conversion={}), "spec.conversion.strategy: Required value"),
    (definition(versions=[]), "spec.versions: Invalid value: null: must have exactly one"),
    (
        definition(
            conversion={"strategy": "None", "webhook": {"conversionReviewVersions": ["v1"]}}
        ),
        "conversionReviewVersions: Forbidden",
    ),
    (definition(version(name="A")), 'spec.version: Invalid value: "A"'),
    (definition(version(storage=False)), "must have at least one stored version"),
    (
        definition(version(schema={"openAPIV3Schema": ANY_RESOURCE}, subresources={"status": {}})),
        "only [Description Type Format",
    ),
    *((definition(version(yaml.dump(load(schema)))), message) for schema, message in SCHEMAS),
]
TEXTS = [
    ("byte", "YQ==", "a"),
    ("cidr", "10.0.0.1/8", "10.0.0.1"),
    ("creditcard", "4111 1111 1111 1111", "4111111111111112"),
    ("duration", "3 days", "3"),
    ("email", "Ann <a@b.test>", "a"),
    ("hostname", "a-b.test", "a-.test"),
    ("hostname", "a-bc", "1.2.3.4"),
    ("ipv4", "010.0.0.1", "1.2.3"),
    ("cidr", "01.2.3.0/024", "1.2.3.0/33"),
    ("uri", "/a b", "https://a b/"),
    ("byte", "YWI=", ""),
    ("ipv4", "10.0.0.1", "::1"),
    ("isbn", "978-0321751041", "0321751044"),
    ("mac", "0000.5e00.5301", "00:00:5e"),
    ("uri", "urn:a", "a/b"),
    ("uuid4", "0000000A-0000-4000-8000-000000000000", "0" * 32),
    ("duration", "PT5M", "P1Y"),
    ("duration", "1 hour, 30 minutes", "an hour"),
]
CELLS = [
    ('.list[?(@.type == "Ready")].count', "integer", 2),
    (".list[?(@.count<2)].type", "string", "Old"),
    (".list[-1:].count", "string", "2"),
    (".list[*].count", "boolean", None),
    (".list[2]", "string", None),
    (r".a\.test/b", "string", '["c"]'),
    ("..since", "date", "60s"),
    (".list[", "string", None),
    (".list[].type", "string", "Old"),
    (".list[?(.type == 'Ready')].count", "integer", 2),
]


@pytest.mark.parametrize(("schema", "sent", "stored"), SETTLED)
def test_unknown_fields_are_pruned_and_defaults_applied(
    schema: str, sent: str, stored: str
) -> None:
    assert json_equal(settled(load(schema), load(sent)), load(stored))


NAMES = st.sampled_from(["a", "b", "metadata"])
JSON = st.recursive(
    st.sampled_from([None, 1, 2.0, "text"]),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(NAMES, inner),
    max_leaves=4,
)


@st.composite
def schema_and_value(draw: st.DrawFn, depth: int = 3) -> tuple[Any, Any]:
    """Draw a schema, and a value that mostly has its shape, with nulls and unknown fields."""
    schema: Any = dict.fromkeys(
        draw(st.sets(st.sampled_from(["nullable", PRESERVE, EMBEDDED]))), True
    )
    value = draw(JSON)
    if depth:
        below, inner = draw(schema_and_value(depth - 1))
        word = draw(st.sampled_from(["properties", "additionalProperties", "items"]))
        schema[word] = (
            dict.fromkeys(("a", "null", "absent"), below) if word == "properties" else below
        )
        fields = {"a": inner, "null": None, draw(NAMES): value}
        value = list(fields.values()) if word == "items" else fields
    if value is not None and draw(st.booleans()):
        schema["default"] = copy.deepcopy(value)
    return schema, value


@given(schema_and_value())
@example(
    ({EMBEDDED: True, "additionalProperties": {"items": {"default": 1}}}, {"metadata": [None]})
)
def test_pruning_and_defaulting_are_idempotent(drawn: tuple[Any, Any]) -> None:
    schema, value = copy.deepcopy(drawn)
    structural = StructuralSchema(schema)
    report = TypeCheckReport()
    pruned = structural.prune(value, None, TypeCheckReport())
    assert json_equal(structural.prune(pruned, None, report), pruned)
    assert not report.unknown
    once = structural.apply_defaults(pruned)
    assert json_equal(structural.apply_defaults(copy.deepcopy(once)), once)
    assert json_equal(settled(schema, once), once)
    assert (schema, value) == drawn


@pytest.mark.parametrize(("schema", "good", "bad", "message"), VALUES)
def test_schema_violations_are_reported_unless_the_value_is_unchanged(
    schema: str, good: str, bad: str, message: str
) -> None:
    assert not list(validate(load(schema), "spec", load(good)))
    first = next(validate(load(schema), "spec", load(bad), old=load(good)))
    assert message in f"{first.field}: {first.message}"
    assert not list(validate(load(schema), "spec", load(bad), old=load(bad))), "ratcheted"


def test_ratcheting_pairs_elements_only_by_keys() -> None:
    old = load("[{k: a, v: 2}]")
    new = load("[{k: b, v: 2}, {k: a, v: 2}]")
    schema = load(KEYED)
    assert [cause.field for cause in validate(schema, "", new, old)] == ["[0].v"]
    assert len(list(validate({"items": schema["items"]}, "", new, old))) == 2


@pytest.mark.parametrize("schema", [KEYED, "{x-list-type: set}"])
def test_a_list_that_had_duplicates_can_still_change(schema: str) -> None:
    old = load("[{k: a}, {k: a}]")
    assert not list(validate(load(schema), "", [*old, {"k": "b"}], old))


@pytest.mark.parametrize(("name", "good", "bad"), TEXTS)
def test_string_formats_accept_valid_and_reject_invalid_values(
    name: str, good: str, bad: str
) -> None:
    assert (FORMATS[name](good), FORMATS[name](bad)) == (True, False)


@pytest.mark.parametrize(("crd", "message"), DEFINITIONS)
def test_invalid_crds_are_rejected(crd: Any, message: str) -> None:
    with pytest.raises(StatusError) as refused:
        accepted(crd)
    assert message in refused.value.message


def test_wrong_type_reports_both_type_and_enum_errors() -> None:
    causes = validate(load("{type: string, enum: [a]}"), "spec", 1)
    assert [each.reason for each in causes] == ["FieldValueTypeInvalid", "FieldValueNotSupported"]


def test_unchanged_stored_cel_rule_is_accepted_even_if_now_invalid() -> None:
    def ruled(rule: str, typ: str) -> Any:
        schema = {"type": typ, "x-kubernetes-validations": [{"rule": rule}]}
        crd = accepted(definition())
        crd["spec"]["versions"] = [version(yaml.dump(schema))]
        return crd

    strategy = BUILT_IN[CRD].strategy
    old = ruled("size([1, 1.5]) > 0", "string")
    assert not strategy.validate_update(ruled("size([1, 1.5]) > 0", "integer"), old)
    assert strategy.validate_update(ruled("size([1, 1.5]) > 1", "integer"), old)


@pytest.mark.parametrize(("sent", "kept"), [(["v0"], ["v0"]), ([], ["v1"])])
def test_the_status_sets_the_stored_versions(sent: list[str], kept: list[str]) -> None:
    old = accepted(definition())
    new = old | {"status": {"storedVersions": sent}}
    BUILT_IN[CRD].strategy.prepare_status(new, old)
    assert new["status"]["storedVersions"] == kept


@pytest.mark.parametrize(
    ("path", "fault"),
    [
        ("spec.validations[0].expression", ""),
        ("*", "unrecognized character in action: U+002A '*'"),
        ("10.1.2.3", "cannot parse number 10.1.2.3"),
        ("a[b]", "invalid array index b"),
        ("a[", "unterminated array"),
    ],
)
def test_field_reference_syntax_errors_are_reported(path: str, fault: str) -> None:
    assert syntax_error(path) == fault


def test_a_default_below_a_map_may_rely_on_the_defaults_of_its_fields() -> None:
    size = (
        "{type: object, default: {}, required: [a], properties: {a: {type: integer, default: 1}}}"
    )
    values = {"type": "object", "properties": {"size": load(size)}}
    schema = {"type": "object", "additionalProperties": values}
    accepted(definition(version(yaml.dump(schema))))
    assert settled(schema, {"k": {}}) == {"k": {"size": {"a": 1}}}


def damaged(value: Any) -> Any:
    """Yield the value with one part, at any depth, null or empty."""
    yield from (None, type(value)())
    if isinstance(value, dict):
        yield from (value | {key: each} for key in value for each in damaged(value[key]))
    elif isinstance(value, list):
        yield from ([each] for each in damaged(value[0]))


def test_malformed_crd_is_either_rejected_or_servable() -> None:
    column = {"name": "A", "type": "string", "jsonPath": ".spec"}
    entry = version(
        "{type: string}",
        additionalPrinterColumns=[column],
        selectableFields=[{"jsonPath": ".spec"}],
    )
    webhook = {"clientConfig": {"url": "https://a.test"}, "conversionReviewVersions": ["v1"]}
    rows = []
    for crd in damaged(definition(entry, conversion={"strategy": "Webhook", "webhook": webhook})):
        with suppress(StatusError):
            rows += served_resources(accepted(crd))
    assert {row.kind.plural for row in rows} == {"widgets"}


@pytest.mark.parametrize(("path", "typ", "cell"), CELLS)
def test_printer_column_cells_are_computed_from_json_paths(path: str, typ: str, cell: Any) -> None:
    listed = [
        {"type": "Old", "count": 1},
        {"type": "Ready", "count": 2, "since": "1970-01-01T00:00:00Z"},
    ]
    obj = {"metadata": {"name": "a"}, "list": listed, "a.test/b": ["c"]}
    assert columns_of([{"name": "C", "type": typ, "jsonPath": path}]).cells(obj, 60) == ["a", cell]


def test_string_column_tells_a_null_from_a_missing_field() -> None:
    paths = [("string", ".null"), ("string", ".missing"), ("integer", ".null")]
    columns = columns_of([{"name": "C", "type": typ, "jsonPath": path} for typ, path in paths])
    obj = {"metadata": {"name": "a"}, "null": None}
    assert columns.cells(obj, 60) == ["a", "<no value>", None, None]


def test_failed_one_of_reports_the_alternative_that_describes_the_most() -> None:
    address = {
        "type": {"enum": ["IP"]},
        "value": {"anyOf": [{"format": "ipv4"}, {"format": "ipv6"}]},
    }
    schema = {
        "oneOf": [{"properties": {"type": {"not": {"enum": ["IP"]}}}}, {"properties": address}]
    }
    *_, last = validate(schema, "spec", {"type": "IP", "value": "1.2.3"})
    assert "spec.value in body must be of type ipv4" in last.message
