"""`Client` with real containers, and the page's controller while its master is lost."""

import json
import re
import signal
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from lablib import bringup, demo, state
from lablib.names import Role
from lablib.processes import Processes, send
from support.clients.client_page import check_convergence, running_controller
from support.clusters.lab import get
from wherry.api.errors import StatusError
from wherry.client import Client, kubeconfig

pytestmark = pytest.mark.release


def test_exec_and_port_forward_reach_real_containers(lab):
    with Client(lab.kubeconfig) as cluster:
        pods = cluster.list("pods", namespace=demo.NAMESPACE, labels={"app": "echo"})
        program = "import sys; print(len(sys.stdin.read())); sys.exit('no')"
        for stdin in ("", "x" * 1_000_000):
            done = cluster.exec(
                pods[0], ["python3", "-c", program], stdin=stdin, check=False, timeout=180
            )
            assert (done.returncode, int(done.stdout), done.stderr) == (1, len(stdin), b"no\n")
        with pytest.raises(StatusError, match="cannot run 'missing'"):
            cluster.exec(pods[0], ["missing"])
        with cluster.port_forward(pods[0], demo.PORT) as port:
            for _ in range(3):
                assert (
                    json.loads(get(f"http://127.0.0.1:{port}"))["pod"]
                    == pods[0]["metadata"]["name"]
                )


@contextmanager
def killed(lab, layout, host):
    for process in ("apiserver", "store"):
        lab("kill", host.name, process)
    try:
        yield
    finally:
        for process in ("store", "apiserver"):
            lab("start", host.name, process)


@contextmanager
def frozen(lab, layout, host):
    processes = [Processes(layout).identity(host, name) for name in ("apiserver", "store")]
    try:
        for process in processes:
            send(process, signal.SIGSTOP)
        yield
    finally:
        for process in processes:
            send(process, signal.SIGCONT)


@contextmanager
def cut_from_quorum(lab, layout, host):
    """Clients still reach it."""
    others = [str(layout.address(each)) for each in layout.of(Role.MASTER) if each != host]
    for address in others:
        lab("exec", host.name, "--", "ip", "route", "add", "blackhole", address)
    try:
        yield
    finally:
        for address in others:
            lab("exec", host.name, "--", "ip", "route", "del", "blackhole", address)


@pytest.mark.parametrize("lost", [killed, frozen, cut_from_quorum])
def test_the_pages_controller_converges_while_its_master_is_lost(lab, lost, tmp_path):
    layout = state.running(lab.name)
    name = lost.__name__.replace("_", "-")
    *_, other, victim = layout.of(Role.MASTER)
    ours, theirs = (f"https://{layout.address(host)}:6443" for host in (other, victim))
    file = tmp_path / "kubeconfig"
    file.write_text(re.sub(r"https://[\d.]+:6443", theirs, Path(lab.kubeconfig).read_text()))
    with Client(replace(kubeconfig.load(file), server=ours), timeout=120) as cluster:
        cluster.wait("endpoints/kubernetes", lambda obj: len(obj["subsets"][0]["addresses"]) == 3)
        with running_controller(file):
            check_convergence(cluster, f"before-{name}")
            with lost(lab, layout, victim):
                check_convergence(cluster, name)
        bringup.wait_for_apiservers(layout, Processes(layout))
        for each in (name, f"before-{name}"):
            cluster.delete(f"deploy/{each}")
