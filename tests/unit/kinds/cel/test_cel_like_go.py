"""Expressions for which the engine alone gives another result than kube-apiserver."""

from itertools import product

import orjson
import pytest

from wherry.api import kinds
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.cel.admission import ANYTHING, Compiler
from wherry.kinds.cel.cost import CostBudget
from wherry.kinds.cel.custom_resource_validator import Validator, check_in_steps
from wherry.kinds.cel.errors import CompileError, ExpressionError
from wherry.kinds.cel.program import Activation
from wherry.kinds.rules.ratchet import drop_ratcheted_errors

OBJECT = {"l": [1, 2], "a": "me", "b": "me", "n": None, "m": {"k": 1}, "long": list(range(120))}
VARIABLES = {
    "no": "false",
    "m": "object.m",
    "bad": "object.nothing",
    "same": "object.a == object.b",
}


def run(text):
    spec = {"variables": [{"name": k, "expression": v} for k, v in VARIABLES.items()]}
    activation = Activation({"object": OBJECT, "oldObject": None, "namespaceObject": None})
    return Compiler(spec).compile(text, ANYTHING).evaluate(activation, CostBudget())


@pytest.mark.parametrize("loop", ["object.l.exists(x, x == 1)", "!object.l.all(i, x, x == 2)"])
@pytest.mark.parametrize(
    "after",
    [
        "object.a == object.b",
        "object.a + object.b == 'meme'",
        "object.a.matches(object.b)",
        "!isQuantity(object.a)",
        "cel.bind(x, object.a, x) == 'me'",
        "variables.same",
    ],
)
def test_a_loop_that_ends_early_does_not_change_what_follows(loop, after):
    assert run(f"{loop} && {after}") is True


def test_a_rule_whose_loop_ends_early_does_not_let_the_next_rule_pass():
    text = {"type": "string"}
    properties = {"l": {"type": "array", "items": {"type": "integer"}}, "a": text, "b": text}
    rules = [{"rule": "self.l.exists(x, x == 1)"}, {"rule": "self.a != self.b"}]
    schema = {"type": "object", "properties": properties, "x-kubernetes-validations": rules}
    [cause] = Validator(schema)(OBJECT)
    assert "self.a != self.b" in cause.message


def test_lone_minus_sign_is_not_a_quantity():
    assert run("['-', '', 'Mi', '-.'].map(text, isQuantity(text))") == [False, False, True, True]


VALUES = {
    "object.long.all(i, x, object.long.exists(j, y, x == y))": True,
    "cel.bind(x, object.nothing, 1)": 1,
    "!has(variables.no) || variables.no": False,
    "'ü' != '' && has( // variables\n (variables) . m) && has(variables.m.k)": True,
    "[{'a': 1}].map(variables, has(variables.no))": [False],
    "variables.?no.orValue(true)": False,
    "[has(oldObject.spec), has(namespaceObject.spec), has(object.a.b), has(object.?n.b)]": [False]
    * 4,
    "[oldObject.?a.?b.orValue(1), object.?n.b.orValue(1), object.n[?0].orValue(1)]": [1] * 3,
    "object.?l[2].hasValue()": False,
    "object.n in object.m": False,
    "['aü'.indexOf('a', 3), 'aü'.lastIndexOf('a', 2), 'aü'.indexOf('', 5)]": [-1, -1, 5],
    "[''.split(''), ''.split('', 2), ''.split(',')]": [[], [], [""]],
    "object.?l[0].a.hasValue()": False,
    "['1Gi', '1', '1000m', '1.0', '1.5Gi', '1.5k'].filter(q, quantity(q).isInteger())": [
        "1Gi",
        "1",
        "1.5k",
    ],
    "[quantity('1')] == [dyn(quantity('1000m'))]": True,
    "[quantity('0m').add(1).isInteger(), quantity('500m').add(quantity('500m')).isInteger()]": [
        True,
        False,
    ],
    "quantity('0.1n') == quantity('1n') && quantity('9Ei') == quantity('8Ei')": True,
    "[[1u].max(), dyn([1u, 2u]).sum()].all(n, type(n) == uint)": True,
    "int([duration('1ns'), duration('2ns')].sum())": 3,
    "[duration('1ns'), duration('2ns')].indexOf(duration('2ns'))": 1,
    "dyn([1]).indexOf(true)": -1,
    "dyn(duration('1.5s')).getMilliseconds()": 1500,
    "[bool('T'), double('0x1p4'), int(duration(dyn('1µs')))]": [True, 16.0, 1000],
    "[string(1.0 / 0.0), '%s'.format([1234567.25])]": ["+Inf", "1.23456725e+06"],
    "['http://a#f', 'http://%41/', 'http://[a]/', '*'].filter(u, isURL(u))": ["*"],
    "url('/?a=1;b=2&c=%zz&d=+').getQuery()": {"d": [" "]},
}


@pytest.mark.parametrize(("text", "value"), VALUES.items())
def test_expression_results_match_kube_apiserver(text, value):
    assert run(text) == value


@pytest.mark.parametrize(
    "text",
    [
        "has(variables.bad)",
        "has(object.l.a)",
        "has(object.nothing.a)",
        "'abc'.substring(4, 3)",
        "int(dyn(' 1'))",
        "uint(dyn('+1'))",
        "double(dyn('0x10'))",
        "timestamp(dyn('2024-1-1T0:0:0Z'))",
        "duration(dyn('3000000h'))",
        "[9223372036854775807, 1, -1].sum()",
        "'%d'.format([dyn(1.5)])",
        "object.m[?object.n].hasValue()",
    ],
)
def test_runtime_errors_match_kube_apiserver(text):
    with pytest.raises(ExpressionError) as raised:
        run(text)
    assert not isinstance(raised.value, CompileError)


def test_a_presence_test_of_an_undefined_variable_does_not_compile():
    with pytest.raises(CompileError, match=r"undefined field 'x'\n \| has\(variables.x\)"):
        run("has(variables.x)")


@pytest.mark.parametrize("text", ["", "abc", "üaü"])
def test_substring_takes_every_range_within_the_string(text):
    for start, end in product(range(len(text) + 1), repeat=2):
        if start <= end:
            assert run(f"'{text}'.substring({start}, {end})") == text[start:end]


@pytest.mark.parametrize(
    "rule",
    [
        "self.a.at != self.later.at && self.a != self.later",
        "self.a.wait == duration('1ns')",
        "self.a == self.b && self.a != self.nulled",
        "self.a.set in [self.b.set] && [self.a.set] == [self.b.set]",
        "(has(self.a) ? self.a.set : []) == self.b.set",
        "self.?a.set.orValue([]) == self.?b.set.orValue([]) && self.?a == self.?b",
        "[self.a].indexOf(self.b) == 0 && sets.contains([self.a], [self.b])",
        "self.a.set.map(x, x) != self.b.set && !(self.a.set in [[1, 3]])",
    ],
)
def test_custom_objects_keep_nanoseconds_nulls_and_list_types(rule):
    fields = {
        "at": {"type": "string", "format": "date-time"},
        "wait": {"type": "string", "format": "duration"},
        "note": {"type": "string", "nullable": True},
        "set": {"type": "array", "items": {"type": "integer"}, "x-kubernetes-list-type": "set"},
    }
    schema = {
        "type": "object",
        "additionalProperties": {"type": "object", "properties": fields},
        "x-kubernetes-validations": [{"rule": rule}],
    }
    a = {"at": "2024-01-01T00:00:00.000000001Z", "wait": "1ns", "set": [1, 2]}
    value = {
        "a": a,
        "b": a | {"set": [2, 1]},
        "later": a | {"at": "2024-01-01T00:00:00.000000002Z"},
        "nulled": a | {"note": None},
    }
    assert Validator(schema, root=False)(value) == []


@pytest.mark.parametrize(
    "text",
    [
        "true || int('a') == 1",
        "true || uint(int('-1')) == 1u",
        "int(' 1') == 1",
        "timestamp('2024-1-1T0:0:0Z').getFullYear() == 2024",
        "duration('3000000h') > duration('1h')",
        "'%.1f'.format([1]) == '1.0'",
        "true || '%q'.format([1]) == ''",
    ],
)
def test_bad_constant_is_rejected_in_new_expressions_but_kept_in_stored_ones(text):
    assert run(text) is True

    rule = dict.fromkeys(("apiGroups", "apiVersions", "resources", "operations"), ("*",))
    spec = {"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": text}]}
    policy = orjson.loads(orjson.dumps({"metadata": {"name": "p"}, "spec": spec}))
    strategy = BUILT_IN[kinds.VALIDATING_ADMISSION_POLICY].strategy
    strategy.default(policy)
    causes = strategy.validate(policy)
    assert [cause.field for cause in causes] == ["spec.validations[0].expression"]
    assert drop_ratcheted_errors(causes, lambda: strategy.validate(policy)) == []

    schema = {"type": "object", "x-kubernetes-validations": [{"rule": text}]}
    assert any(check_in_steps("", schema))
    assert not any(check_in_steps("", schema, stored=orjson.dumps(schema)))


@pytest.mark.parametrize(
    "text",
    [
        "([true] + HIDDEN)[1]",
        *(f"{name}((['a'] + HIDDEN)[1])" for name in ("quantity", "double", "int", "string")),
        "lists.range(HIDDEN[0])",
        "type(dyn({-4611686018427387904: optional.none()}))",
    ],
)
def test_optional_hidden_behind_dyn_raises_an_error_without_crashing(text):
    with pytest.raises(ExpressionError):
        run(text.replace("HIDDEN", "dyn([{'k': optional.none()}])"))
