"""`x-kubernetes-validations`: what a definition may say, and what its rules refuse."""

import pytest

from wherry.kinds.cel.custom_resource_validator import Validator, check_validation_rules

INT = {"type": "integer"}
TEXT = {"type": "string"}


def obj(**properties):
    return {"type": "object", "properties": properties}


def array(items, **more):
    return {"type": "array", "items": items, **more}


def mapping(values):
    return {"type": "object", "additionalProperties": values}


def keyed(items):
    keys = {"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"]}
    return array(items, maxItems=9, **keys)


def ruled(schema, rule, **more):
    return schema | {"x-kubernetes-validations": [{"rule": rule, **more}]}


def broken(spec, value, old=None):
    schema = obj(spec=spec)
    assert check_validation_rules("", schema) == []
    causes = Validator(schema)({"spec": value}, None if old is None else {"spec": old})
    return [f"{cause.field}: {cause.message}" for cause in causes]


SET = array(INT, **{"x-kubernetes-list-type": "set"})
PAIRS = keyed(obj(k=TEXT, v=INT))


@pytest.mark.parametrize(
    ("schema", "rule", "good", "bad"),
    [
        ({"type": "number"}, "self / 2.0 > 1", 3, 2),
        (TEXT | {"format": "byte"}, "self == b'a\\x00b'", "YQBi", "YQ=="),
        (TEXT | {"format": "duration"}, "self < duration('1h')", "0.9h", "1 day"),
        (TEXT | {"format": "date"}, "self.getFullYear() == 2020", "2020-01-01", "2019-12-31"),
        (
            TEXT | {"format": "date-time"},
            "self.getHours() == 1",
            "2020-01-01T02:00:00+01:00",
            "2020-01-01T02:00:00Z",
        ),
        (TEXT, "self.endsWith('.org')", "a.org", "a.org\0.com"),
        (
            {"x-kubernetes-int-or-string": True},
            "type(self) == string ? self == '1%' : self == 1",
            "1%",
            2,
        ),
        (obj(a=INT | {"nullable": True}), "!has(self.a)", {"a": None}, {"a": 0}),
        (
            obj(**{"a-b": INT, "namespace": INT}),
            "self.a__dash__b == self.__namespace__ + self.namespace",
            {"a-b": 2, "namespace": 1},
            {"a-b": 1, "namespace": 1},
        ),
        (
            obj(a_b=mapping(INT), aB=mapping(INT)),
            "self.a_b.x == self.aB['x']",
            {"a_b": {"x": 1}, "aB": {"x": 1}},
            {"a_b": {"x": 1}, "aB": {"x": 2}},
        ),
        (
            obj(m=mapping(array(obj(b={"type": "boolean"})))),
            "self.m.x[0].b",
            {"m": {"x": [{"b": True}]}},
            {"m": {"x": [{"b": False}]}},
        ),
        (obj(_1=mapping(INT)), "has(self._1.x)", {"_1": {"x": 1}}, {"_1": {}}),
        (SET, "self == [1, 2]", [2, 1], [1, 3]),
        (array(INT), "self == [1, 2]", [1, 2], [2, 1]),
        (SET, "self + [3] + [1] == [3, 2, 1]", [2, 1], [2, 4]),
        (TEXT | {"format": "duration"}, "string(self) == '1.5s'", "1500ms", "1s"),
        (
            array(PAIRS, maxItems=2),
            "self[0] + self[1] == self[1] && self[1] + [self[0][0]] != self[1]",
            [[{"k": "x", "v": 1}, {"k": "y"}], [{"k": "y"}, {"k": "x", "v": 2}]],
            [[{"k": "z", "v": 1}], [{"k": "x", "v": 2}]],
        ),
        (SET, "size(self + [1]) == 2", [2, 1], [2, 3]),
        (
            obj(a=PAIRS, b=PAIRS),
            "(self.a + self.b).map(e, e.v) == [2]",
            {"a": [{"k": "x", "v": 1}], "b": [{"k": "x", "v": 2}]},
            {"a": [{"k": "x", "v": 1}], "b": [{"k": "y", "v": 2}]},
        ),
    ],
)
def test_values_have_the_types_of_their_schema(schema, rule, good, bad):
    assert broken(ruled(schema, rule), good) == []
    [cause] = broken(ruled(schema, rule), bad)
    assert cause.endswith(f"failed rule: {rule}")


@pytest.mark.parametrize(
    ("more", "expected"),
    [
        ({"message": "low"}, "spec: Invalid value: low"),
        ({"messageExpression": "'got ' + string(self.a)"}, "spec: Invalid value: got 1"),
        ({"messageExpression": "self.m.x", "message": "low"}, "spec: Invalid value: low"),
        ({"messageExpression": "'a\\nb'"}, "spec: Invalid value: failed rule: self.a > 1"),
        (
            {"message": "low", "reason": "FieldValueForbidden", "fieldPath": ".a"},
            "spec.a: Forbidden: low",
        ),
        (
            {"message": "low", "reason": "FieldValueRequired", "fieldPath": ".m['x.y']"},
            "spec.m[x.y]: Required value: low",
        ),
        ({"reason": "FieldValueDuplicate"}, "spec: Duplicate value"),
    ],
)
def test_failed_rule_reports_its_message_reason_and_field_path(more, expected):
    assert broken(ruled(obj(a=INT, m=mapping(TEXT)), "self.a > 1", **more), {"a": 1}) == [expected]


def test_rule_that_fails_to_evaluate_rejects_the_object():
    assert broken(ruled(obj(a=INT), "self.a > 1"), {}) == [
        'spec: Invalid value: "object": no such key: a evaluating rule: self.a > 1'
    ]


def test_each_of_several_rules_is_reported():
    rules = [
        {"rule": "self > 0 // a comment", "message": "a"},
        {"rule": "self > 1 || self == -5", "message": "b"},
        {"rule": "self >= oldSelf", "message": "c"},
        {"rule": "self != oldSelf.orValue(7)", "message": "d", "optionalOldSelf": True},
    ]
    schema = INT | {"x-kubernetes-validations": rules}
    steps = {(2, None): "", (-5, None): "a", (0, 1): "abc", (2, 3): "c", (7, None): "d"}
    assert {step: "".join(c[-1] for c in broken(schema, *step)) for step in steps} == steps


def test_root_rule_can_read_metadata_name():
    validator = Validator(ruled(obj(), "self.metadata.name == 'one'"))
    assert validator({"metadata": {"name": "one"}}) == []
    assert [cause.field for cause in validator({"metadata": {"name": "two"}})] == ["<nil>"]


def test_rule_can_be_attached_to_metadata_name():
    validator = Validator(obj(metadata=obj(name=ruled(TEXT, "self == 'one'"))))
    assert [cause.field for cause in validator({"metadata": {"name": "two"}})] == ["metadata.name"]


def test_transition_rules_pair_items_by_their_keys():
    schema = keyed(obj(k=TEXT, v=ruled(INT, "self >= oldSelf", message="shrinks")))
    new = [{"k": "new", "v": 0}, {"k": "b", "v": 1}, {"k": "a", "v": 1}]
    assert broken(schema, new) == []
    old = [{"k": "a", "v": 2}, {"k": "b", "v": 1}]
    assert broken(schema, new, old) == ["spec[2].v: Invalid value: 1: shrinks"]


def test_an_immutable_object_ignores_the_order_of_sets_but_not_unknown_fields():
    schema = ruled(obj(s=SET) | {"x-kubernetes-preserve-unknown-fields": True}, "self == oldSelf")
    assert broken(schema, {"s": [1, 2], "x": 1}, {"s": [2, 1], "x": 1}) == []
    assert broken(schema, {"s": [1, 2], "x": 1}, {"s": [1, 2], "x": 2}) != []


def test_optional_old_self_runs_on_creation():
    schema = ruled(INT, "self == oldSelf.orValue(0) + 1", optionalOldSelf=True)
    steps = [(1, None), (2, None), (3, 2), (2, 2)]
    assert [len(broken(schema, new, old)) for new, old in steps] == [0, 1, 0, 1]


def test_ratcheting_allows_an_unchanged_invalid_value():
    schema = obj(a=array(ruled(INT, "self > 0")), b=INT)
    assert broken(schema, {"a": [0], "b": 2}, {"a": [0], "b": 1}) == []
    assert len(broken(schema, {"a": [0, 1]}, {"a": [0]})) == 1


def test_no_rule_runs_after_one_that_was_too_expensive():
    schema = ruled(array(ruled(INT, "false"), maxItems=725), "self.all(x, self.all(y, x == y))")
    [cause] = broken(schema, [1] * 725)
    assert "call cost exceeds limit" in cause


@pytest.mark.parametrize(
    ("schema", "field", "message"),
    [
        (ruled(INT, " "), "rule", "rule is not specified"),
        (ruled(INT, "self = 42"), "rule", "Syntax error"),
        (ruled(obj(a=INT), "self.z == 100"), "rule", "undefined field 'z'"),
        (ruled(obj(a=INT), "self.a > '1'"), "rule", "applied to '(int, string)'"),
        (ruled(INT, "self"), "rule", "cel expression must evaluate to a bool"),
        (ruled(INT, "true ||\nfalse"), "message", "must be specified if rule contains line breaks"),
        (ruled(INT, "true", message="a\nb"), "message", "must not contain line breaks"),
        (
            ruled(INT, "true", messageExpression="1"),
            "messageExpression",
            "must evaluate to a string",
        ),
        (ruled(INT, "true", reason="Mood"), "reason", "Unsupported value"),
        (ruled(obj(a=INT), "true", fieldPath=".b"), "fieldPath", "must be a valid path"),
        (ruled(obj(a=SET), "true", fieldPath=".a[0]"), "fieldPath", "must be a valid path"),
        (ruled(INT, "true", optionalOldSelf=True), "optionalOldSelf", "oldSelf is not used"),
        (array(ruled(INT, "self == oldSelf")), "rule", "of the schema within s.properties[spec]"),
        (array(ruled(array(TEXT), "self.all(s, s == 'constant')")), "rule", "more than 100x"),
        (ruled(array(TEXT), "self.all(s, s.contains('a'))"), "rule", "exceeds budget"),
    ],
)
def test_invalid_rules_are_rejected_in_a_crd(schema, field, message):
    cause = check_validation_rules("s", obj(spec=schema))[0]
    assert cause.field.endswith(f".x-kubernetes-validations[0].{field}")
    assert message in cause.message


def test_the_costs_of_all_rules_add_up():
    each = ruled(array(INT), "self.all(n, n > 0)")
    assert check_validation_rules("s", obj(a=each)) == []
    assert check_validation_rules("s", obj(**{f"a{n}": each for n in range(20)}))[-1].field == "s"
