"""The pure parts of faults: names of requests, which request is hit, plans, and end states."""

import shlex
from dataclasses import replace

import pytest

from wherry.api.errors import ConfigError
from wherry.testing.faults.active_faults import FaultRule, FaultSchedule, WatchHold
from wherry.testing.faults.end_state import (
    classify_change,
    deleted_object_keys,
    differences,
    end_state,
    nondeterministic_fields,
)
from wherry.testing.faults.fault import ApiCall, Effect, Fault, WriteEffect, parse_fault
from wherry.testing.faults.generated_values_check import find_shared_value_mismatches
from wherry.testing.faults.plan import RunOutcome, plan_faults, replay_command
from wherry.testing.faults.verdict import find_regressions

CREATE = ApiCall("create", "secrets", "default", "web")
STATUS = ApiCall("update", "apps.example.com/status", "default", "web", conditional=True)
LEASE = ApiCall("update", "leases.coordination.k8s.io", "default", "lock", conditional=True)
UIDS = [f"{digit * 8}-0000-4000-8000-000000000000" for digit in "abc"]


@pytest.mark.parametrize(
    ("text", "fields"),
    [
        ("crash at create secrets default/web", ("create", "secrets", "default", "web", 1)),
        ("crash at patch nodes/status node-0 #12", ("patch", "nodes/status", "", "node-0", 12)),
        ("crash at create pods default/* #2", ("create", "pods", "default", "*", 2)),
        ("crash at deletecollection nodes #2", ("deletecollection", "nodes", "", "", 2)),
        ("crash at create roles default/it's a:b", ("create", "roles", "default", "it's a:b", 1)),
        ("crash at * *", ("", "", "", "", 1)),
    ],
)
def test_replay_command_round_trips_the_fault(text, fields):
    fault = Fault(Effect.CRASH, *fields)
    _, test, option = shlex.split(replay_command("a b.py::test[x]", fault))
    assert (test, option) == ("a b.py::test[x]", f"--wherry-fault={text}")
    assert parse_fault(text) == fault


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "cannot read the fault"),
        ("crash", "cannot read the fault"),
        ("boom at create pods", "there is no fault 'boom': use one of crash, conflict"),
        ("conflict at create pods", "use one of update, patch, delete"),
        ("crash at list pods", "cannot hit the verb 'list'"),
        ("crash at create pods by the test", "cannot hit a write of the test"),
        ("downtime at create pods", "add 'by the test'"),
        ("rebuild at create pods", "hits no request"),
    ],
)
def test_an_impossible_fault_is_refused(text, message):
    with pytest.raises(ConfigError, match=message):
        parse_fault(text)


def schedule_with(*rules):
    schedule = FaultSchedule(lambda user: 7 if user == "operator" else 0)
    schedule.rules += rules
    return schedule


def hits(rule, calls, user="operator"):
    """Return which of the calls get the fault; the others succeed."""
    schedule = schedule_with(rule)
    found = []
    for index, call in enumerate(calls):
        if schedule.consume_matching_rule(user, call):
            found.append(index)
        else:
            schedule.record_success(user, call)
    return found


@pytest.mark.parametrize(
    ("text", "times", "expected"),
    [
        ("timeout at * *", 1, [2]),
        ("timeout at * * #2", 2, [3, 4]),
        ("timeout at create secrets default/web #2", 5, [4]),
        ("timeout at create secrets other/web", 1, []),
        ("timeout at update apps.example.com", 1, []),
        ("timeout at update leases.coordination.k8s.io", 1, [0]),
        ("throttle at list secrets", 1, [1]),
        ("conflict at * *", 5, [3]),
    ],
)
def test_fault_rule_hits_only_matching_requests(text, times, expected):
    calls = [LEASE, ApiCall("list", "secrets"), CREATE, STATUS, CREATE]
    assert hits(FaultRule("", parse_fault(text), times), calls) == expected


@pytest.mark.parametrize(
    ("chosen", "user", "expected"),
    [("", "admin", []), ("alice", "alice", [0]), ("alice", "operator", [])],
)
def test_fault_hits_only_requests_of_the_chosen_user(chosen, user, expected):
    assert hits(FaultRule(chosen, Fault(Effect.TIMEOUT)), [CREATE], user) == expected


@pytest.mark.parametrize(
    ("asked", "served"), [("", 0), ("0", 40), ("30", 40), ("40", 40), ("41", 0), ("x", 0)]
)
def test_a_read_is_never_older_than_its_client_allows(asked, served):
    schedule = schedule_with()
    schedule.add_hold(WatchHold("", revision=40))
    assert schedule.stale_revision("operator", "pods", asked) == served
    assert schedule.stale_revision("admin", "pods", asked) == 0


def test_a_sweep_records_the_operators_writes_without_events_and_renewals():
    schedule = schedule_with()
    taken = ApiCall("create", LEASE.resource, "default", "lock")
    schedule.record_success("admin", STATUS)
    for call in (taken, LEASE, ApiCall("create", "events"), ApiCall("list", "secrets"), CREATE):
        schedule.record_success("operator", call)
    assert schedule.record.calls == [taken, CREATE]


def test_plan_contains_only_faults_applicable_to_each_verb():
    run = RunOutcome(calls=(CREATE, STATUS, ApiCall("watch", "apps.example.com")))
    faults = plan_faults([run, run], list(Effect))
    both = ["crash", "throttle", "timeout", "lost-reply", "expired-watch"]
    assert {fault.effect for fault in faults if fault.verb == "create"} == set(both)
    assert {f.effect for f in faults if f.verb == "update"} == {*both, "conflict", "late-watch"}


def test_a_plan_counts_writes_and_avoids_random_names():
    runs = [
        RunOutcome(calls=(STATUS, CREATE, ApiCall("create", "secrets", space, name), STATUS))
        for space, name in [("test-1", "x1"), ("test-2", "x2")]
    ]
    assert list(map(str, plan_faults(runs, [Effect.CRASH]))) == [
        "crash at update apps.example.com/status default/web",
        "crash at create secrets default/web",
        "crash at create secrets * #2",
        "crash at update apps.example.com/status default/web #2",
    ]


def test_a_plan_fails_a_read_once_after_each_write_of_the_test():
    read = ApiCall("list", "secrets")
    tests = replace(CREATE, by_test=True)
    idle = replace(STATUS, change=WriteEffect.NONE)
    run = RunOutcome(calls=(tests, read, read, idle, tests, read, read))
    faults = plan_faults([run, run], list(Effect))
    assert list(map(str, faults)) == [
        "lost-reply at list secrets",
        "downtime at create secrets default/web #2 by the test",
        "lost-reply at list secrets #3",
    ]
    assert [parse_fault(str(fault)) for fault in faults] == faults


@pytest.mark.parametrize(
    ("first", "second", "actual", "expected"),
    [
        (("secret1", "secret1"), ("secret2", "secret2"), ("secret3", "secret3"), []),
        (("secret1",) * 2, ("secret2",) * 2, ("secret3", "secret4"), ["b differs from a"]),
        (
            ("secret1", "x:secret1"),
            ("secret2", "x:secret2"),
            ("secret3", "x:"),
            ["b does not contain a"],
        ),
        (("secret1", "secret1"), ("secret2", "secret5"), ("secret3", "secret4"), []),
        (("1766811387",) * 2, ("1766811390",) * 2, ("1766811395", "1766811396"), []),
        (("at 05:00:01",) * 2, ("at 05:00:04",) * 2, ("at 05:00:07", "at 05:00:08"), []),
    ],
)
def test_random_values_that_agree_in_clean_runs_must_agree(first, second, actual, expected):
    *clean, run = (dict(zip("ab", each, strict=True)) for each in (first, second, actual))
    assert find_shared_value_mismatches(clean, run) == expected


@pytest.mark.parametrize(("effect", "alarms"), [(Effect.CRASH, 1), (Effect.LATE_WATCH, 0)])
def test_job_run_twice_is_tolerated_only_under_stale_read_faults(effect, alarms):
    deletion = ApiCall("delete", "jobs.batch", "default", "migrate", change=WriteEffect.DELETED)
    once = RunOutcome(calls=(deletion,))
    twice = RunOutcome(calls=(deletion, deletion))
    assert len(find_regressions([once, once], twice, effect)) == alarms
    assert find_regressions([once, twice], twice, effect) == []


def test_changed_timestamp_counts_as_an_update_unless_ignored():
    (_, old) = dated(UIDS[0], 1)
    (_, new) = dated(UIDS[0], 2)
    assert classify_change("configmaps", old, new, []) is WriteEffect.UPDATED
    assert classify_change("configmaps", old, new, ["configmaps data.at"]) is WriteEffect.NONE
    assert classify_change("configmaps", old, None, []) is WriteEffect.DELETED


def thing(name="web", resource="configmaps", meta=None, **fields):
    return resource, {"metadata": {"name": name, "namespace": "ns", **(meta or {})}, **fields}


def generated(suffix):
    return thing(f"web-{suffix}", meta={"generateName": "web-"})


def owned(api_version, name):
    owners = [{"apiVersion": api_version, "controller": True}]
    return thing(name, "pods", {"ownerReferences": owners})


def conditions(*types):
    return thing(status={"conditions": [{"type": each} for each in types]})


def taints(*keys):
    return thing(spec={"taints": [{"key": each} for each in keys]})


def dated(uid, second):
    meta = {"uid": uid, "resourceVersion": str(second), "generation": second}
    return thing(f"pvc-{uid}", meta=meta, data={"at": f"since 2026-01-01T00:00:0{second}Z"})


END_STATES = {
    "uids, dates and counters": ([dated(UIDS[0], 1)], [dated(UIDS[0], 1)], [dated(UIDS[1], 2)], []),
    "a missing object": ([thing()], [thing()], [], ["configmaps ns/web is missing"]),
    "an extra object": ([], [], [thing()], ["configmaps ns/web is extra"]),
    "a changed field": (
        [thing(data={"a": "1"})],
        [thing(data={"a": "1"})],
        [thing(data={"a": "2", "b": "3"})],
        [
            'configmaps ns/web: data.a is "2", expected "1"',
            'configmaps ns/web: data.b is "3", expected not set',
        ],
    ),
    "a random value": ([thing(data={"a": 1})], [thing(data={"a": 2})], [thing(data={"a": 3})], []),
    "a random value that is gone": (
        [thing(data={"a": 1})],
        [thing(data={"a": 2})],
        [thing()],
        ["configmaps ns/web: data.a is not set"],
    ),
    "a random key": ([thing(data={"a": 1})], [thing(data={"b": 1})], [thing(data={"c": 1})], []),
    "random names": ([thing("a")], [thing("b")], [thing("c")], []),
    "one random name too many": (
        [thing("a")],
        [thing("b")],
        [thing("c"), thing("d")],
        ["configmaps: 2 with varying names, expected 1"],
    ),
    "a generated name, also where it is referred to": (
        [generated("aaaaa"), thing(uses="web-aaaaa")],
        [generated("aaaaa"), thing(uses="web-aaaaa")],
        [generated("bbbbb"), thing(uses="web-bbbbb")],
        [],
    ),
    "a second generated object": (
        [generated("aaaaa")],
        [generated("bbbbb")],
        [generated("ccccc"), generated("ddddd")],
        ["configmaps ns/web-* (2) is extra"],
    ),
    "the order of conditions": ([conditions(*"AB")], [conditions(*"AB")], [conditions(*"BA")], []),
    "the order of taints": ([taints(*"AB")], [taints(*"AB")], [taints(*"BA")], []),
    "pods count only if the operator owns them": (
        [],
        [],
        [owned("apps/v1", "a"), owned("example.com/v1", "b")],
        ["pods ns/b is extra"],
    ),
}


@pytest.mark.parametrize("case", END_STATES)
def test_end_state_is_compared_with_the_clean_runs(case):
    first, second, actual, expected = END_STATES[case]
    assert differences([end_state(first), end_state(second)], end_state(actual)) == expected


def test_ignored_fields_and_resources_are_left_out():
    objects = [thing(data={"a.b": 1, "c": 2}), thing(resource="secrets")]
    state = end_state(objects, ["config* data.a.*", "secrets *", "* metadata.*"])
    assert state == {"configmaps ns/web": {("data", "c"): "2"}}


def test_fields_that_vary_between_clean_runs_are_reported():
    runs = [end_state([thing(data={"a": name, "b": 1}), thing(name)]) for name in "xy"]
    assert nondeterministic_fields(runs) == ["configmaps ns/web: data.a", "configmaps ns/x"]


def test_deleted_and_recreated_object_is_reported_as_destroyed():
    old, new = ([thing(meta={"uid": uid})] for uid in UIDS[:2])
    delete = [ApiCall("delete", "configmaps", "ns", "web")]
    assert deleted_object_keys(old, new, delete) == ["configmaps ns/web"]
    assert deleted_object_keys(old, new, [ApiCall("deletecollection", "configmaps", "ns")])
    assert deleted_object_keys(old, old, delete) == deleted_object_keys(old, new, []) == []
    assert deleted_object_keys(old, new, delete, ["configmaps *"]) == []
