"""HTTP/1, HTTP/2, gRPC, WebSocket and TCP between sidecars, through the ingress, and over a link.

East has the mesh and the ingress, and is linked to west. Its namespace `mesh` is STRICT; `default`
has no sidecars. The pods take grpcio, h2 and websockets from the machine, by hostPath volumes.
"""

import json
import re
import sys
import sysconfig
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import pytest
import yaml

from lablib.kubectl import debian_build
from support.clusters.lab import Kubectl, Lab, call, running_lab
from support.network import protocols
from support.network.protocols import PORTS
from support.waiting import until

pytestmark = [pytest.mark.release, pytest.mark.needs("wg", "wireguard-go")]

APP_PROTOCOLS = {
    "http1": "http",
    "http2": "kubernetes.io/h2c",
    "grpc": "grpc",
    "websocket": "kubernetes.io/ws",
    "tcp": "tcp",
}
PORT_NAMES = {
    "http1": "http",
    "http2": "http2",
    "grpc": "grpc",
    "websocket": "http-ws",
    "tcp": "tcp",
}
MOUNTS = {
    "program": protocols.__file__,
    "packages": sysconfig.get_path("platlib"),
    "libraries": f"/usr/lib/{sysconfig.get_config_var('MULTIARCH')}",  # grpcio needs libstdc++
}
ALL = dict.fromkeys(PORTS, "ok")
ALL_HTTP = {name: "ok" for name in PORTS if name != "tcp"}


def obj(api: str, kind: str, name: str, spec: Any, **meta: Any) -> dict[str, Any]:
    return {"apiVersion": api, "kind": kind, "metadata": {"name": name, **meta}, "spec": spec}


def pod(name: str, node: str, *command: str, **more: Any) -> dict[str, Any]:
    env = {"PYTHONPATH": "/packages", "LD_LIBRARY_PATH": "/libraries"}
    container = {
        "name": "main",
        "image": "python:3.11",
        "command": command,
        "env": [{"name": key, "value": value} for key, value in env.items()],
        "volumeMounts": [{"name": n, "mountPath": f"/{n}", "readOnly": True} for n in MOUNTS],
        **more,
    }
    spec = {
        "nodeName": node,
        "terminationGracePeriodSeconds": 1,
        "containers": [container],
        "volumes": [{"name": n, "hostPath": {"path": path}} for n, path in MOUNTS.items()],
    }
    return obj("v1", "Pod", name, spec, labels={"app": name})


def service(name: str, ports: list[dict[str, Any]]) -> dict[str, Any]:
    return obj("v1", "Service", name, {"selector": {"app": "server"}, "ports": ports})


def ingress(namespace: str, protocol: str) -> dict[str, Any]:
    backend = {"service": {"name": "declared", "port": {"name": protocol}}}
    paths = [{"path": "/", "pathType": "Prefix", "backend": backend}]
    rule = {"host": f"{protocol}.{namespace}", "http": {"paths": paths}}
    grpc = {"nginx.ingress.kubernetes.io/backend-protocol": "GRPC"} if protocol == "grpc" else {}
    return obj("networking.k8s.io/v1", "Ingress", protocol, {"rules": [rule]}, annotations=grpc)


def apply(kubectl: Kubectl, *objects: Any) -> None:
    kubectl("apply", "-f", "-", stdin=yaml.safe_dump_all(objects))


def deploy(kubectl: Kubectl, server_node: str) -> None:
    probe = {"tcpSocket": {"port": PORTS["http1"]}, "periodSeconds": 2, "timeoutSeconds": 10}
    declared = [{"name": n, "port": p, "appProtocol": APP_PROTOCOLS[n]} for n, p in PORTS.items()]
    apply(
        kubectl,
        pod("server", server_node, "python3", "/program", "serve", readinessProbe=probe),
        pod("client", "node-1", "sleep", "3600"),
        service("declared", declared),
        service("named", [{"name": PORT_NAMES[n], "port": p} for n, p in PORTS.items()]),
    )


def link(*arguments: str, lab: Lab) -> str:
    command = [sys.executable, "-m", "wherry.cli", "cluster", "link", *arguments]
    done = call([*command, "--kubeconfig", lab.kubeconfig])
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


@dataclass(frozen=True)
class Labs:
    plain: Kubectl
    mesh: Kubectl
    west: Kubectl
    ingress: str


@pytest.fixture(scope="module")
def labs() -> Iterator[Labs]:
    flags = ("--masters", "1", "--no-demo", "--enable")
    with (
        running_lab(*flags, "mesh,ingress,multicluster", "--nodes", "2") as (east, printed),
        running_lab(*flags, "multicluster", "--nodes", "1") as (west, _),
    ):
        west("connect", east.name, "--mtu", "1380")
        places = ((east, "default"), (east, "mesh"), (west, "default"))
        made = Labs(
            *(Kubectl(debian_build(), lab.kubeconfig, namespace) for lab, namespace in places),
            ingress=re.search(r"Gateways are at ([\d.]+)", printed)[1],
        )
        apply(made.plain, obj("v1", "Namespace", "mesh", {}, labels={"istio-injection": "enabled"}))
        until(
            lambda: made.mesh.printed("get", "crd/peerauthentications.security.istio.io"), "kinds"
        )
        strict = {"mtls": {"mode": "STRICT"}}
        apply(made.mesh, obj("security.istio.io/v1", "PeerAuthentication", "default", strict))
        for kubectl in (made.plain, made.mesh):
            deploy(kubectl, "node-2")
            apply(kubectl, *(ingress(kubectl.namespace, name) for name in ALL_HTTP))
        deploy(made.west, "node-1")
        export = "multicluster.x-k8s.io/v1beta1", "ServiceExport"
        apply(made.plain, obj(*export, "named", {}))
        apply(made.west, obj(*export, "declared", {}))
        link("east", "--token", link("west", lab=east), lab=west)
        for kubectl in (made.plain, made.mesh, made.west):
            kubectl("wait", "--for=condition=Ready", "--timeout=280s", "pods", "--all")
        yield made


def ask(kubectl: Kubectl, *target: str) -> dict[str, str]:
    command = ("python3", "/program", "ask", *target)
    return json.loads(kubectl("exec", "client", "-c", "main", "--", *command))


def settled(kubectl: Kubectl, *target: str) -> dict[str, str]:
    """Wait until the configuration has reached the proxies; return the results of the next
    round.
    """
    with suppress(AssertionError):
        until(lambda: set(ask(kubectl, *target).values()) == {"ok"}, "answers", timeout_s=120)
    return ask(kubectl, *target)


@pytest.mark.parametrize("name", ["declared", "named"])
def test_all_protocols_pass_between_sidecars(labs: Labs, name: str):
    assert settled(labs.mesh, name) == ALL
    assert "ok" not in ask(labs.plain, f"{name}.mesh").values(), "STRICT admits only sidecars"


def test_all_protocols_pass_between_sidecars_by_pod_ip(labs: Labs):
    assert settled(labs.mesh, labs.mesh.json("pod/server")["status"]["podIP"]) == ALL


def test_all_protocols_pass_from_a_sidecar_to_a_pod_without_one(labs: Labs):
    assert settled(labs.mesh, "declared.default") == ALL


@pytest.mark.parametrize("namespace", ["default", "mesh"])
def test_http_protocols_pass_through_the_ingress(labs: Labs, namespace: str):
    assert settled(labs.plain, labs.ingress, "80", namespace) == ALL_HTTP


def test_all_protocols_pass_over_a_cluster_link_in_both_directions(labs: Labs):
    assert settled(labs.west, "named.default.svc.clusterset.local") == ALL
    assert settled(labs.plain, "declared.default.svc.clusterset.local") == ALL


def test_all_protocols_pass_from_a_sidecar_over_a_cluster_link(labs: Labs):
    assert settled(labs.mesh, "declared.default.svc.clusterset.local") == ALL
