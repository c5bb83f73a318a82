"""The socket of `wherry test`, call by call."""

import json
import re
import socket
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from support.clients.kubectl_session import NEWEST, program
from support.clients.manual import text_of
from support.clusters.any_language import DEADLINE_S
from support.clusters.kit import cluster, deployment, is_gone, named, template  # noqa: F401
from support.waiting import until
from wherry.api.errors import StatusError
from wherry.testing import Client
from wherry.testing.command.protocol import CALLS, MAX_LINE_BYTES
from wherry.testing.command.server import SessionServer

SECRETS = "/api/v1/namespaces/default/secrets"


class Connection:
    def __init__(self, path):
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.settimeout(DEADLINE_S)
        self.socket.connect(str(path))
        self.lines = self.socket.makefile("rb")

    def send(self, call, **arguments):
        self.socket.sendall(json.dumps({"call": call, **arguments}).encode() + b"\n")

    def read(self):
        return json.loads(self.lines.readline())

    def __call__(self, call, **arguments):
        self.send(call, **arguments)
        answer = self.read()
        assert "error" not in answer, answer
        return answer["result"]

    def refusal(self, call, **arguments):
        self.send(call, **arguments)
        return "{reason}: {error}".format(**self.read())

    def close(self):
        self.lines.close()
        self.socket.close()


@pytest.fixture
def connect(template, cluster):  # noqa: F811
    with ExitStack() as stack:
        path = Path(stack.enter_context(tempfile.TemporaryDirectory()), "socket")
        stack.enter_context(closing(SessionServer(path, cluster, template.fork)))
        yield lambda: stack.enter_context(closing(Connection(path)))


def test_reference_lists_every_socket_call_with_its_arguments():
    table = text_of("kit-reference.md").partition("### Calls")[2].partition("\n## ")[0]
    listed = {
        name: [re.findall(r"`(\w+)`", part) for part in arguments.partition("[")[::2]]
        for name, arguments in re.findall(r"^\| `(\w+)` \|([^|]*)\|", table, re.MULTILINE)
    }
    for name, call in CALLS.items():
        fields = list(call.__struct_fields__)
        required = len(fields) - len(call.__struct_defaults__)
        assert listed.pop(name) == [fields[:required], fields[required:]], name
    assert listed == {}


def test_documented_socket_session_gets_the_documented_replies(connect):
    call = connect()
    pairs = re.findall(r"^> (.*)\n< (.*)", text_of("kit-reference.md"), re.MULTILINE)
    for sent, _ in pairs:
        call.socket.sendall(sent.encode() + b"\n")
    call.socket.shutdown(socket.SHUT_WR)  # as `nc` does
    first, *others = map(json.loads, call.lines)
    assert first["result"].keys() == json.loads(pairs[0][1])["result"].keys()
    assert others == [json.loads(answer) for _, answer in pairs[1:]]


def test_calls_target_the_connections_own_fork_or_else_the_shared_cluster(connect, cluster):  # noqa: F811
    one = connect()
    two = connect()
    shared = connect()
    forked = one("fork")
    two("fork")
    one("apply", manifests=named("Secret", "one"), namespace="kept")
    shared("apply", manifests=[named("Secret", "shared")], namespace="kept")
    one("jump", seconds=5000)

    with Client(forked["kubeconfig"]) as client:
        assert [s["metadata"]["name"] for s in client.get("secrets", namespace="kept")] == ["one"]
    assert two("get", what="secrets", namespace="kept") == []
    assert cluster.get("secret/shared", namespace="kept")
    assert one("time")["offset"] - two("time")["offset"] == pytest.approx(5000, abs=1)
    assert "first call" in one.refusal("fork")
    assert "first call" in shared.refusal("fork")
    one("close")
    assert not Path(forked["kubeconfig"]).exists()
    assert "closed" in one.refusal("time")
    shared("close")
    assert cluster.get("secret/shared", namespace="kept")


def test_socket_calls_control_objects_pods_and_nodes(connect):
    call = connect()
    call("rules", rules=[{"match": {"image": "slow"}, "readyAfter": 100}])
    call("apply", manifests=json.dumps(deployment("web", image="slow")))
    waited = call.refusal("wait", what="deploy/web", until="condition=Available", timeout=0.1)
    assert waited.startswith("WaitFailed: ")
    assert "deployment/web" in call("report")
    call("advance", seconds=110)
    (pod,) = call("wait", what="pods", labels="app=web", until="condition=Ready", timeout=None)
    name = pod["metadata"]["name"]
    node = pod["spec"]["nodeName"]
    call("crash", pod=name, exit_code=9)
    assert '"exitCode": 9' in json.dumps(call("get", what=f"pod/{name}")["status"])
    call("stop_node", name=node)
    call("advance", seconds=60)
    call("wait", what=f"node/{node}", until="condition=Ready=Unknown")
    call("start_node", name=node)
    call("wait", what=f"node/{node}", until="condition=Ready")
    assert call("patch", what="deploy/web", patch={"spec": {"paused": True}})["spec"]["paused"]
    call("delete", what="deploy/web")
    call("wait", what="deploy/web", until="delete")


def test_client_disconnect_during_a_call_ends_its_fork_and_operator(connect):
    call = connect()
    kubeconfig = call("fork")["kubeconfig"]
    script = 'echo "$A $KUBECONFIG $PWD"; exec sleep 1000'
    env = {"A": "a", "KUBECONFIG": "/another"}
    started = call("run", command=["sh", "-c", script], env=env, cwd="/")
    assert until(lambda: call("operator")["output"], "output") == f"a {started['kubeconfig']} /\n"
    assert call("operator", action="kill")["returncode"] == -9
    pid = call("operator", action="start")["pid"]
    assert Path(call("forward", service="a/b")["cert_dir"], "tls.key").exists()

    call.send("advance", seconds=1e9)
    call.close()

    until(lambda: is_gone(pid) and not Path(kubeconfig).exists(), "the end of the fork")


def test_injected_faults_affect_only_the_named_user(connect):
    call = connect()
    made = call("kubeconfig", user="manager", groups=["system:masters"])
    user = made["user"]
    with Client(made["kubeconfig"]) as manager:
        lost = call("inject", fault="lost-reply", resource="secrets", user=user)
        call("apply", manifests=named("Secret", "by-the-test"))
        assert call.refusal("wait_fault", id=lost, timeout=0).startswith("WaitFailed")
        with pytest.raises(StatusError):
            manager.apply(named("Secret", "lost"))
        call("wait_fault", id=lost)
        call("cancel", id=call("inject", fault="timeout", user=user))
        revision = call("revision")
        manager.apply(named("Secret", "later"))

        stale = call("stale_reads", revision=revision, user=user)
        assert len(manager.request("GET", f"{SECRETS}?resourceVersion=0")["items"]) == 2
        call("cancel", id=stale)
        assert len(manager.request("GET", f"{SECRETS}?resourceVersion=0")["items"]) == 3

        held = call("hold_watches", resource="secrets", user=user)
        assert manager.request("GET", f"{SECRETS}?watch=1&timeoutSeconds=1") == ""
        call("cancel", id=held)
        assert "later" in manager.request("GET", f"{SECRETS}?watch=1&timeoutSeconds=1")
        assert call("end_watches", user=user, expire=True) == 0
    assert "only for an operator that run has started" in call.refusal("writes")


def test_an_operators_writes_are_counted_and_a_stand_in_answers_its_exec(connect):
    call = connect()
    call("stand_in", match={"labels": "app=ready"}, exec=["echo", "asked:"], ports={"80": 1})
    script = "$0 exec -n kept deploy/ready -- ls && $0 create secret generic a"
    call("run", command=["sh", "-c", script, str(program(NEWEST))])
    call("wait", what="secret/a")
    call("wait_quiet", seconds=0.1)
    assert call("writes", resource="secrets") == ["create secrets default/a"]
    assert call("writes", verb="delete") == []
    assert call("operator")["output"].startswith("asked: ls\n")


def test_service_account_kubeconfig_has_only_that_accounts_permissions(connect):
    call = connect()
    call("apply", manifests=named("ServiceAccount", "a"))
    made = call("kubeconfig", service_account="a")
    with Client(made["kubeconfig"]) as manager, pytest.raises(StatusError):
        manager.get("secrets")
    (message,) = call("forbidden")
    assert f'User "{made["user"]}" cannot list' in message


def test_bad_calls_are_explained_and_leave_the_connection_usable(connect):
    call = connect()
    for line, message in [
        (b"fork", "one JSON object in each line"),
        (b'{"call": "\xff"}', "one JSON object in each line"),
        (b"[" * 100_000, "one JSON object in each line"),
        (b"[]", "with one of fork, close"),
        (b'{"call": ["fork"]}', "with one of fork, close"),
        (b'{"call": "advance"}', "missing required field `seconds`; it takes seconds, settle"),
        (b'{"call": "advance", "seconds": "1"}', "Expected `float`, got `str`"),
        (b'{"call": "advance", "seconds": -1}', ">= 0"),
        (b'{"call": "fork", "nodes": 1}', "unknown field `nodes`; it takes no argument"),
        (b'{"call": "apply", "manifests": "absent.yaml"}', "cannot read absent.yaml"),
        (b'{"call": "apply", "manifests": "a\\u0000"}', "null byte"),
        (b'{"call": "get", "what": "unicorns"}', "unicorns"),
        (b'{"call": "run", "command": []}', "expected a list"),
        (b'{"call": "operator"}', "no operator named"),
        (b'{"call": "kubeconfig"}', "either service_account"),
        (b'{"call": "inject", "fault": "crash", "user": "a"}', "no process to crash"),
        (b'{"call": "cancel", "id": 1}', "the id 1"),
        (b'{"call": "wait_fault", "id": 1}', "the id 1"),
    ]:
        call.socket.sendall(line + b"\n")
        answer = call.read()
        assert (answer["reason"], message in answer["error"]) == ("BadCall", True), answer
    call.socket.sendall(b'\r\n\xef\xbb\xbf{"call": "fork"}\r\n')
    assert "result" in call.read()
    call.socket.sendall(b" " * (MAX_LINE_BYTES + 1))
    assert "32 MiB" in call.read()["error"]
    assert call.lines.read() == b""
