"""`exec` and `port_forward`, with the test kit's stand-ins."""

import socket
import subprocess

import pytest

from support.clusters.kit import cluster as cluster
from support.clusters.kit import deployment, named
from support.clusters.kit import template as template
from support.waiting import DEADLINE_S, until
from wherry.api.errors import ConfigError, UnavailableError
from wherry.client import Client, WaitTimeoutError


@pytest.fixture
def pod(cluster):
    cluster.apply(deployment("web", ports=[{"name": "http", "containerPort": 8080}]))
    return cluster.wait("pods", "condition=Ready")[0]


def test_exec_has_input_both_outputs_and_the_exit_code(cluster, pod):
    cluster.stand_in({"labels": "app=web"}, exec=["env"])
    data = bytes(range(256)) * 4096
    assert cluster.exec(pod, ["cat"], stdin=data).stdout == data
    failing = ["sh", "-c", "echo a; echo no luck >&2; exit 3"]
    done = cluster.exec(pod["metadata"]["name"], failing, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (3, b"a\n", b"no luck\n")
    with pytest.raises(subprocess.CalledProcessError, match=r"3\.\nno luck"):
        cluster.exec(pod, failing)
    with pytest.raises(ConfigError, match="expected a list"):
        cluster.exec(pod, "ls -l")
    with Client(cluster.kubeconfig, protocol="rest") as client, pytest.raises(WaitTimeoutError):
        client.exec(pod, ["sleep", "600"], timeout=0.2)


def test_port_forward_reaches_a_services_pod_until_the_block_ends(cluster, pod, caplog):
    spec = {"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": "http"}]}
    cluster.apply(named("Service", "web", spec=spec))
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket() as near:
        for each in (server, near):
            each.settimeout(DEADLINE_S)
        cluster.stand_in({"labels": "app=web"}, ports={8080: server.getsockname()[1]})
        with cluster.port_forward("service/web", 80) as port:
            near.connect(("127.0.0.1", port))
            near.sendall(b"ping")
            near.shutdown(socket.SHUT_WR)
            far, _ = server.accept()
            far.sendall(far.recv(4).upper())
            assert near.recv(4) == b"PING"
            with (
                pytest.raises(ConfigError, match="in use"),
                cluster.port_forward(pod, 80, local_port=port),
            ):
                pass
        with far:
            assert near.recv(1) == b""
    with (
        cluster.port_forward(pod, 8080, local_port=port),
        socket.create_connection(("127.0.0.1", port)),
    ):
        until(lambda: "cannot forward to port 8080" in caplog.text)
    with pytest.raises(ConfigError, match="no TCP port 81"), cluster.port_forward("svc/web", 81):
        pass
    cluster.patch("svc/web", {"spec": {"selector": None}})
    with pytest.raises(UnavailableError, match="no Ready pod"), cluster.port_forward("svc/web", 80):
        pass
