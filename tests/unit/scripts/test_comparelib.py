"""The parts of `scripts/compare` that decide: what is a difference, which is known, what is a small
case.
"""

import pytest

from comparelib.case import APPLY, Case, Request
from comparelib.judge import Answer, differences
from comparelib.known import PATTERNS, Known
from comparelib.shrink import shrink

CREATE = Request("Pod create", "POST", "/api/v1/pods")
GO = "json: cannot unmarshal number into Go struct field"


def refusal(**causes):
    listed = [{"field": field, "message": message} for field, message in causes.items()]
    return Answer(
        422, {"reason": "Invalid", "message": "it is invalid", "details": {"causes": listed}}
    )


def owned(*names):
    entry = {"manager": "m", "operation": "Apply", "fieldsV1": {f"f:{name}": {} for name in names}}
    return Answer(201, {"metadata": {"managedFields": [entry]}})


@pytest.mark.parametrize(
    ("theirs", "ours", "lines"),
    [
        (
            Answer(201, {"metadata": {"resourceVersion": "1"}}),
            Answer(201, {"metadata": {"resourceVersion": "2"}}),
            [],
        ),
        (
            Answer(201, {"a": {}}),
            Answer(201, {"a": {"b": False}}),
            ["object .a.b: nothing <> false"],
        ),
        (Answer(201, {"a": 1}), Answer(201, {"a": True}), ["object .a: 1 <> true"]),
        (Answer(201, {"a": None}), Answer(201, {}), ["null: .a"]),
        (Answer(200, {}, written=False), Answer(200, {}, written=True), ["written: no <> yes"]),
        (
            Answer(201, {}, warnings=frozenset({"a: old"})),
            Answer(201, {}),
            ["warning a: old <> nothing"],
        ),
        (owned("a", "b"), owned("a"), ["owner m/Apply .b: yes <> no"]),
        (refusal(a="Required value"), Answer(201, {}), ["status 422 <> 201: a: Required value"]),
        (refusal(a="x", b="y"), refusal(b="y", a="x"), []),
        (refusal(a="x", b="y"), refusal(a="z"), ["cause a: x <> z", "cause b: y <> nothing"]),
        (refusal(a='Invalid value: {"A":1}: no'), refusal(a='Invalid value: {"a":1}: no'), []),
        (
            refusal(a=f"{GO} A.b of type v1.B"),
            refusal(a=f"{GO} A.b of type string"),
            ['type in "cannot unmarshal": v1.B <> string'],
        ),
        (
            refusal(a=f"{GO} A.b of type v1.B"),
            refusal(a=f"{GO} B.b of type B"),
            [f"cause a: {GO} A.b of type v1.B <> {GO} B.b of type B"],
        ),
    ],
)
def test_response_differences_are_listed_by_field(theirs, ours, lines):
    assert [str(each) for each in differences(CREATE, theirs, ours)] == [
        f"Pod create: {line}" for line in lines
    ]


def test_a_pattern_matches_whole_lines():
    known = Known("# Why\n\nA reason\n    Pod {create,p{a,u}t*}: .a[*]: {} <> 1\n")
    assert known.pattern_of("Pod patch: .a[0]: {} <> 1")
    assert not known.pattern_of("Pod delete: .a[0]: {} <> 1")
    assert not known.pattern_of("Pod create: .a[0]: {} <> 12")


@pytest.mark.parametrize(
    "line",
    [
        "Pod create: object .spec.hostNetwork: nothing <> false",
        'StatefulSet create: object .spec.serviceName: "" <> nothing',
        "Deployment update: object .metadata.generation: 1 <> 2",
        (
            "Deployment apply: status 200 <> 422: spec.template.spec.volumes[0].configMap: "
            "Forbidden: may not specify more than 1 volume type"
        ),
        "Shared apply: status 409 <> 200: .spec.note: conflict",
        "Shared apply: owner a/Apply .spec.note: yes <> no",
        "Role create: null: .rules",
        "Thing apply: written: no <> yes",
        "Pod mutate: status 500 <> 201: strict decoding error",
        "Deployment patch: warning spec.template: fractional byte value <> nothing",
        "Pod create: status 201 <> 500: anything",
        "Secret get: status 403 <> 200: forbidden",
        "SubjectAccessReview create: object .status.allowed: false <> true",
    ],
)
def test_known_differences_do_not_match_serious_faults(line):
    assert Known(PATTERNS.read_text()).pattern_of(line) is None


@pytest.mark.parametrize(("sent", "is_known"), [({}, True), (None, False)])
def test_refused_null_is_known_only_if_the_client_did_not_send_it(sent, is_known):
    request = Request("Shared apply", "PATCH", "/", {"spec": {"map": sent}}, APPLY)
    why = 'Invalid value: "null": spec.map in body must be of type object: "null"'
    [found] = differences(request, refusal(**{"spec.map": why}), Answer(200, {}))
    assert Known(PATTERNS.read_text()).count(str(found)) is is_known


@pytest.mark.parametrize("name", ["known.txt", "cel/known.txt", "pods/known.txt"])
def test_each_pattern_is_the_first_to_match_its_example(name):
    assert Known((PATTERNS.parent / name).read_text()).patterns_without_example() == []


def test_report_counts_the_matches_of_each_pattern():
    known = Known("A reason\n    a*\n        e.g. ab\n    b*\n        e.g. c\n")
    assert [known.count(line) for line in ("a", "ab", "c")] == [True, True, False]
    assert known.report() == ["known: A reason ...", "      2 a*"]
    assert known.patterns_without_example() == ["b*"]


def test_each_known_difference_has_one_reason_in_the_manual():
    pages = ("docs/differences.md", "tests/compare.md")
    page = "".join((PATTERNS.parents[2] / name).read_text() for name in pages)
    entries = Known(PATTERNS.read_text()).entries
    assert len(entries) > 40
    assert [entry.reason for entry in entries if page.count(f"\n* {entry.reason}") != 1] == []


def test_case_is_shrunk_to_the_minimum_that_shows_the_difference():
    def put(**body):
        return Request("", "PUT", "/", body)

    def shows(case):
        return any(2 in each.body.get("spec", {}).get("list", ()) for each in case.requests)

    case = Case([put(a=1), put(kind="K", b=2, spec={"list": [1, 2, 3], "c": 4}), put(d=5)])
    assert shrink(case, shows) == Case([put(kind="K", spec={"list": [2]})])
