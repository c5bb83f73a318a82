"""kubectl goes on when a master dies: by `--api-address`, and by the manual's HAProxy."""

import os
import re
import shlex
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from support import ROOT
from support.clusters.master_hosts import Machines, machines
from support.pauses import attempts
from support.search import sized
from support.waiting import until

pytestmark = pytest.mark.needs("kubectl")
ADDRESS = "192.168.78.100"
MASTERS = ("m1", "m2", "m3")
CLIENT = "m4"
AGAIN_S = 15.0


def start(made: Machines, name: str, *flags: str) -> None:
    made.up(name, "--role", "master", "--name", name, "--address", made.address(name), *flags)


def three(made: Machines, *flags: str) -> None:
    """Only the first master gets the flags; the client gets its kubeconfig."""
    start(made, "m1", *flags)
    made.become_master("m2", "m1")
    made.become_master("m3", "m1")
    made.data(CLIENT).mkdir()
    shutil.copy(made.data("m1") / "admin.kubeconfig", made.data(CLIENT))


def holders(made: Machines) -> list[str]:
    return [name for name in MASTERS if f"{ADDRESS}/32" in made.shell(name, "ip -o address")]


def holder(made: Machines) -> str:
    return until(lambda: len(found := holders(made)) == 1 and found[0], "one holder")


def writes(made: Machines) -> bool:
    label = f"at={time.perf_counter_ns()}"
    words = ("label", "--overwrite", "namespace/default", label, "--request-timeout=2s")
    return bool(made.kubectl(CLIENT, *words))


def survives(made: Machines, fault: Callable[[], object], mend: Callable[[], object]) -> None:
    for attempt in attempts(pause_s=1.0):
        until(lambda: writes(made), "kubectl before the fault")
        began_s = time.perf_counter()
        fault()
        until(lambda: writes(made), "kubectl after the fault")
        took_s = time.perf_counter() - began_s
        print(f"{fault.__name__}: kubectl wrote again after {took_s:.1f} s")
        attempt.expect(took_s < AGAIN_S, f"kubectl wrote again after {took_s:.1f} s")
        mend()


class Faults:
    """Each strikes the master that `choose` names."""

    def __init__(self, made: Machines, choose: Callable[[], str], *flags: str) -> None:
        self._made, self._choose, self._flags = made, choose, flags
        self._name, self._pid = "", 0

    def kill(self) -> None:
        self._name = self._choose()
        self._made.kill(self._name)

    def power_off(self) -> None:
        self.kill()
        self._made.shell(self._name, "ip link set eth0 down")

    def restart(self) -> None:
        self._made.shell(self._name, "ip link set eth0 up")
        start(self._made, self._name, *self._flags)

    def freeze_api_server(self) -> None:
        self._pid = self._made.pid(self._choose(), "apiserver")
        os.kill(self._pid, signal.SIGSTOP)

    def thaw(self) -> None:
        os.kill(self._pid, signal.SIGCONT)

    def cut_from_the_masters(self) -> None:
        name = self._choose()
        self._made.hosts.cut([name], [other for other in MASTERS if other != name])


def test_the_address_moves_to_a_master_that_serves(tmp_path: Path) -> None:
    flags = ("--api-address", ADDRESS)
    with machines(tmp_path, 4) as made:
        three(made, *flags)
        for name in MASTERS:
            assert f"https://{ADDRESS}:6443" in (made.data(name) / "admin.kubeconfig").read_text()
        faults = Faults(made, lambda: holder(made), *flags)
        survives(made, faults.freeze_api_server, faults.thaw)
        if sized(False, release=True):
            survives(made, faults.power_off, faults.restart)
            survives(made, faults.cut_from_the_masters, made.hosts.heal)
            for name in MASTERS:
                each = Faults(made, lambda name=name: name, *flags)
                survives(made, each.kill, each.restart)
        faults.kill()
        until(lambda: writes(made), "kubectl")

        # Without a majority, the last master keeps the address, and says that it is not ready.
        last = until(lambda: (found := holder(made)) in made.running and found, "a living holder")
        made.kill(next(name for name in made.running if name != last))
        ask = f"curl -sk -m 5 https://{ADDRESS}:6443/readyz || true"
        until(lambda: "etcd failed" in made.shell(CLIENT, ask), "the reason")
        made.stop(last)
        assert holders(made) == []


@pytest.mark.parametrize(
    ("value", "said"),
    [
        ("api.example", "is no IPv4 address"),
        ("192.168.78.1", "is the address of master m1"),
        ("192.168.78.50", "this machine's own address, on eth0"),
        ("192.168.78.255", "no host address in a subnet"),
        ("192.168.99.1", "no host address in a subnet"),
        ("10.96.0.7", "in the cluster's range 10.96.0.0/12"),
    ],
)
@pytest.mark.release
def test_an_address_that_cannot_work_is_refused(tmp_path: Path, value: str, said: str) -> None:
    with machines(tmp_path, 1) as made:
        made.shell("m1", "ip address add 192.168.78.50/24 dev eth0")
        own = ("--data-dir", str(made.data("m1")), "--name", "m1", "--address", "192.168.78.1")
        done = made.run("m1", "up", *own, "--api-address", value)
        assert (done.returncode, done.stderr.count("\n")) == (2, 1), done.stderr
        assert said in done.stderr


@contextmanager
def running(argv: list[str], log: Path) -> Iterator[None]:
    with log.open("wb") as output, subprocess.Popen(argv, stdout=output, stderr=output) as process:
        try:
            yield
        finally:
            process.terminate()


@pytest.mark.release
@pytest.mark.needs("haproxy")
def test_the_manuals_load_balancer(tmp_path: Path) -> None:
    page = (ROOT / "docs/load-balancer.md").read_text().partition("### Without ARP")[2]
    page = page.replace("192.168.56.20", "192.168.78.4").replace("192.168.56.1", "192.168.78.")
    flags = re.search(r"`(--tls-san \S+)`", page)[1].split()
    config = tmp_path / "haproxy.cfg"
    config.write_text(re.search(r"```haproxy\n(.*?)```", page, re.DOTALL)[1])
    with machines(tmp_path, 4) as made:
        three(made, *flags)
        assert made.kubectl(
            CLIENT, *shlex.split(re.search(r"^kubectl (.*)", page, re.MULTILINE)[1])
        )
        haproxy = [*made.hosts.hosts[CLIENT].enter, "haproxy", "-db", "-f", str(config)]
        with running(haproxy, tmp_path / "haproxy.log"):
            for name in MASTERS:
                faults = Faults(made, lambda name=name: name, *flags)
                survives(made, faults.power_off, faults.restart)
                for _ in range(6):  # each master has its turn
                    until(lambda: writes(made), "kubectl")
