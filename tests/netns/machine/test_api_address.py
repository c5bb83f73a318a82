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

from support.clients.manual import text_of
from support.clusters.master_hosts import Machines, machines
from support.clusters.rotation import rotate
from support.pauses import attempts
from support.search import sized
from support.waiting import until

pytestmark = pytest.mark.needs("kubectl")
ADDRESS = "192.168.78.100"
MASTERS = ("m1", "m2", "m3")
CLIENT = "m4"
AGAIN_S = 15.0
SEEN_S = 45.0
"""A watch may have to wait for its client's TCP keep-alive."""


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


@contextmanager
def watching(made: Machines) -> Iterator[Callable[[], bool]]:
    """Run `kubectl get -w` again whenever it ends; yield whether it has seen the last write."""
    config = made.data(CLIENT) / "admin.kubeconfig"
    log = made.data(CLIENT) / "watch.log"
    get = ("get", "namespace/default", "-o=jsonpath={.metadata.labels.at}")
    watch = shlex.join(
        ["kubectl", f"--kubeconfig={config}", f"--cache-dir={log}.cache", *get, "-w"]
    )
    loop = [*made.hosts.hosts[CLIENT].enter, "sh", "-c", f"while :; do {watch}; sleep 1; done"]
    written = []

    def has_seen() -> bool:
        if not written and (label := made.kubectl(CLIENT, *get, "--request-timeout=2s")):
            written.append(label)
        return bool(written) and written[0] in log.read_text() and bool(written.pop())

    with running(loop, log):
        yield has_seen


def survives(
    made: Machines, fault: Callable[[], object], mend: Callable[[], object], seen_s: float = SEEN_S
) -> None:
    for attempt in attempts(pause_s=1.0):
        until(lambda: writes(made), "kubectl before the fault")
        with watching(made) as has_seen:
            until(has_seen, "the watch before the fault")
            until(lambda: writes(made), "kubectl before the fault")
            until(has_seen, "an event, after which the watch is idle")
            began_s = time.perf_counter()
            fault()
            until(lambda: writes(made), "kubectl after the fault")
            took_s = time.perf_counter() - began_s
            until(has_seen, "the watch after the fault")
            watched_s = time.perf_counter() - began_s
        said = f"kubectl wrote again after {took_s:.1f} s, and watched after {watched_s:.1f} s"
        print(f"{fault.__name__}: {said}")
        attempt.expect(took_s < AGAIN_S and watched_s < seen_s, said)
        mend()


class Faults:
    """Each strikes the master that `choose` names."""

    def __init__(self, made: Machines, choose: Callable[[], str], *flags: str) -> None:
        self._made = made
        self._choose = choose
        self._flags = flags
        self._name = ""
        self._pids = []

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
        self._pids = [self._made.pid(self._choose(), "apiserver")]
        self._signal(signal.SIGSTOP)

    def freeze(self) -> None:
        self._pids = self._made.processes(self._choose())
        self._signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self._signal(signal.SIGCONT)

    def _signal(self, number: int) -> None:
        for pid in self._pids:
            os.kill(pid, number)

    def cut(self) -> None:
        self._name = self._choose()
        self._made.shell(self._name, "ip link set eth0 down")

    def heal(self) -> None:
        self._made.shell(self._name, "ip link set eth0 up")

    def cut_from_the_masters(self) -> None:
        name = self._choose()
        self._made.hosts.cut([name], [other for other in MASTERS if other != name])


@pytest.mark.release
def test_api_address_fails_over_to_a_healthy_master(tmp_path: Path) -> None:
    flags = ("--api-address", ADDRESS)
    with machines(tmp_path, 4) as made:
        three(made, *flags)
        for name in MASTERS:
            assert f"https://{ADDRESS}:6443" in (made.data(name) / "admin.kubeconfig").read_text()
        faults = Faults(made, lambda: holder(made), *flags)
        survives(made, faults.freeze_api_server, faults.thaw, seen_s=AGAIN_S + 5)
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


@pytest.mark.release
@pytest.mark.parametrize(
    ("loss", "mend"), [("kill", "restart"), ("freeze", "thaw"), ("cut", "heal")]
)
def test_go_watcher_survives_api_address_failover(tmp_path: Path, loss: str, mend: str) -> None:
    flags = ("--api-address", ADDRESS)
    with machines(tmp_path, 4) as made:
        three(made, *flags)
        faults = Faults(made, lambda: holder(made), *flags)
        for _ in range(10):
            for name in MASTERS:
                ask = f"curl -sk -m 5 {made.server(name)}/readyz || true"
                until(lambda ask=ask: made.shell(CLIENT, ask) == "ok", f"{name} being ready")
            survives(made, getattr(faults, loss), getattr(faults, mend))


@pytest.mark.release
def test_a_rotation_moves_the_address_before_it_restarts_an_api_server(tmp_path: Path) -> None:
    """A request that is under way when the address moves is reset; none may be refused."""
    with machines(tmp_path, 4) as made:
        three(made, "--api-address", ADDRESS)
        holder(made)
        ask = f"curl -sk -m 1 -o /dev/null https://{ADDRESS}:6443/readyz; echo $?; sleep 0.1"
        log = tmp_path / "curl.log"
        with running(
            [*made.hosts.hosts[CLIENT].enter, "sh", "-c", f"while :; do {ask}; done"], log
        ):
            rotate(made, "m1", "service-account", "--grace=0s")
        assert all(made.log(name).count("running child=apiserver") > 1 for name in MASTERS)
        codes = log.read_text().split()
        assert len(codes) > 100
        assert "7" not in codes
        assert len(codes) - codes.count("0") <= len(MASTERS)


@pytest.mark.parametrize(
    ("value", "said"),
    [
        ("api.example", "is not an IPv4 address"),
        ("192.168.78.1", "is the address of master m1"),
        ("192.168.78.50", "this machine's own address, on eth0"),
        ("192.168.78.255", "not a host address in a subnet"),
        ("192.168.99.1", "not a host address in a subnet"),
        ("10.96.0.7", "in the cluster's range 10.96.0.0/12"),
    ],
)
@pytest.mark.release
def test_unusable_api_address_is_rejected(tmp_path: Path, value: str, said: str) -> None:
    with machines(tmp_path, 1) as made:
        made.shell("m1", "ip address add 192.168.78.50/24 dev eth0")
        own = ("--data-dir", str(made.data("m1")), "--name", "m1", "--address", "192.168.78.1")
        done = made.run("m1", "up", *own, "--api-address", value)
        assert (done.returncode, done.stderr.count("\n")) == (2, 1), done.stderr
        assert said in done.stderr


@contextmanager
def running(argv: list[str], log: Path) -> Iterator[None]:
    with (
        log.open("wb") as output,
        subprocess.Popen(argv, stdout=output, stderr=output, process_group=0) as process,
    ):
        try:
            yield
        finally:
            os.killpg(process.pid, signal.SIGTERM)


def watched_master(made: Machines) -> str:
    """Return the master to which HAProxy has led the watch; its health checks last only a
    moment.
    """

    def lasting() -> list[str]:
        ask = "ss -Htn state established dport = :6443"
        first, second = ({*made.shell(CLIENT, ask).splitlines()} for _ in range(2))
        ends = [line.split()[-1] for line in first & second]
        return [name for name in MASTERS if f"{made.address(name)}:6443" in ends]

    return until(lambda: len(found := lasting()) == 1 and found[0], "one connection")


@pytest.mark.release
@pytest.mark.needs("haproxy")
def test_documented_haproxy_load_balancer_works(tmp_path: Path) -> None:
    page = text_of("services.md#without-arp")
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
            faults = Faults(made, lambda: watched_master(made))
            survives(made, faults.freeze_api_server, faults.thaw)
