"""A Service with a pod on every node, and clients that use each way to it."""

import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

from lablib.chaos import pods
from lablib.chaos.connection_program import INGRESS_HOST
from lablib.chaos.connections import UDP_FLOW, Attempt, by_way
from lablib.chaos.experiment import PATIENCE_S, Experiment
from lablib.errors import LabError
from lablib.kubectl import Kubectl
from lablib.names import Host, Role
from lablib.processes import PROC
from lablib.waiting import until
from wherry.addons.ingress import cluster_view

PORT: Final = 8090
_CLIENT: Final = Path(__file__).with_name("connection_program.py")
_SERVER: Final = Path(__file__).with_name("node_name_program.py")
_LABELS: Final = {"app": "node-name"}


def server_name(node: str) -> str:
    return f"server-{node}"


def deploy(experiment: Experiment) -> None:
    """Start the pods, their Services, and an Ingress."""
    kubectl = experiment.namespaced()
    tcp = {"name": "tcp", "port": PORT}
    udp = {"name": "udp", "port": PORT, "protocol": "UDP"}
    backend = {"service": {"name": "plain", "port": {"number": PORT}}}
    paths = [{"path": "/", "pathType": "Prefix", "backend": backend}]
    ingress = {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "Ingress",
        "metadata": {"name": "plain"},
        "spec": {"rules": [{"host": INGRESS_HOST, "http": {"paths": paths}}]},
    }
    pods.create(
        kubectl,
        _service("plain", ports=[tcp, udp]),
        _service("headless", ports=[tcp], clusterIP="None"),
        _service("pool", ports=[tcp], type="LoadBalancer", loadBalancerClass="wherry.io/pool"),
        ingress,
    )
    nodes = experiment.layout.of(Role.NODE)
    pods.start(kubectl, [_server(host.name) for host in nodes], PATIENCE_S)


def _service(name: str, **spec: Any) -> dict[str, Any]:
    metadata = {"name": name}
    spec["selector"] = _LABELS
    return {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec}


def _server(node: str) -> dict[str, Any]:
    container = {
        "name": "server",
        "image": "python:3.11",
        "command": ["python3", "-c", _SERVER.read_text(), node, str(PORT)],
        "readinessProbe": {"tcpSocket": {"port": PORT}, "periodSeconds": 1},
        "resources": {"requests": {"cpu": "200m"}},
    }
    spec = {"nodeName": node, "terminationGracePeriodSeconds": 0, "containers": [container]}
    metadata = {"name": server_name(node), "labels": _LABELS}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}


def has_ingress(experiment: Experiment) -> bool:
    return "ingress" in experiment.layout.addons


def _ways_from_a_pod(experiment: Experiment, host: Host) -> dict[str, str]:
    domain = f"{experiment.namespace}.svc.cluster.local."
    return {
        f"ClusterIP on {host.name}": f"tcp:plain.{domain}:{PORT}",
        f"headless on {host.name}": f"tcp:headless.{domain}:{PORT}",
        f"{UDP_FLOW} on {host.name}": f"udp:plain.{domain}:{PORT}",
    }


def _ways_from_outside(
    experiment: Experiment, living: Sequence[Host], dying: Host
) -> dict[str, str]:
    layout = experiment.layout
    kubectl = experiment.namespaced()
    node_port = kubectl("get", "service", "pool", "-o=jsonpath={.spec.ports[0].nodePort}")
    ways = {f"NodePort on {h.name}": f"tcp:{layout.address(h)}:{node_port}" for h in living}
    ways["LoadBalancer"] = f"tcp:{_external_addresses(kubectl, 'pool')[0]}:{PORT}"
    if has_ingress(experiment):
        namespace = ("-n", cluster_view.NAMESPACE)
        addresses = _external_addresses(experiment.kubectl, cluster_view.NAME, *namespace)
        address = next(each for each in addresses if each != str(layout.address(dying)))
        ways["Ingress"] = f"tcp:{address}:80"
    return ways


def _external_addresses(kubectl: Kubectl, service: str, *flags: str) -> list[str]:
    path = "-o=jsonpath={.status.loadBalancer.ingress[*].ip}"
    return until(
        lambda: kubectl("get", "service", service, path, *flags).split(),
        f"an address of the Service {service}",
        timeout_s=PATIENCE_S,
    )


class Clients:
    """Running clients, whose attempts can be read while every master is dead."""

    def __init__(self, stack: ExitStack, dying: Host) -> None:
        self._dying = dying
        self.ways: list[str] = []
        self._stack = stack
        self._directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self._logs: list[Path] = []

    def start(self, python: Sequence[str], ways: Mapping[str, str]) -> None:
        """Run `connection_program.py` with that interpreter."""
        arguments = [f"{way}={target}" for way, target in ways.items()]
        log = self._directory / f"{len(self._logs)}.log"
        with log.open("wb") as output:
            command = [*python, "-c", _CLIENT.read_text(), self._dying.name, *arguments]
            process = subprocess.Popen(command, stdout=output, stderr=subprocess.STDOUT)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        self._logs.append(log)
        self.ways += ways

    def attempts(self) -> dict[str, list[Attempt]]:
        """Return the attempts that have ended, by way.

        Raises:
            LabError: a client has crashed.
        """
        found = []
        for log in self._logs:
            *lines, _unfinished = log.read_text().split("\n")
            if errors := [line for line in lines if not line.startswith("{")]:
                raise LabError("a client has crashed", details="\n".join(errors))
            found += [Attempt(**json.loads(line)) for line in lines]
        return {way: [] for way in sorted(self.ways)} | by_way(found)


@contextmanager
def running_clients(experiment: Experiment, dying: Host) -> Iterator[Clients]:
    """Run a client in a pod of each node but `dying`, and one outside the cluster."""
    living = [host for host in experiment.layout.of(Role.NODE) if host != dying]
    with ExitStack() as stack:
        clients = Clients(stack, dying)
        clients.start([sys.executable], _ways_from_outside(experiment, living, dying))
        for host in living:
            pid = experiment.containers[f"client-{host.name}"].process.pid
            python = str((PROC / str(pid) / "exe").readlink())
            in_pod = ["nsenter", f"--target={pid}", "--net", "--mount", python]
            clients.start(in_pod, _ways_from_a_pod(experiment, host))
        yield clients
