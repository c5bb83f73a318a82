"""CEL's functions against the examples of Kubernetes' documentation; the limits of an
evaluation.
"""

import pytest

from wherry.kinds.cel.admission import ANYTHING, MUTATIONS, Compiler
from wherry.kinds.cel.cost import CostBudget
from wherry.kinds.cel.errors import BudgetError, CompileError, CostError, ExpressionError
from wherry.kinds.cel.json_conversion import encode_json
from wherry.kinds.cel.program import Activation

APPLY, PATCH = (purpose for _, purpose in MUTATIONS.values())


def run(text, obj=None, purpose=ANYTHING, budget=None, **variables):
    spec = {"variables": [{"name": k, "expression": v} for k, v in variables.items()]}
    program = Compiler(spec).compile(text, purpose)
    return program.evaluate(Activation({"object": encode_json(obj)}), budget or CostBudget())


EXAMPLES = {
    "[1, 2, 3].isSorted() && ['a', 'b', 'b'].isSorted() && [].isSorted()": True,
    "[2.0, 1.0].isSorted()": False,
    "['2s', '-1500ms', '1µs'].map(d, duration(d).getMilliseconds())": [2000, -1500, 0],
    "duration('1µs') == duration('1000ns')": True,
    (
        "['05.5Z', '00Z', '10.000120Z'].map(s, string(timestamp('2020-01-02T03:04:' + "
        "s)).substring(17))"
    ): [
        "05.5Z",
        "00Z",
        "10.00012Z",
    ],
    "[duration('1s')].filter(d, false).sum() == duration('0s')": True,
    "[[1, 3].sum(), [1.0, 3.5].sum(), [].sum()]": [4, 4.5, 0],
    "[duration('1m'), duration('1s')].sum() == duration('1m1s')": True,
    "[[1, 3].min(), [1, 3].max()]": [1, 3],
    "[[1, 2, 2, 3].indexOf(2), ['a', 'b', 'b'].lastIndexOf('b'), [1.0].indexOf(1.1)]": [1, 2, -1],
    "[ip('::1'), ip('::2')].indexOf(ip('::2'))": 1,
    "['abc 123'.find('[0-9]+'), 'abc 123'.find('xyz')]": ["123", ""],
    "'123 abc 456'.findAll('[0-9]+')": ["123", "456"],
    "'123 abc 456'.findAll('([0-9])([0-9]+)', 1)": ["123"],
    "'1, 2, 3, 4'.findAll('[0-9]+').map(x, int(x)).sum()": 10,
    "['1.3G', '1.3Gi', '10000k', '1,3G', '200K', 'Three', 'Mi'].filter(q, isQuantity(q))":
    # The documentation refuses `Mi`, kube-apiserver does not.
    ["1.3G", "1.3Gi", "10000k", "Mi"],
    "quantity('50000000G').isInteger()": True,
    "quantity('9999999999999999999999999999999999999G').isInteger()": False,
    "quantity('50k').asInteger()": 50000,
    "quantity('50k').sub(20000).asApproximateFloat()": 30000.0,
    "quantity('50k').add(20).sub(quantity('100k')).sub(-50000) == quantity('20')": True,
    "quantity('50k') == quantity('50Ki')": False,
    "['0.2G', '200Mi', '1'].map(q, quantity('200M').compareTo(quantity(q)))": [0, -1, 1],
    "quantity('150Mi').isGreaterThan(quantity('100Mi'))": True,
    "quantity('100M').isLessThan(quantity('50M'))": False,
    "sign(quantity('-1m'))": -1,
    "isURL('https://user:pass@example.com:80/path?query=val#fragment') && isURL('/absolute')": True,
    "['https://a:b:c/', '../relative-path', '', 'http://a b/', '/%zz'].exists(u, isURL(u))": False,
    "[url('/path').getScheme(), url('https://example.com/').getScheme()]": ["", "https"],
    "cel.bind(u, url('https://[::1]:80/'), [u.getHost(), u.getHostname(), u.getPort()])": [
        "[::1]:80",
        "::1",
        "80",
    ],
    "url('https://a.example@b.example/').getHost()": "b.example",
    "url('https://example.com/path with spaces/').getEscapedPath()": "/path%20with%20spaces/",
    "url('https://example.com/path?k1=a&k2=b&k2=c').getQuery()": {"k1": ["a"], "k2": ["b", "c"]},
    "url('https://example.com/path?').getQuery()": {},
    "['127.0.0.1', '::1', '127.0.0.256', ':::1', '01.1.1.1', '::ffff:1.2.3.4', 'fe80::1%a']"
    ".filter(a, isIP(a))": ["127.0.0.1", "::1"],
    "['2001:db8::abcd', '2001:DB8::ABCD', '2001:db8::0:0:0:abcd'].map(a, ip.isCanonical(a))": [
        True,
        False,
        False,
    ],
    "[ip('127.0.0.1').family(), ip('::1').family()]": [4, 6],
    "['::', '::1'].map(a, [ip(a).isUnspecified(), ip(a).isLoopback()])": [
        [True, False],
        [False, True],
    ],
    "['224.0.0.1', '224.0.1.1', 'ff02::1', 'fd00::1'].filter(a, ip(a).isLinkLocalMulticast())": [
        "224.0.0.1",
        "ff02::1",
    ],
    "['192.168.0.1', 'fe80::1', 'fd80::1'].filter(a, ip(a).isLinkLocalUnicast())": ["fe80::1"],
    "['192.168.0.1', '255.255.255.255', 'ff00::1'].filter(a, ip(a).isGlobalUnicast())": [
        "192.168.0.1"
    ],
    "['::1/128', '::1/129', '192.168.0.0/33', '10.0.0.0'].filter(c, isCIDR(c))": ["::1/128"],
    "cidr('192.168.0.0/24').containsIP(ip('192.168.0.1'))": True,
    "cidr('192.168.0.0/24').containsIP('192.168.1.1')": False,
    "cidr('192.168.0.0/16').containsCIDR(cidr('192.168.10.0/24'))": True,
    "cidr('192.168.0.0/24').containsCIDR('192.168.0.0/16')": False,
    "cel.bind(c, cidr('192.168.0.1/24'), [string(c.ip()), string(c.masked()), c == c.masked()])": [
        "192.168.0.1",
        "192.168.0.0/24",
        False,
    ],
    "cidr('::1/128').prefixLength()": 128,
    "[isSemver('1.0.0'), isSemver('v1.0'), isSemver('v01.0', true)]": [True, False, True],
    "cel.bind(v, semver('1.2.3'), [v.major(), v.minor(), v.patch()])": [1, 2, 3],
    "['1.2.3+b', '2.0.0', '1.2.3-rc'].map(v, semver('1.2.3').compareTo(semver(v)))": [0, -1, 1],
    "semver('1.0.0-a.2').isLessThan(semver('1.0.0-a.11'))": True,
    "['my-name', 'My'].map(n, format.dns1123Label().validate(n).hasValue())": [False, True],
    "format.named('dns1123LabelPrefix').value().validate('my-').hasValue()": False,
    "['uri', 'uuid', 'byte', 'date', 'datetime', 'labelValue']"
    ".filter(f, !format.named(f).value().validate('2021-01-01').hasValue())": [
        "date",
        "labelValue",
    ],
    "format.named('unknown').hasValue()": False,
    "jsonpatch.escapeKey('k8s.io/my~label')": "k8s.io~1my~0label",
    (
        "sets.contains([1, 2, 3], [2]) && sets.equivalent([1], [1, 1]) && !sets.intersects([1], [])"
    ): True,
    (
        "'a,b'.split(',').join('-').upperAscii().replace('B', 'c') + string('abc'.indexOf('c'))"
    ): "A-c2",
    "'%s has %d'.format(['a', 1])": "a has 1",
    (
        r"'%s'.format([['a\t\"', b'b', 1, 1.5, null, int]])"
    ): r'["a\t\"", b"b", 1, 1.500000, null, int]',
    "'%s'.format([dyn({'b': [true], 'a': []})].map(m, m))": '{"a":[], "b":[true]}',
    (
        "'%s %s'.format([duration('1.5s'), [duration('100s'), timestamp('2020-01-02T03:04:00Z')]])"
    ): '1.5s [duration("100s"), timestamp("2020-01-02T03:04:00Z")]',
    (
        "[dyn(ip('::1')), dyn(cidr('::/0')), dyn({})].map(a, [type(a) == net.IP, type(a) == "
        "net.CIDR])"
    ): [
        [True, False],
        [False, True],
        [False, False],
    ],
    "[{'IP': 1}].all(net, net.IP == 1)": True,
    "{'a': 1}.?b.orValue(2) + optional.unwrap([optional.of(1), optional.none()])[0]": 3,
    "{'a': 1, 'b': 2}.transformMapEntry(k, v, {v: k})": {1: "a", 2: "b"},
    "{'a': 1}.transformMap(k, v, v + 1)": {"a": 2},
    "[3, 1, 3].distinct().sort() + lists.range(2).sortBy(n, -n)": [1, 3, 1, 0],
    "1 < 1.5 && type(1) == int": True,
}


@pytest.mark.parametrize(("text", "value"), EXAMPLES.items())
def test_documented_cel_examples_evaluate_as_expected(text, value):
    assert run(text) == value


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("object.b", "^no such key: b$"),
        ("'a' + object.a", "^no such overload$"),
        ("quantity(object.a)", "^no such overload$"),
        ("1 / (object.a - 1)", "^division by zero$"),
        ("[].min()", "^min called on empty list$"),
        ("quantity('1e30').asInteger()", "^cannot convert value to integer$"),
        ("url('../relative-path')", "^URL parse error"),
        ("'a'.find('(' + '')", "^Illegal regex"),
        (r"{'a': '%s'.format([b'\xff'])}", "UTF-8"),
        ("{'a': object.?a}", "optional"),
        ("'%s'.format([[object.?a]])", "optional"),
        ("{'a': object[?object.a]}", "optional"),
        ("[{'a': dyn(object.?a)}].indexOf({})", "optional"),
    ],
)
def test_invalid_operations_raise_evaluation_errors(text, message):
    with pytest.raises(ExpressionError, match=message):
        run(text, {"a": 1})


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("object.(", "Syntax error"),
        ("quantity('1').isLessThan(semver('1.0.0'))", "found no matching overload"),
        ("request.nothing", "undefined field 'nothing'\n"),
        ("variables.nothing", "undefined field 'nothing'"),
        ("params.a", ":1:1: undeclared reference to 'params' "),
        ("__charge('loop', [-1, 1])", "undeclared reference"),
        ("Object{}", "undeclared reference"),
        ("'a'.matches('(')", ":1:13: invalid matches argument\n"),
        ("duration('soon')", "invalid duration argument"),
        ("[" * 99 + "]" * 99, "recursion"),
    ],
)
def test_invalid_expressions_fail_to_compile(text, message):
    with pytest.raises(CompileError, match=f"(?s)^compilation failed: .*{message}"):
        run(text)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("[1,\n 'a']", ":2:2: expected type 'int' but found 'string'"),
        ("{'a': [1], 'b': ['c']}", r"'list\(int\)' but found 'list\(string\)'"),
        ("[object.a, 'a']", "'dyn' but found 'string'"),
        ("'ab'.reverse()", ":1:13: found no matching overload for 'reverse'"),
        ("'%s%%'.format([1, 2])", "too many arguments"),
    ],
)
def test_strict_checks_reject_new_expressions_but_stored_ones_still_run(text, message):
    with pytest.raises(CompileError, match=message):
        Compiler({}, strict=True).compile(text, ANYTHING)
    assert Compiler({"variables": [{"name": "v", "expression": text}]}, strict=True).errors
    assert run(text, {"a": 1})


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("[[], [1]]", [[], [1]]),
        ("[dyn(1), object.a]", [1, 2]),
        ("[?object.?a, 1]", [2, 1]),
        ("'%s%d'.format(['a', 1])", "a1"),
    ],
)
def test_literals_that_only_look_heterogeneous_compile_in_strict_mode(text, value):
    Compiler({}, strict=True).compile(text, ANYTHING)
    assert run(text, {"a": 2}) == value


def test_last_duplicate_variable_definition_wins():
    compiler = Compiler({"variables": [{"name": "a", "expression": each} for each in "12"]})
    assert not compiler.errors
    assert compiler.compile("variables.a", ANYTHING).evaluate(Activation({}), CostBudget()) == 2


def test_long_string_concatenation_compiles():
    assert run(" + ".join(["string(object.a)"] * 25), {"a": 1}) == "1" * 25


def test_strings_are_not_truncated_at_a_nul_byte():
    assert run("[object.a, 'k' in object]", {"a": "x\0y", "k\0": 1}) == ["x\0y", False]


def test_variables_are_lazy_and_may_be_optionals():
    variables = {"bad": "object.b", "a": "object.?a", "m": "{'n': variables.a.orValue(0) + 1}"}
    text = "has(variables.m.n) ? [1, 2].map(x, x * variables.m.n) : variables.bad"
    assert run(text, {"a": 1}, **variables) == [2, 4]


def test_object_and_json_patch_initializers_evaluate_to_json():
    text = "Object{spec: Object.spec{a: 'Object.b{', ?c: object.?c, d: [Object.spec.d{e: 1}]}}"
    assert run(text, {}, APPLY) == {"spec": {"a": "Object.b{", "d": [{"e": 1}]}}
    text = "true ? [JSONPatch{op: 'add', path: '/a', value: Object.a{namespace: null}}] : []"
    assert run(text, {}, PATCH) == [{"op": "add", "path": "/a", "value": {"namespace": None}}]


@pytest.mark.parametrize(
    "text",
    [
        "object.l.all(a, object.l.all(b, true))",
        "object.l.all(a, a in object.l)",
        "sets.contains(object.l, object.l) || true",
        "object.s.replace('a', object.s)",
        "object.s.matches(object.s)",
        "lists.range(2000000)",
        "cel.bind(s, object.s, " + "cel.bind(s, s + s, " * 10 + "s" + ")" * 11,
    ],
)
def test_an_expensive_evaluation_is_stopped(text):
    with pytest.raises(CostError):
        run(text, {"l": list(range(1100)), "s": "a" * 20_000})


def test_evaluations_share_a_budget():
    budget = CostBudget(1000)
    items = list(range(500))
    assert run("object.all(a, a >= 0)", items, budget=budget)
    with pytest.raises(BudgetError):
        run("true", budget=budget)


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("object.l.all(a, object.l.exists_one(b, a == b))", True),
        ("object.twice.all(a, object.twice.exists_one(b, a == b))", False),
        ("object.l.all(a, object.l.filter(b, b >= a).size() == 201 - a)", True),
        ("object.l.exists(a, !object.l.exists(b, b == 200))", False),
        ("object.l.exists(a, !object.l.all(b, a + b < 400))", True),
        ("object.long.map(a, a * 2).filter(a, a % 9000 == 0)", [0, 9000, 18000]),
        ("object.long.exists(a, 1 / a == 0 && a == 10999)", True),
    ],
)
def test_loops_are_limited_by_their_cost_alone(text, value):
    items = list(range(201))
    assert run(text, {"l": items, "twice": [*items, 200], "long": list(range(11_000))}) == value
