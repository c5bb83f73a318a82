"""`--enable mesh` on two nodes, with real Envoys and `examples/library.yaml`; all of it is
STRICT.
"""

import json
import os
import re
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
import yaml

from lablib import state
from lablib.kubectl import debian_build
from lablib.names import Role
from lablib.shell import in_netns
from support import ROOT
from support.clusters.jaeger import ZIPKIN_PORT, jaeger
from support.clusters.lab import Kubectl, Lab, get, running_lab
from support.waiting import until
from wherry.addons.mesh.identity.root_ca import ROOT_S, create_root
from wherry.client.clock import SystemClock

pytestmark = pytest.mark.release

SECURITY = "security.istio.io/v1"
NETWORKING = "networking.istio.io/v1"
STRICT = {"mtls": {"mode": "STRICT"}}
FRONT, DETAILS, RATINGS = (
    f"http://{name}.library:8080/" for name in ("front", "details", "ratings")
)
DETAILS_BY_TCP = "http://details-tcp.library:8081/"
"""Each request is a connection of its own between the sidecars, and so a TLS handshake."""
PAGES = {f"200 front-v1(details-v1, reviews-{v}(ratings-v1))" for v in ("v1", "v2")}
ASK = """
import collections, json, sys, time, urllib.error, urllib.request
def ask(url):
    try:
        with urllib.request.urlopen(url, timeout=30) as answer:
            return f"{answer.status} {answer.read().decode().strip()}"
    except urllib.error.HTTPError as error:
        return f"{error.code} {error.read().decode().strip()}"
    except OSError as error:
        return f"failed: {error}"
"""
COUNT = (
    f"{ASK}print(json.dumps(collections.Counter(ask(sys.argv[1]) for _ in "
    "range(int(sys.argv[2])))))"
)
LOAD = f"""{ASK}
seen = {{url: collections.Counter() for url in sys.argv[1:]}}
while True:
    for url in seen:
        seen[url][ask(url)] += 1
    print(json.dumps(seen), flush=True)
    time.sleep(0.1)
"""
ONCE = f"{ASK}said = ask(sys.argv[1]); print(said); sys.exit(not said.startswith('200'))"
SLEEP = ["sleep", "36000"]


def obj(api: str, kind: str, name: str, spec: Any, **meta: Any) -> dict[str, Any]:
    return {"apiVersion": api, "kind": kind, "metadata": {"name": name, **meta}, "spec": spec}


def container(*command: str, **more: Any) -> dict[str, Any]:
    return {"name": "main", "image": "python:3.11", "command": command, **more}


def pod(name: str, main: dict[str, Any], node: str = "node-1", **spec: Any) -> dict[str, Any]:
    spec = {"containers": [main], "nodeName": node, "terminationGracePeriodSeconds": 1, **spec}
    return obj("v1", "Pod", name, spec, labels={"app": name})


def service(name: str, app: str, port: dict[str, Any], **spec: Any) -> dict[str, Any]:
    return obj("v1", "Service", name, {"selector": {"app": app}, "ports": [port], **spec})


class Mesh:
    """`library` has the application and `tools` its clients, with sidecars; `default` has none."""

    def __init__(self, lab: Lab, ingress: str) -> None:
        self.lab = lab
        self.ingress = ingress
        self.library, self.tools, self.plain, self.system = (
            Kubectl(debian_build(), lab.kubeconfig, name)
            for name in ("library", "tools", "default", "kube-system")
        )

    def ask(self, url: str, times: int = 1, client: str = "client-1") -> Counter[str]:
        kubectl = self.plain if client == "stranger" else self.tools
        script = ("python3", "-c", COUNT, url, str(times))
        return Counter(json.loads(kubectl("exec", client, "-c", "main", "--", *script)))

    def answers(self, url: str, expected: str, client: str = "client-1") -> None:
        """Wait until a change has reached the sidecars."""
        seen: Counter[str] = Counter()

        def arrived() -> bool:
            seen.update(now := self.ask(url, 3, client))
            return all(said.startswith(expected) for said in now)

        with suppress(AssertionError):
            until(arrived, expected, timeout_s=90)
        assert arrived(), seen

    def pod_of(self, app: str) -> dict[str, Any]:
        found = self.library.json("pods", f"--selector=app={app}")["items"]
        return next(each for each in found if "deletionTimestamp" not in each["metadata"])

    def counts(self, name: str) -> dict[str, Counter[str]]:
        """What a load pod has seen, read on its node: the masters may be dead."""
        files = f"/var/log/pods/tools_{name}_*/main/0.log"
        line = self.lab.attempt("exec", "node-1", "--", "sh", "-c", f"tail -n 1 {files}").stdout
        text = line.partition(" stdout F ")[2] or "{}"
        return {url: Counter(seen) for url, seen in json.loads(text).items()}

    @contextmanager
    def load(self, name: str, *urls: str) -> Iterator[dict[str, Counter[str]]]:
        """Ask without a retry before, during and after the block; the answers are there after
        it.
        """

        def more(count: int) -> None:
            least = self.counts(name).get(urls[0], Counter()).total() + count
            until(lambda: self.counts(name).get(urls[0], Counter()).total() > least, "requests")

        seen: dict[str, Counter[str]] = {}
        with applied(self.tools, pod(name, container("python3", "-c", LOAD, *urls))):
            more(10)
            yield seen
            more(30)
            seen |= self.counts(name)
            print(name, seen)


def apply(kubectl: Kubectl, *objects: Any) -> None:
    kubectl("apply", "-f", "-", stdin=yaml.safe_dump_all(objects))


@contextmanager
def applied(kubectl: Kubectl, *objects: Any) -> Iterator[None]:
    apply(kubectl, *objects)
    try:
        yield
    finally:
        kubectl.printed(
            "delete", "--wait=false", *(f"{_kind(o)}/{o['metadata']['name']}" for o in objects)
        )


def _kind(of: dict[str, Any]) -> str:
    return f"{of['kind']}.{of['apiVersion'].rpartition('/')[0]}".rstrip(".")


def ready(kubectl: Kubectl, *pods: str) -> None:
    kubectl("wait", "--for=condition=Ready", "--timeout=280s", "pods", *pods)


@pytest.fixture(scope="module")
def mesh() -> Iterator[Mesh]:
    flags = ("--masters", "1", "--nodes", "2", "--no-demo", "--enable", "mesh,ingress")
    with running_lab(*flags) as (lab, printed):
        made = Mesh(lab, re.search(r"Gateways are at ([\d.]+)", printed)[1])
        lab("image", "mariadb", timeout_s=900)
        on = {"istio-injection": "enabled"}
        restricted = "pod-security.kubernetes.io/enforce"
        for name, labels in (("library", on | {restricted: "restricted"}), ("tools", on)):
            apply(made.plain, obj("v1", "Namespace", name, {}, labels=labels))
        until(
            lambda: made.library.printed("get", "crd", "peerauthentications.security.istio.io"),
            "kinds",
        )
        for kubectl in (made.library, made.tools):
            apply(kubectl, obj(SECURITY, "PeerAuthentication", "default", STRICT))
        made.library("apply", "-f", str(ROOT / "examples/library.yaml"))
        by_tcp = {"name": "tcp", "port": 8081, "targetPort": 8080}
        apply(made.library, service("details-tcp", "details", by_tcp))
        apply(made.tools, *(pod(f"client-{n}", container(*SLEEP), f"node-{n}") for n in (1, 2)))
        apply(made.plain, pod("stranger", container(*SLEEP)))
        made.library("wait", "--for=condition=Available", "--timeout=280s", "deployments", "--all")
        ready(made.tools, "client-1", "client-2")
        ready(made.plain, "stranger")
        made.answers(FRONT, "200 front")
        yield made


@pytest.mark.needs("tcpdump")
def test_a_capture_between_the_nodes_shows_no_clear_text(mesh: Mesh, tmp_path: Path):
    details = mesh.pod_of("details")
    layout = state.running(mesh.lab.name)
    far = "client-2" if details["spec"]["nodeName"] == "node-1" else "client-1"
    server = pod("open", container("python3", "-m", "http.server", "8080"), "node-2")
    with applied(mesh.plain, server):
        ready(mesh.plain, "open")
        control = f"http://{mesh.plain.json('pod', 'open')['status']['podIP']}:8080/"
        mesh.answers(control, "200", "stranger")
        file = tmp_path / "capture"
        tcpdump = ["tcpdump", "-n", "-U", "--immediate-mode", "-i", "eth0", "-w", "-", "udp"]
        command = in_netns(layout.netns(layout.host("node-1")), tcpdump)
        with (
            file.open("wb") as output,
            subprocess.Popen(command, stdout=output, stderr=subprocess.PIPE) as capture,
        ):
            try:
                assert b"listening on" in capture.stderr.readline()
                for url in (DETAILS, DETAILS_BY_TCP):
                    assert mesh.ask(f"{url}confidential", 20, far) == {"200 details-v1": 20}
                mesh.ask(f"{control}for-all-to-see", client="stranger")
                until(
                    lambda: b"for-all-to-see" in file.read_bytes(), "the request outside the mesh"
                )
            finally:
                capture.terminate()
    captured = file.read_bytes()
    assert captured.count(b"wherry-mesh") >= 20, "the handshakes of the sidecars"
    assert re.findall(rb"confidential|details-v1|spiffe:", captured) == []


def test_a_pod_outside_the_mesh_is_refused_under_strict(mesh: Mesh):
    by_address = f"http://{mesh.pod_of('details')['status']['podIP']}:8080/"
    for url in (DETAILS, by_address):
        mesh.answers(url, "failed", "stranger")
    for node in ("node-1", "node-2"):  # the source of probes, and of traffic to node ports
        assert mesh.lab.attempt("exec", node, "--", "curl", "-sm20", by_address).returncode in (
            52,
            56,
        )
    spec = {"selector": {"matchLabels": {"app": "details"}}, "mtls": {"mode": "PERMISSIVE"}}
    with applied(mesh.library, obj(SECURITY, "PeerAuthentication", "details", spec)):
        mesh.answers(DETAILS, "200 details-v1", "stranger")
    mesh.answers(DETAILS, "failed", "stranger")


def test_a_policy_denies_by_identity(mesh: Mesh):
    rule = {"from": [{"source": {"principals": ["cluster.local/ns/library/sa/reviews"]}}]}
    spec = {"selector": {"matchLabels": {"app": "ratings"}}, "rules": [rule]}
    with applied(mesh.library, obj(SECURITY, "AuthorizationPolicy", "ratings", spec)):
        mesh.answers(RATINGS, "403 RBAC: access denied")
        assert mesh.ask(FRONT, 10).keys() <= PAGES
    mesh.answers(RATINGS, "200 ratings-v1")


def virtual_service(host: str, **rule: Any) -> dict[str, Any]:
    http = [{"route": [{"destination": {"host": host}}], **rule}]
    return obj(NETWORKING, "VirtualService", host, {"hosts": [host], "http": http})


def test_weights_split_90_to_10(mesh: Mesh):
    def weights(*of: int) -> dict[str, Any]:
        to = ({"host": "reviews", "subset": name} for name in ("v1", "v2"))
        route = [{"destination": d, "weight": weight} for d, weight in zip(to, of, strict=True)]
        return virtual_service("reviews", route=route)

    url = "http://reviews.library:8080/healthz"
    subsets = [{"name": name, "labels": {"version": name}} for name in ("v1", "v2")]
    rule = obj(NETWORKING, "DestinationRule", "reviews", {"host": "reviews", "subsets": subsets})
    with applied(mesh.library, weights(0, 100), rule):
        until(lambda: mesh.ask(url, 30) == {"200 reviews-v2": 30}, "all to v2")
        apply(mesh.library, weights(90, 10))
        until(lambda: "200 reviews-v1" in mesh.ask(url, 30), "some to v1")
        seen = mesh.ask(url, 3000)
    print(seen)
    assert seen.keys() == {"200 reviews-v1", "200 reviews-v2"}
    assert 218 <= seen["200 reviews-v2"] <= 382  # five standard deviations


def test_a_fenced_sidecar_reaches_what_admits_it_without_that_namespaces_routes(mesh: Mesh):
    def ask(url: str) -> set[str]:
        return set(
            json.loads(tenant("exec", "own", "-c", "main", "--", "python3", "-c", COUNT, url, "1"))
        )

    labels = {"istio-injection": "enabled", "wherry.io/fenced": "true"}
    apply(mesh.plain, obj("v1", "Namespace", "tenant", {}, labels=labels))
    tenant = Kubectl(debian_build(), mesh.lab.kubeconfig, "tenant")
    until(lambda: tenant.printed("get", "resourcequota/wherry-fence", "sa/default"), "the fence")
    aborts = {"abort": {"httpStatus": 418, "percentage": {"value": 100}}}
    route = virtual_service("details", fault=aborts, route=[{"destination": {"host": "details"}}])
    admits = {"podSelector": {"matchLabels": {"app": "details"}}, "ingress": [{}]}
    policy = obj("networking.k8s.io/v1", "NetworkPolicy", "all", admits)
    with applied(mesh.library, route, policy), applied(tenant, pod("own", container(*SLEEP))):
        ready(tenant, "own")
        mesh.answers(DETAILS, "418")
        until(lambda: ask(DETAILS) == {"200 details-v1"}, "the plain route")
        assert not any(each.startswith("200") for each in ask(RATINGS))
    mesh.answers(DETAILS, "200")


def test_injected_delay_and_retry_policy_take_effect(mesh: Mesh):
    def took_s() -> float:
        began = time.perf_counter()
        assert mesh.ask(RATINGS) == {"200 ratings-v1": 1}
        return time.perf_counter() - began

    delay = {"delay": {"fixedDelay": "7s", "percentage": {"value": 100}}}
    with applied(mesh.library, virtual_service("ratings", fault=delay)):
        until(lambda: took_s() >= 7, "the delay")
        assert took_s() >= 7
    until(lambda: took_s() < 7, "the end of the delay")
    assert mesh.ask(f"{RATINGS}flaky", 30) == {"200 ratings-v1": 10, "500 ratings-v1": 20}
    retries = {"attempts": 2, "retryOn": "5xx"}
    with applied(mesh.library, virtual_service("ratings", retries=retries)):
        mesh.answers(f"{RATINGS}flaky", "200")
        assert mesh.ask(f"{RATINGS}flaky", 30) == {"200 ratings-v1": 30}


def test_one_request_is_one_trace_in_jaeger(mesh: Mesh):
    def whole() -> Any:
        mesh.ask(FRONT)
        for trace in traces("front.library"):
            if {each["serviceName"] for each in trace["processes"].values()} >= names:
                return trace
        return None

    names = {f"{name}.library" for name in ("front", "details", "reviews", "ratings")}
    address = str(state.running(mesh.lab.name).root_address)
    port = {"name": "http", "port": ZIPKIN_PORT}
    endpoints = {
        "apiVersion": "v1",
        "kind": "Endpoints",
        "metadata": {"name": "jaeger"},
        "subsets": [{"addresses": [{"ip": address}], "ports": [port]}],
    }
    settings = {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": "wherry-mesh"},
        "data": {"tracing.zipkin": f"jaeger.default:{ZIPKIN_PORT}", "tracing.sampling": "100"},
    }
    with (
        jaeger(address) as traces,
        applied(mesh.plain, obj("v1", "Service", "jaeger", {"ports": [port]}), endpoints),
        applied(mesh.system, settings),
    ):
        trace = until(whole, "a trace of all services")
    print(
        sorted(
            (trace["processes"][s["processID"]]["serviceName"], s["operationName"])
            for s in trace["spans"]
        )
    )
    assert sum(not span["references"] for span in trace["spans"]) <= 1
    assert len(trace["spans"]) <= 8, "one span at each end of four calls"


def test_the_ingress_reaches_strict_pods_and_the_mesh_reaches_the_ingress(mesh: Mesh):
    backend = {"service": {"name": "front", "port": {"name": "http"}}}
    with applied(
        mesh.library, obj("networking.k8s.io/v1", "Ingress", "front", {"defaultBackend": backend})
    ):
        mesh.system("rollout", "status", "daemonset/wherry-ingress", "--timeout=280s")
        until(lambda: get(f"http://{mesh.ingress}/"), "the Ingress")
        assert {f"200 {get(f'http://{mesh.ingress}/')}".strip() for _ in range(20)} <= PAGES
        mesh.answers("http://wherry-ingress.kube-system/", "200 front")


def test_first_requests_of_a_meshed_job_succeed_and_the_job_completes(mesh: Mesh):
    once = container("python3", "-c", ONCE, FRONT)
    spec = {
        "restartPolicy": "Never",
        "containers": [once],
        "initContainers": [once | {"name": "init"}],
    }
    job = {"backoffLimit": 0, "completions": 4, "parallelism": 2, "template": {"spec": spec}}
    with applied(mesh.tools, obj("batch/v1", "Job", "once", job)):
        ended = until(lambda: mesh.tools.json("job", "once")["status"].get("conditions"), "the Job")
        pods = mesh.tools.json("pods", "--selector=job-name=once")["items"]
        assert {each["type"] for each in ended} <= {"SuccessCriteriaMet", "Complete"}, pods
        assert len(pods) == 4
        for each in pods:
            assert [c["name"] for c in each["spec"]["initContainers"]] == ["istio-proxy", "init"]
            for name in ("init", "main"):
                assert mesh.tools("logs", each["metadata"]["name"], "-c", name).strip() in PAGES


def test_probes_and_hooks_see_the_application_and_not_the_sidecar(mesh: Mesh):
    serving = container(
        *("python3", "-m", "http.server", "8080"),
        readinessProbe={"tcpSocket": {"port": 8080}, "periodSeconds": 1},
        livenessProbe={
            "httpGet": {"port": 8080, "path": "/?alive"},
            "periodSeconds": 2,
            "timeoutSeconds": 20,
        },
    )
    hooked = container(
        *SLEEP,
        name="deaf",
        lifecycle={"postStart": {"httpGet": {"port": 8080, "path": "/?started"}}},
        readinessProbe={"tcpSocket": {"port": 9090}, "periodSeconds": 1},
    )
    first = serving | {
        "restartPolicy": "Always",
        "startupProbe": serving["readinessProbe"] | {"failureThreshold": 200},
    }
    with applied(mesh.tools, pod("probed", hooked, initContainers=[first])):
        until(
            lambda: (
                mesh.tools.printed("logs", "probed", "-c", "main").count('?alive HTTP/1.1" 200') > 3
            ),
            "probes",
        )
        until(
            lambda: '?started HTTP/1.1" 200' in mesh.tools("logs", "probed", "-c", "main"),
            "the hook",
        )
        events = ("get", "events", "--field-selector=involvedObject.name=probed")
        until(
            lambda: ":9090: connect: connection refused" in mesh.tools(*events), "the failed probe"
        )
        status = mesh.tools.json("pod", "probed")["status"]
        told = (*status["initContainerStatuses"], *status["containerStatuses"])
        assert [(c["ready"], c["restartCount"]) for c in told] == [(True, 0), (True, 0), (False, 0)]


def test_no_container_starts_without_redirect_rules_even_after_agent_restart(mesh: Mesh):
    excluded = "traffic.sidecar.istio.io/excludeOutboundPorts"
    held = pod("held", container("python3", "-c", ONCE, FRONT), restartPolicy="Never")
    held["metadata"]["annotations"] = {excluded: "many"}
    events = ("get", "events", "--field-selector=involvedObject.name=held")
    with applied(mesh.tools, held):
        until(lambda: "'many' is not a port" in mesh.tools(*events), "a sandbox without rules")
        mesh.lab("kill", "node-1", "agent")
        assert "Started" not in mesh.tools(*events)
        mesh.tools("annotate", "pod", "held", "--overwrite", f"{excluded}=25")
        mesh.lab("start", "node-1", "agent")
        said = until(lambda: mesh.tools.printed("logs", "held", "-c", "main"), "the request")
        assert said.strip() in PAGES  # STRICT: it went through the sidecar
        assert "SandboxChanged" not in mesh.tools(*events)


def test_mariadb_is_reached_by_a_service_and_a_headless_one(mesh: Mesh):
    def select(kubectl: Kubectl, client: str, host: str) -> str:
        mariadb = ("mariadb", f"--host={host}", "--password=p", "--connect-timeout=10", "-Ne")
        return kubectl.printed("exec", client, "-c", "main", "--", *mariadb, "SELECT 6 * 7")

    image = {"image": "mariadb:10.11"}
    port = {"name": "mysql", "port": 3306}
    server = {
        "name": "main",
        "env": [{"name": "MARIADB_ROOT_PASSWORD", "value": "p"}],
        "readinessProbe": {"tcpSocket": {"port": 3306}, "periodSeconds": 2},
    }
    client = pod("sql", container(*SLEEP, **image))
    objects = (
        pod("db", server | image, "node-2", hostname="db-0", subdomain="dbs"),
        service("db", "db", port),
        service("dbs", "db", port, clusterIP="None"),
    )
    with applied(mesh.tools, client, *objects), applied(mesh.plain, client):
        ready(mesh.tools, "db", "sql")
        ready(mesh.plain, "sql")
        for host in ("db", "dbs", "db-0.dbs"):
            until(lambda host=host: select(mesh.tools, "sql", host) == "42\n", host)
            assert [select(mesh.tools, "sql", host) for _ in range(5)] == ["42\n"] * 5
        assert select(mesh.tools, "db", "db") == "42\n", "a pod calls its own Service"
        assert select(mesh.plain, "sql", "db.tools") == ""


def test_no_request_fails_in_a_rolling_update(mesh: Mesh):
    headless = service("all-details", "details", {"name": "http", "port": 8080}, clusterIP="None")
    by_address = "http://all-details.library:8080/"
    with applied(mesh.library, headless):
        mesh.answers(by_address, "200")
        with mesh.load("rolling", FRONT, DETAILS_BY_TCP, by_address) as seen:
            old = {each["metadata"]["name"] for each in mesh.library.json("pods")["items"]}
            mesh.library("rollout", "restart", "deployments")
            until(
                lambda: not old & set(mesh.library("get", "pods").split()),
                "the update",
                timeout_s=600,
            )
    assert seen[FRONT].keys() <= PAGES
    assert seen[DETAILS_BY_TCP].keys() == seen[by_address].keys() == {"200 details-v1"}


def serials(mesh: Mesh, *clients: str) -> set[str]:
    """The certificates that the Envoys of these clients, or of both, say they use."""
    found = set()
    for client in clients or ("client-1", "client-2"):
        [said] = mesh.ask("http://127.0.0.1:15000/certs", client=client)
        for each in json.loads(said.removeprefix("200"))["certificates"]:
            found |= {certificate["serial_number"] for certificate in each["cert_chain"]}
    assert found
    return found


def server(name: str, port_name: str) -> tuple[dict[str, Any], ...]:
    """A pod on node-2 that answers `ok` at /healthz, and its Service."""
    main = container("sh", "-c", "cd /tmp; echo ok > healthz; exec python3 -m http.server 8080")
    return pod(name, main, "node-2"), service(name, name, {"name": port_name, "port": 8080})


def test_no_request_fails_when_root_ca_and_certificates_rotate(mesh: Mesh):
    def replace_root(*clients: str) -> None:
        old = serials(mesh, *clients)
        mesh.system("annotate", "secret", "wherry-mesh-ca", "wherry.io/replace-root=now")
        until(lambda: not old & serials(mesh, *clients), "new certificates")

    far = "http://far:8080/healthz"
    with applied(mesh.tools, *server("far", "tcp")):
        mesh.answers(far, "200 ok")
        with mesh.load("replacing", FRONT, DETAILS_BY_TCP, far) as seen:
            replace_root()
            replace_root()
            behind = serials(mesh, "client-2")
            mesh.lab("kill", "node-2", "agent")  # its pods keep the old root and certificates
            try:
                replace_root("client-1")
                assert mesh.ask(far, 5) == {"200 ok": 5}
            finally:
                mesh.lab("start", "node-2", "agent")
            until(lambda: mesh.tools.printed("exec", "client-2", "--", "echo", "up"), "the agent")
            until(lambda: not behind & serials(mesh, "client-2"), "certificates on node-2")
    assert seen[FRONT].keys() <= PAGES
    assert (seen[DETAILS_BY_TCP].keys(), seen[far].keys()) == ({"200 details-v1"}, {"200 ok"})


def test_expired_root_ca_is_replaced(mesh: Mesh):
    old = serials(mesh)
    root = create_root(SystemClock().now() - ROOT_S - 1)
    data = {"tls.crt": root.certificate.decode(), "tls.key": root.key.decode()}
    mesh.system("patch", "secret", "wherry-mesh-ca", "-p", json.dumps({"stringData": data}))
    until(lambda: not old & serials(mesh), "certificates of an unrelated root")
    for url in (DETAILS_BY_TCP, FRONT):
        mesh.answers(url, "200")


def kill_container(container_id: str) -> None:
    """Kill the processes in the cgroup of one of the lab's containers."""
    killed = 0
    for cgroup in Path("/proc").glob("[0-9]*/cgroup"):
        with suppress(OSError):
            if container_id.rpartition("/")[2] in cgroup.read_text():
                os.kill(int(cgroup.parent.name), signal.SIGKILL)
                killed += 1
    assert killed


def test_no_request_fails_without_masters_and_a_killed_sidecar_serves_again(mesh: Mesh):
    layout = state.running(mesh.lab.name)
    url = "http://victim:8080/healthz"
    processes = [(m.name, name) for m in layout.of(Role.MASTER) for name in layout.processes(m)]

    def served() -> int:
        return mesh.counts("wounded")[url]["200 ok"]

    with applied(mesh.tools, *server("victim", "http")):
        ready(mesh.tools, "victim")
        mesh.answers(url, "200 ok")
        [sidecar] = mesh.tools.json("pod", "victim")["status"]["initContainerStatuses"]
        with mesh.load("alone", FRONT, DETAILS_BY_TCP) as seen, mesh.load("wounded", url):
            try:
                for process in processes:
                    mesh.lab("kill", *process)
                began = time.perf_counter()
                mesh.lab("kill", "node-2", "agent")  # the next one has only its checkpoints
                kill_container(sidecar["containerID"])
                until(
                    lambda: len(mesh.counts("wounded")[url]) > 1, "a failure of the killed sidecar"
                )
                before = served()
                mesh.lab("start", "node-2", "agent")
                until(lambda: served() > before + 20, "the new sidecar")
                until(lambda: time.perf_counter() > began + 60, "a minute without masters")
            finally:
                for process in processes:
                    mesh.lab("start", *process)

            def restarted() -> bool:
                path = "--output=jsonpath={.status.initContainerStatuses[0].restartCount}"
                return mesh.tools.printed("get", "pod", "victim", path) == "1"

            until(restarted, "the status of the new sidecar")
    assert seen[FRONT].keys() <= PAGES
    assert seen[DETAILS_BY_TCP].keys() == {"200 details-v1"}
    assert mesh.plain("get", "events", "-A", "--field-selector=reason=CertificateNotIssued") == ""
