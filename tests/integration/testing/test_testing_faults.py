"""Each fault as a client sees it on the wire, and the sweep in a pytest of its own."""

import json
import os
import re
import shlex
import subprocess
import sys
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from support.clusters.kit import QuickCluster
from support.faults import app_suite
from support.faults.app_operator import CONFIG_MAPS, Operator
from wherry.api.errors import ConfigError
from wherry.testing.faults.injection_api import call_injector

MINE = f"{CONFIG_MAPS}?labelSelector=mine"


@pytest.fixture(scope="module")
def template():
    with QuickCluster(nodes=0) as cluster:
        cluster.apply(app_suite.DEFINITION)
        yield cluster


@pytest.fixture
def cluster(template):
    with template.fork() as fork:
        yield fork


@pytest.fixture
def faults(cluster):
    return cluster.faults.of("alice")


class Alice:
    """A client that repeats nothing by itself."""

    def __init__(self, kubeconfig, stack):
        self._connect = Operator(kubeconfig, "").connect
        self._stack = stack

    def open(self, method, path, body=None, content_type="application/json"):
        connection = self._stack.enter_context(closing(self._connect()))
        connection.timeout = 60
        connection.request(method, path, body and json.dumps(body), {"Content-Type": content_type})
        return self._stack.enter_context(connection.getresponse())

    def ask(self, *request):
        answer = self.open(*request)
        return answer.status, json.loads(answer.read())

    def watch(self, query=""):
        """Return the events as (type, name or code)."""
        return map(event_of, self.open("GET", f"{MINE}&watch=true&{query}"))


def event_of(line):
    event = json.loads(line)
    return event["type"], event["object"].get("code") or event["object"]["metadata"].get("name")


@pytest.fixture
def alice(cluster):
    with ExitStack() as stack:
        yield Alice(cluster.kubeconfig_for("alice", ["system:masters"]), stack)


def config_map(name):
    meta = {"name": name, "labels": {"mine": "yes"}}
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": meta}


def names(items):
    return [each["metadata"]["name"] for each in items]


def test_throttled_writes_are_not_applied_but_lost_reply_writes_are(cluster, faults, alice):
    throttle = faults.inject("throttle", "create", "cm", times=2)
    faults.inject("timeout", name="a")
    lost = faults.inject("lost-reply", "create", "ConfigMap", nth=2)
    cluster.apply(config_map("admin"))
    assert alice.open("POST", CONFIG_MAPS, config_map("a")).headers["Retry-After"] == "1"
    codes = [alice.ask("POST", CONFIG_MAPS, config_map(name))[0] for name in "aaaabc"]
    assert codes == [429, 504, 201, 409, 504, 201]
    assert names(cluster.get("cm", labels="mine")) == ["a", "admin", "b", "c"]
    assert (throttle.count, lost.count) == (2, 1)


def test_injected_conflict_needs_a_resource_version_and_emits_a_watch_event(cluster, faults, alice):
    cluster.apply(config_map("a"))
    conflict = faults.inject("conflict")
    patch = ({"data": {"x": "1"}}, "application/merge-patch+json")
    code, read = alice.ask("PATCH", f"{CONFIG_MAPS}/a", *patch)
    assert (code, conflict.count) == (200, 0)
    events = alice.watch(f"resourceVersion={read['metadata']['resourceVersion']}")
    code, status = alice.ask("PUT", f"{CONFIG_MAPS}/a", read | {"data": {"x": "2"}})
    assert (code, status["reason"], conflict.count) == (409, "Conflict", 1)
    assert next(events) == ("MODIFIED", "a")
    now = cluster.get("cm/a")
    assert now["metadata"].pop("resourceVersion") != read["metadata"].pop("resourceVersion")
    assert now == read


def test_watch_faults_delay_cut_and_expire_watches(cluster, faults, alice):
    cluster.apply(config_map("a"))
    late = alice.watch()
    assert next(late) == ("ADDED", "a")
    with faults.hold_watches("cm"):
        cluster.apply(config_map("b"))
        cluster.delete("cm/b")
    assert [next(late), next(late)] == [("ADDED", "b"), ("DELETED", "b")]
    assert (faults.cut_watches("secrets"), cluster.faults.cut_watches()) == (0, 0)
    assert faults.cut_watches() == 1
    assert list(late) == []

    expired = alice.watch()
    assert next(expired) == ("ADDED", "a")
    assert faults.expire_watches("configmaps") == 1
    assert list(expired) == [("ERROR", 410)]

    missing = alice.watch()
    assert next(missing) == ("ADDED", "a")
    with faults.hold_watches(expire=True):
        cluster.delete("cm/a")
    assert list(missing) == [("ERROR", 410)]


@pytest.mark.parametrize("streamed", [False, True])
def test_expired_resource_version_keeps_getting_410_until_a_relist(
    cluster, faults, alice, streamed
):
    def listed():
        if not streamed:
            return int(alice.ask("GET", MINE)[1]["metadata"]["resourceVersion"])
        query = "sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true"
        lines = alice.open("GET", f"{MINE}&watch=true&resourceVersion=1&{query}")
        mark = next(each for each in map(json.loads, lines) if each["type"] != "ADDED")
        return int(mark["object"]["metadata"]["resourceVersion"])

    def first_event(revision):
        return next(alice.watch(f"resourceVersion={revision}"))

    old = listed()
    cluster.apply(config_map("a"))
    assert first_event(old) == ("ADDED", "a")
    last = listed()
    assert faults.expire_watches()
    assert [first_event(last), first_event(old)] == [("ERROR", 410)] * 2
    new = listed()
    cluster.apply(config_map("b"))
    assert [first_event(new), first_event(old)] == [("ADDED", "b"), ("ERROR", 410)]


def test_stale_read_fault_affects_only_reads_that_allow_stale_data(cluster, faults, alice):
    cluster.apply(config_map("old"))
    then = faults.revision()
    cluster.delete("cm/old")
    [new] = cluster.apply(config_map("new"))
    streaming = "sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true"
    with faults.stale_reads(then):
        for query, expected in {
            "": "new",
            "resourceVersion=0&limit=500": "old",
            f"resourceVersion={then - 1}&resourceVersionMatch=NotOlderThan": "old",
            f"resourceVersion={new['metadata']['resourceVersion']}": "new",
        }.items():
            assert names(alice.ask("GET", f"{MINE}&{query}")[1]["items"]) == [expected], query
        paths = ["old", "old?resourceVersion=0", "new", "new?resourceVersion=0"]
        assert [alice.ask("GET", f"{CONFIG_MAPS}/{p}")[0] for p in paths] == [404, 200, 200, 404]
        plain = alice.watch("resourceVersion=0")
        streamed = alice.watch(f"resourceVersion=0&{streaming}")
        consistent = alice.watch(streaming)
        assert next(plain) == next(streamed) == ("ADDED", "old")
        assert next(streamed) == ("BOOKMARK", None)
    assert next(consistent) == ("ADDED", "new")
    for events in (plain, streamed):
        changes = (event for event in events if event[0] != "BOOKMARK")
        assert [next(changes), next(changes)] == [("DELETED", "old"), ("ADDED", "new")]


def test_crash_fault_kills_the_operator_between_two_writes(cluster):
    operator = cluster.run([*app_suite.COMMAND, "crash"])
    pid = operator.pid
    crash = cluster.faults.inject("crash", "create", "secrets")
    cluster.apply(app_suite.APP)
    crash.wait()
    cluster.wait("app/web", "condition=Ready")
    assert operator.pid != pid
    assert cluster.get("secret/web-password")
    assert "web-config" not in names(cluster.get("configmaps"))


def test_the_sweep_sees_each_custom_object_once(cluster):
    cluster.apply(app_suite.APP)
    seen = call_injector(cluster, "settle", timeout_s=0)
    assert [resource for resource, _ in seen["objects"]].count("apps.example.com") == 1


def test_invalid_fault_arguments_give_a_clear_error(faults):
    for mistake, message in [
        (lambda: faults.inject("timeout", "create", "nothing"), 'resource type "nothing"'),
        (lambda: faults.inject("timeout", "update", "cm/status"), "no subresource 'status'"),
        (lambda: faults.inject("timeout", "configmaps"), "cannot hit the verb 'configmaps'"),
        (lambda: faults.inject("timeout", times=0), "at least 1"),
        (lambda: faults.inject("crash"), "has no process to crash"),
        (lambda: faults.inject("stale-read"), "needs a revision"),
        (lambda: faults.inject("downtime"), "only the sweep injects"),
        (lambda: faults.stale_reads(""), "is not a resourceVersion"),
        (lambda: faults.stale_reads(10**9).__enter__(), "has not reached"),
    ]:
        with pytest.raises(ConfigError, match=message):
            mistake()
    with pytest.raises(AssertionError, match="'timeout at create secrets' happened 0 of 1 times"):
        faults.inject("timeout", "create", "secrets").wait(timeout=0)


def run_pytest(directory, bug, *arguments):
    """Run the operator's suite as its author would; return the exit code and the output."""
    for name in ("app_suite.py", "app_operator.py"):
        (directory / name).write_text(Path(app_suite.__file__).with_name(name).read_text())
    (directory / "pytest.ini").write_text("[pytest]\nwherry_sweep_settle = 0.3\n")
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "wherry.testing.plugin", *arguments],
        cwd=directory,
        env=os.environ | {"APP_BUG": bug, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "COLUMNS": "200"},
        capture_output=True,
        text=True,
        check=False,
    )
    return done.returncode, done.stdout + done.stderr


def test_sweep_finds_the_write_after_which_a_crash_breaks_the_operator(tmp_path):
    arguments = ["app_suite.py::test_create", "--wherry-sweep-only=crash"]
    code, output = run_pytest(tmp_path, "crash", *arguments, "-o", "wherry_sweep_timeout=5")
    assert code == 1, output
    assert (
        "crash at create secrets default/web-password\n"
        "  configmaps default/web-config is missing\n"
        "  replay: pytest app_suite.py::test_create "
        "'--wherry-fault=crash at create secrets default/web-password'\n"
    ) in output
    assert "last requests" not in output
    assert "writes: 5, runs with a fault: 5, failed: 1\n" in output
    assert "differs between clean runs: secrets default/web-password: data.password\n" in output


@pytest.mark.release
@pytest.mark.parametrize(
    ("bug", "fault", "difference"),
    [
        ("crash", "crash", "configmaps default/web-config is missing"),
        ("stale", "stale-read", "the operator deleted secrets default/web-password"),
        # At an earlier write, it shows only if a read of the operator follows the test's deletion.
        (
            "missed",
            "expired-watch at delete secrets",
            "configmaps default/entry-<uid> (2) is extra",
        ),
    ],
)
def test_the_sweep_finds_a_planted_bug_and_its_line_replays_it(tmp_path, bug, fault, difference):
    short = ["-o", "wherry_sweep_timeout=5"]
    arguments = ["app_suite.py::test_recreate", f"--wherry-sweep-only={fault.split()[0]}", *short]
    code, output = run_pytest(tmp_path, bug, *arguments)
    replay = rf"  replay: pytest (.*--wherry-fault={fault}.*)"
    found = re.search(rf"  {re.escape(difference)}\n(?:  .*\n)*?{replay}", output)
    assert code == 1, output
    assert found, output
    code, output = run_pytest(tmp_path, bug, *shlex.split(found[1]), *short)
    assert (code, difference in output) == (1, True), output
    code, output = run_pytest(tmp_path, "", *shlex.split(found[1]))
    assert (code, "did not happen" in output) == (0, False), output


@pytest.mark.release
def test_exited_operator_is_restarted_and_must_not_keep_exiting(tmp_path):
    fault = "--wherry-fault=timeout at create secrets"
    arguments = ["app_suite.py::test_create", fault, "-o", "wherry_sweep_timeout=5"]
    code, output = run_pytest(tmp_path, "exit", *arguments)
    assert (code, "did not happen" in output) == (0, False), output
    arguments[1] = "--wherry-fault=crash at update apps.example.com/status"
    code, output = run_pytest(tmp_path, "resume", *arguments)
    assert (code, "the operator does not become idle" in output) == (1, True), output


@pytest.mark.release
def test_the_sweep_raises_no_alarm_on_the_repaired_operator(tmp_path):
    code, output = run_pytest(tmp_path, "", "app_suite.py", "--wherry-sweep")
    assert code == 0, output
    runs = sum(map(int, re.findall(r"runs with a fault: (\d+)", output)))
    assert runs - output.count("did not happen") >= 100, output
