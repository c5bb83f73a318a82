"""Expressions for which the engine alone gives another result than kube-apiserver."""

from itertools import product

import pytest

from wherry.kinds.cel.admission import ANYTHING, Compiler
from wherry.kinds.cel.cost import Budget
from wherry.kinds.cel.errors import CompileError, ExpressionError
from wherry.kinds.cel.program import Activation
from wherry.kinds.cel.validations import Validator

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
    return Compiler(spec).compile(text, ANYTHING).evaluate(activation, Budget())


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


VALUES = {
    "object.long.all(i, x, object.long.exists(j, y, x == y))": True,
    "cel.bind(x, object.nothing, 1)": 1,
    "!has(variables.no) || variables.no": False,
    "'ü' != '' && has( // variables\n (variables) . m) && has(variables.m.k)": True,
    "[{'a': 1}].map(variables, has(variables.no))": [False],
    "variables.?no.orValue(true)": False,
    "[has(oldObject.spec), has(namespaceObject.spec), has(object.a.b), has(object.?n.b)]": [False] * 4,
    "[oldObject.?a.?b.orValue(1), object.?n.b.orValue(1), object.n[?0].orValue(1)]": [1] * 3,
    "object.?l[2].hasValue()": False,
    "object.n in object.m": False,
    "['aü'.indexOf('a', 3), 'aü'.lastIndexOf('a', 2), 'aü'.indexOf('', 5)]": [-1, -1, 5],
    "[''.split(''), ''.split('', 2), ''.split(',')]": [[], [], [""]],
}  # fmt: skip


@pytest.mark.parametrize(("text", "value"), VALUES.items())
def test_values(text, value):
    assert run(text) == value


@pytest.mark.parametrize(
    "text",
    [
        "has(variables.bad)",
        "has(object.l.a)",
        "has(object.nothing.a)",
        "'abc'.substring(4, 3)",
    ],
)
def test_errors(text):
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
