"""The program `kubectl-why`: its arguments, its terminal, and the requests that it makes."""

import asyncio
import base64
import json
import os
import pty
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from support.clusters.kit import QuickCluster
from support.controllers import why_managed as m
from support.controllers import why_objects as o
from support.controllers.why_questions import made, pod, service, workload
from support.why.objects import define_widgets, widget
from wherry.api.errors import ServiceUnavailableError, UnavailableError
from wherry.api.kinds import KINDS, Kind
from wherry.apiserver.rest.health import health_response
from wherry.client.clock import SystemClock
from wherry.client.kubeconfig import ClientConfig
from wherry.explain.cluster.store_failure import describe_store_failure
from wherry.explain.problem_scan import run_survey
from wherry.explain.reader import MAX_REQUESTS, CachedReader
from wherry.explain.rest_reader import RestReader
from wherry.http.message import QueryParameters
from wherry.testing.client import Client

Json = dict[str, Any]
PLUGIN = Path(sys.executable).with_name("kubectl-why")


@pytest.fixture(scope="module")
def kubeconfig() -> Iterator[Path]:
    with QuickCluster(nodes=1) as cluster:
        define_widgets(cluster)
        everything = [{"apiGroups": ["*"], "resources": ["*"], "verbs": ["get", "list"]}]
        role = {"kind": "Role", "name": "read", "apiGroup": "rbac.authorization.k8s.io"}
        cluster.apply(
            pod("web"),
            pod("large", nodeSelector={"pool": "large"}),
            service("search"),
            widget("db", "False"),
            made("Role", "read", rules=everything),
            made("RoleBinding", "read", roleRef=role, subjects=[{"kind": "User", "name": "dev"}]),
        )
        cluster.wait("pod/web", "condition=Ready")
        yield cluster.kubeconfig


def why(kubeconfig: Path, words: str) -> subprocess.CompletedProcess[str]:
    argv = [PLUGIN, *words.split(), "--kubeconfig", kubeconfig]
    return subprocess.run(argv, capture_output=True, text=True, check=False)


def on_terminal(kubeconfig: Path, words: str, **variables: str) -> str:
    ours, theirs = pty.openpty()
    environment = {"PATH": os.environ["PATH"], "TERM": "xterm", "COLUMNS": "60", **variables}
    argv = [PLUGIN, *words.split(), "--kubeconfig", kubeconfig]
    try:
        subprocess.run(argv, stdout=theirs, env=environment, check=True)
        return os.read(ours, 1 << 16).decode()
    finally:
        os.close(ours)
        os.close(theirs)


def test_help_and_version_name_kubectl_why(kubeconfig: Path) -> None:
    text = why(kubeconfig, "--help").stdout
    examples = text.partition("Examples:\n")[2].partition("\n\n")[0].splitlines()
    assert examples
    assert all(line.startswith("  kubectl why") for line in examples)
    assert why(kubeconfig, "--version").stdout.startswith("kubectl why 0.")


@pytest.mark.parametrize(
    ("words", "code", "subjects"),
    [
        ("pods", 3, ["pod/large"]),
        ("-l app=web", 0, []),
        ("po,widgets -A", 3, ["pod/large", "widget/db"]),
        ("pod web large", 3, ["pod/web", "pod/large"]),
        ("pod/web svc/search", 0, ["pod/web", "service/search"]),
    ],
)
def test_why_accepts_kinds_selectors_and_several_objects(
    kubeconfig: Path, words: str, code: int, subjects: list[str]
) -> None:
    done = why(kubeconfig, f"{words} -o json --exit-code")
    document = json.loads(done.stdout)
    answers = document["items"] if "items" in document else document["problems"]
    assert ([each["subject"] for each in answers], done.returncode) == (subjects, code)


@pytest.mark.parametrize("words", ["pod/web -l app=web", "pod/web large", "-l app==(", "pods,"])
def test_conflicting_or_malformed_arguments_exit_with_2(kubeconfig: Path, words: str) -> None:
    done = why(kubeconfig, words)
    assert (done.returncode, done.stdout) == (2, "")
    assert done.stderr.startswith("error: ")


def test_selector_matching_nothing_prints_no_resources_found(kubeconfig: Path) -> None:
    assert why(kubeconfig, "pods -l app=wbe").stdout == "No resources found in namespace default.\n"


def test_a_user_of_one_namespace_gets_its_custom_objects(kubeconfig: Path) -> None:
    text = why(kubeconfig, "--as dev").stdout
    assert "broken   widget/db" in text
    assert text.endswith("You may not list: nodes.\n")


def test_a_terminal_gets_colour_and_wrapping(kubeconfig: Path) -> None:
    assert "\x1b[1;31mbroken\x1b[0m" in on_terminal(kubeconfig, "pods")
    plain = on_terminal(kubeconfig, "pods", NO_COLOR="1")
    assert "\x1b" not in plain
    assert max(map(len, plain.splitlines())) <= 60
    assert plain.split() == why(kubeconfig, "pods").stdout.split()


def test_certificate_with_serial_number_zero_prints_no_warning(
    kubeconfig: Path, tmp_path: Path
) -> None:
    new = "openssl req -x509 -newkey rsa:2048 -nodes -set_serial 0 -subj /CN=ca -keyout key"
    ca = subprocess.run(new.split(), cwd=tmp_path, capture_output=True, check=True).stdout
    secret = made("Secret", "ca", data={"tls.crt": base64.b64encode(ca).decode()})
    with Client(kubeconfig) as client:
        client.apply(secret)
    for command in ([PLUGIN], [PLUGIN.with_name("wherry"), "why"]):
        argv = [*command, "secret/ca", "--kubeconfig", kubeconfig]
        assert subprocess.run(argv, capture_output=True, check=True).stderr == b""


class CountingReader(m.KubernetesReader):
    """Counts requests, and the round trips that they take."""

    can_prefetch = True
    requests = 0
    round_trips = 0

    def __init__(self, objects: list[Json]) -> None:
        super().__init__(objects)
        self._ahead: set[object] = set()

    def prefetch(
        self, lists: Sequence[tuple[Kind, str]], requests: Sequence[tuple[str, str]]
    ) -> None:
        self._ahead |= {*lists, *requests}
        self.requests += len(lists) + len(requests)
        self.round_trips += 1

    def list(self, kind: Kind, namespace: str = "", fields: str = "") -> Sequence[bytes]:
        self._count((kind, namespace))
        return super().list(kind, namespace, fields)

    def request(self, method: str, path: str) -> bytes:
        self._count((method, path))
        return b"started" if "/log?" in path else super().request(method, path)

    def _count(self, read: object) -> None:
        if read not in self._ahead:
            self.requests += 1
            self.round_trips += 1


def surveyed(applications: int) -> CountingReader:
    objects = [m.node("a")]
    for number in range(applications):
        name = f"app-{number}"
        place = {"namespace": f"team-{number // 2}"}
        uses = [{"name": "main", "envFrom": [{"secretRef": {"name": name}}]}]
        running = o.running(name, "10.244.1.2", "a", containers=uses)
        parts = (
            workload(name, kind="ReplicaSet", containers=uses),
            o.owned(running, "ReplicaSet", name),
            made("Secret", name),
        )
        objects += [m.with_meta(each, **place) for each in parts]
    reader = CountingReader([o.stored(each) for each in objects])
    assert run_survey(CachedReader(reader)).problems == ()
    return reader


def test_requests_do_not_grow_with_the_cluster() -> None:
    small = surveyed(MAX_REQUESTS + 10)
    large = surveyed(3 * MAX_REQUESTS)
    assert large.requests == small.requests < MAX_REQUESTS + 60
    assert large.round_trips < 30


def test_problem_list_works_while_the_metrics_server_is_down() -> None:
    class WithoutMetrics(CountingReader):
        def get(self, kind: Kind, name: str, namespace: str = "") -> bytes:
            if kind.group == "metrics.k8s.io":
                raise ServiceUnavailableError("no endpoints")
            return super().get(kind, name, namespace)

        def list(self, kind: Kind, namespace: str = "", fields: str = "") -> Sequence[bytes]:
            if kind.group == "metrics.k8s.io":
                raise UnavailableError("no endpoints")
            return super().list(kind, namespace, fields)

    limited = [{"name": "main", "resources": {"limits": {"cpu": "1"}}}]
    pods = [o.running(f"p{n}", "10.244.1.2", "a", containers=limited, priority=n) for n in range(9)]
    reader = WithoutMetrics([o.stored(each) for each in (m.node("a"), *pods)])
    assert run_survey(CachedReader(reader)).problems == ()


def stand_in_server(answer: Any, use: Any) -> None:
    """Call `use` with a reader of a server on loopback, which gets each response from `answer`."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        status, body = await answer((await reader.readuntil(b"\r\n\r\n")).split()[1])
        head = f"HTTP/1.1 {status} -\r\nConnection: close\r\nContent-Length: {len(body)}\r\n\r\n"
        writer.write(head.encode() + body)
        writer.close()

    def read(port: int) -> None:
        with closing(
            RestReader(ClientConfig(f"http://127.0.0.1:{port}"), SystemClock(), 20)
        ) as reader:
            use(reader)

    async def main() -> None:
        async with await asyncio.start_server(serve, "127.0.0.1") as server:
            await asyncio.to_thread(read, server.sockets[0].getsockname()[1])

    asyncio.run(main())


def test_kinds_are_listed_concurrently() -> None:
    kinds = KINDS[:4]
    all_there = asyncio.Barrier(4)

    async def answer(_path: bytes) -> tuple[int, bytes]:
        await all_there.wait()
        return 200, b'{"metadata": {"resourceVersion": "1"}, "items": []}'

    def use(reader: RestReader) -> None:
        reader.prefetch([(kind, "") for kind in kinds], ())
        assert [reader.list(kind) for kind in kinds] == [[]] * 4

    stand_in_server(answer, use)


@pytest.mark.parametrize(("check", "is_named"), [("etcd", True), ("informer-sync", False)])
def test_lost_store_quorum_is_reported(check: str, is_named: bool) -> None:
    async def answer(_path: bytes) -> tuple[int, bytes]:
        response = health_response("readyz", {"ping": "", check: "no leader"}, QueryParameters(""))
        return response.status, response.body

    def use(reader: RestReader) -> None:
        assert ("lost its quorum" in describe_store_failure(reader)) == is_named

    stand_in_server(answer, use)
