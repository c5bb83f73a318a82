"""A loop that builds a long list gives the same value as a short one, in little memory."""

import subprocess
import sys
from pathlib import Path

import pytest

from wherry.kinds.cel.admission import ANYTHING, Compiler
from wherry.kinds.cel.cost import CostBudget
from wherry.kinds.cel.errors import CostError, ExpressionError
from wherry.kinds.cel.json_conversion import encode
from wherry.kinds.cel.program import Activation

VALUES = {
    "object.l.map(x, [x, [x]])": lambda n: [[x, [x]] for x in range(n)],
    "object.l.filter(x, x % 2 == 1)": lambda n: list(range(1, n, 2)),
    "object.l.map(x, x > 2, x * 2).map(x, [])": lambda n: [[]] * (n - 3),
    "object.l.sortBy(x, int(-x))": lambda n: list(reversed(range(n))),
    "object.m.map(k, int(object.m[k])).sort()": lambda n: list(range(n)),
    "object.l.map(x, [x].map(y, y + x))": lambda n: [[2 * x] for x in range(n)],
    "object.m.filter(k, [k].all(y, y == '7'))": lambda _: ["7"],
    "object.l.map(x, x) == [] || object.l.map(x, x).size() == 0": lambda _: False,
    "object.l.map(x, x).size() > 0 || true": lambda _: True,
    "object.l.map(x, optional.of(x)).unwrapOpt()": lambda n: list(range(n)),
    "'%d'.format(object.l.filter(x, x == 1))": lambda _: "1",
}


def run(text, count):
    obj = {"l": list(range(count)), "m": {str(n): n for n in range(count)}}
    return Compiler({}).compile(text, ANYTHING).evaluate(Activation({"object": obj}), CostBudget())


@pytest.mark.parametrize("count", [512, 513, 640, 4500])
@pytest.mark.parametrize("text", VALUES)
def test_the_value_does_not_depend_on_the_length(text, count):
    assert run(text, count) == VALUES[text](count)


@pytest.mark.parametrize("body", ["1 / (x - 600)", "[x].map(y, 1 / (y - 600))"])
def test_error_in_one_element_fails_the_whole_loop(body):
    with pytest.raises(ExpressionError, match="division by zero"):
        run(f"object.l.map(x, {body})", 1000)


def test_a_map_may_have_more_keys_than_the_engine_has_iterations():
    assert run("object.m.all(k, k != '')", 20_000)


@pytest.mark.parametrize("value", [None, 1e308, 2**63 - 1, "ü\0%s", [[], {}], {"a": [None, True]}])
def test_the_keys_of_a_large_map_do_not_depend_on_its_values(value):
    keys = [f"ü%{n}" for n in range(600)]
    program = Compiler({}).compile("object.map(k, k)", ANYTHING)
    activation = Activation({"object": encode(dict.fromkeys(keys, value))})
    assert sorted(program.evaluate(activation, CostBudget())) == sorted(keys)


def test_large_map_in_an_inner_loop_is_charged_cost_for_its_values():
    program = Compiler({}).compile("object.l.all(x, object.m.all(k, k != ''))", ANYTHING)

    def evaluated(value):
        obj = {"l": list(range(100)), "m": {str(n): value for n in range(200)}}
        return program.evaluate(Activation({"object": obj}), CostBudget())

    assert evaluated(encode(b"\xff"))
    with pytest.raises(CostError):
        evaluated("a" * 10_000)


def test_a_large_map_of_optionals_is_an_error_and_no_crash():
    with pytest.raises(ExpressionError):
        run("object.l.transformMap(i, x, optional.of(x)).map(k, k)", 600)


def test_two_variable_loop_is_charged_cost_for_its_list_copies():
    assert run("object.l.transformList(i, x, i - x).sum()", 2500) == 0
    with pytest.raises(CostError):
        run("object.l.transformList(i, x, x)", 3000)


def test_the_copies_of_a_long_list_do_not_fill_the_memory():
    script = f"""
from {Path(__file__).stem} import VALUES, run
for text in VALUES:
    run(text, 4500)
print(open("/proc/self/status").read().partition("VmHWM:")[2].split()[0])
"""
    peak_kib = subprocess.check_output([sys.executable, "-c", script], cwd=Path(__file__).parent)
    assert int(peak_kib) < 200_000  # the engine alone takes 360 MB for one such list
