"""What waits for an operator that is starting or busy, and what the report says about it."""

import re
import sys
from pathlib import Path

import pytest

from support.clusters.kit import QuickCluster
from support.faults import app_suite, db_operator
from support.waiting import until
from wherry.api.errors import ConfigError, InternalError
from wherry.testing import WaitError
from wherry.testing.faults.fault import Effect, Fault
from wherry.testing.faults.runs import SweepRun, SweepSeries, SweepSettings

LATE = ["sh", "-c", 'sleep 1; exec "$@"', "late"]
"""Makes a command slow to start."""
HOOK = """
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: v}
webhooks:
- name: v.example.com
  admissionReviewVersions: [v1]
  sideEffects: None
  clientConfig: {service: {namespace: system, name: hook}}
  rules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [secrets]}]
"""
SERVER = """
import http.server, json, ssl, sys

class Hook(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        review["response"] = {"uid": review.pop("request")["uid"], "allowed": True}
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(review).encode())

tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain(f"{sys.argv[2]}/tls.crt", f"{sys.argv[2]}/tls.key")
server = http.server.HTTPServer(("127.0.0.1", int(sys.argv[1])), Hook)
server.socket = tls.wrap_socket(server.socket, server_side=True)
server.serve_forever()
"""


@pytest.fixture(scope="module")
def template():
    with QuickCluster(nodes=0) as cluster:
        cluster.apply(app_suite.DEFINITION)
        yield cluster


@pytest.fixture
def cluster(template):
    with template.fork() as fork:
        yield fork


def secret(name):
    return {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}}


def test_a_webhook_call_waits_for_an_operator_that_starts_and_not_for_a_stopped_one(cluster):
    hook = cluster.forward("system/hook")
    cluster.apply(HOOK)
    operator = cluster.run([*LATE, sys.executable, "-S", "-c", SERVER, hook.port, hook.cert_dir])
    cluster.apply(secret("first"))
    operator.restart()
    cluster.apply(secret("second"))
    operator.stop()
    with pytest.raises(InternalError, match="connection refused"):
        cluster.apply(secret("third"))


def test_in_a_run_with_a_fault_a_webhook_call_outlasts_a_graceful_exit(cluster, tmp_path):
    ending = f"""
import os, socket, sys, time
if not os.path.exists({str(tmp_path / "ended")!r}):
    open({str(tmp_path / "ended")!r}, "w").close()
    server = socket.create_server(("127.0.0.1", int(sys.argv[1])))
    for _ in range(3):
        with server.accept()[0] as connection:
            connection.recv(65536)
    sys.exit(1)
"""
    SweepSeries(SweepSettings()).start_run(cluster, SweepRun(Fault(Effect.TEARDOWN)))
    hook = cluster.forward("system/hook")
    cluster.apply(HOOK)
    cluster.run([sys.executable, "-S", "-c", ending + SERVER, hook.port, hook.cert_dir])
    cluster.apply(secret("first"))
    assert "operator exited with code 1" in cluster.report()


@pytest.mark.parametrize("move", ["advance", "jump"])
def test_virtual_clock_is_paused_until_the_operator_watches(cluster, move):
    def watches():
        return sum("watch=true" in each["target"] for each in cluster.call("log")["requests"])

    operator = cluster.run([*LATE, *app_suite.COMMAND])
    for count in (1, 2):
        began = cluster.now
        getattr(cluster, move)(120)
        assert watches() == count
        assert cluster.call("log")["requests"][-1]["time"] < began + 60
        operator.restart()


def test_wait_quiet_error_lists_the_writes_of_a_busy_operator(cluster):
    cluster.run([sys.executable, "-S", "-P", db_operator.__file__, "restless"])
    db_operator.change(cluster, "web", 0, log="all")
    busiest = r"keeps writing: update apps.example.com/status default/web \(\d+ times\)"
    with pytest.raises(WaitError, match=busiest):
        cluster.wait_quiet(10, timeout=1)
    assert cluster.writes("update", "apps")[0] == "update apps.example.com default/web"
    assert set(cluster.writes(resource="apps/status")) == {
        "update apps.example.com/status default/web"
    }
    with pytest.raises(ConfigError, match="'get' is not a write"):
        cluster.writes("get")


def test_wait_quiet_fails_if_the_operator_has_exited(cluster):
    cluster.run(["sh", "-c", "exit 3"])
    with pytest.raises(WaitError, match="operator exited with code 3"):
        cluster.wait_quiet(0.1)


def test_forked_cluster_starts_with_an_empty_write_log():
    with QuickCluster(nodes=0) as cluster:
        cluster.apply(app_suite.DEFINITION)
        cluster.run(app_suite.COMMAND)
        app_suite.test_create(cluster)
        assert cluster.writes()
        with cluster.fork() as fork:
            assert fork.writes() == []


def test_the_report_names_a_file_with_the_whole_output(cluster, tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    operator = cluster.run(["sh", "-c", "echo first; echo panic: the reason; seq 100; exit 2"])
    until(lambda: operator.returncode, "the operator's end")
    report = cluster.report()
    output = operator.output
    cluster.close()
    assert "\npanic: the reason\n71\n" in report
    assert Path(re.search(r"the whole output is in (.*)\)", report)[1]).read_text() == output


def test_the_report_marks_a_fault_and_the_restart(cluster):
    cluster.faults.inject("crash", "create", "secrets")
    cluster.run(app_suite.COMMAND)
    app_suite.test_create(cluster)
    sections = dict(part.split("\n", 1) for part in cluster.report().split("--- ")[1:])
    marks = [
        "[wherry] fault: crash at create secrets default/web-password",
        "[wherry] operator was killed",
        "[wherry] operator starts again",
    ]
    assert sections["output of operator (running)"].splitlines() == marks
    requests = [line.split(" ", 1)[1] for line in sections["last requests"].splitlines()]
    at = requests.index(marks[0])
    assert requests[at : at + 3] == marks
    assert "secrets 504 no reply was sent: the fault killed the operator" in requests[at + 3]
