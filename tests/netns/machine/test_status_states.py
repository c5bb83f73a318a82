"""Bad states of three masters: none is OK, and what `wherry status` advises ends each.

A state is a generator. It breaks the cluster and yields; it gets the line that `state`
names, and mends by that line. Commands are taken from the line. Where the line has words in their
place, the state asserts these words before it does what they say. All states share one cluster.
"""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, closing, suppress

import pytest

from support.clusters.master_hosts import machines
from support.clusters.watched import API_ADDRESS, MASTERS, Owner
from support.waiting import until
from wherry.client.clock import SystemClock
from wherry.pki.certificates import CA_DAYS, create_ca
from wherry.pki.issuer_check import parse_certificates

Story = Generator[None, str, None]
Teller = Callable[[Owner], Story]
STATES: dict[str, Teller] = {}
LINES: dict[str, tuple[str, str]] = {}
BY_DEFAULT = ("m3's store cannot be reached by its peers",)


def state(name: str, on: str, fragment: str) -> Callable[[Teller], Teller]:
    """Register a state, in which a line of `wherry status` on the machine `on` has the
    `fragment`.
    """
    LINES[name] = on, fragment
    return lambda story: STATES.setdefault(name, story)


# -- wherry up has ended


@state("m3 is stopped", "m1", "2 of 3 voters answer, not m3")
def stopped(o: Owner) -> Story:
    o.made.stop("m3")
    line = yield
    o.type("m3", o.follow(line, "m3", "stopped by a signal at"), "wherry up")


@state("m3 was killed", "m3", "'wherry up' was killed, or the machine lost power")
def killed(o: Owner) -> Story:
    o.made.kill("m3")
    o.type("m3", (yield), "wherry up")


@state("m2 and m3 are down", "m1", "no quorum: 1 of 3 voters answer, not m2, m3")
def no_majority(o: Owner) -> Story:
    o.made.kill("m2")
    o.made.kill("m3")
    line = yield
    for name in ("m2", "m3"):
        o.type(name, o.follow(line, name, "was killed"), "wherry up")


@state("m3 is lost for good", "m1", "if m3 is lost for good")
def lost(o: Owner) -> Story:
    o.made.kill("m3")
    shutil.rmtree(o.made.data("m3"))
    o.type("m1", (yield), "wherry store member remove")
    o.well_but_two("m1", "m2")
    o.made.become_master("m3", "m1")


@state("m3 was removed", "m3", "m3 was removed from the masters")
def removed(o: Owner) -> Story:
    made = o.made
    made.done("m1", "store", "member", "remove", made.member_id("m3", "m1"), *made.socket("m1"))
    o.await_refusal("m3")
    line = yield
    assert "run 'wherry join --again'" in line
    made.done("m3", "join", "--again", "--yes", "--data-dir", str(made.data("m3")))
    o.type("m3", line, "wherry up")


@state("m3's log is damaged", "m3", "this member's disk lost data")
def damaged_log(o: Owner) -> Story:
    o.made.stop("m3")
    store = o.made.data("m3") / "store"
    with min(store.glob("*.wal")).open("r+b") as file:
        file.seek(4096)
        file.write(b"\xff" * 64)
    o.fail_to_start("m3")
    line = yield
    assert o.report("m3")["lastExit"]["reason"] == "refused"
    assert "move its data directory (store/) aside" in line
    store.rename(o.made.data("m3-damaged"))
    o.type("m3", line, "wherry up")


@state("m3 was started without its `sa.key`", "m3", "stopped at … sa.key is missing")
def key_missing(o: Owner) -> Story:
    o.made.stop("m3")
    (o.made.data("m3") / "pki/sa.key").unlink()
    o.fail_to_start("m3")
    line = yield
    shutil.copy(o.made.data("m1") / "pki/sa.key", re.search(r"(\S+) is missing: copy it", line)[1])
    o.type("m3", line, "wherry up")


@state("m3 was started with a flag that names no file", "m3", "File '/missing' does not exist")
def wrong_flag(o: Owner) -> Story:
    o.made.stop("m3")
    o.fail_to_start("m3", "--kube-scheduler-arg", "config=/missing")
    o.type("m3", (yield), "wherry up")


@state("another program had m3's port", "m3", "stopped at …6443")
def port_taken(o: Owner) -> Story:
    o.made.stop("m3")
    listen = "import socket; s = socket.create_server(('', 6443)); print(flush=True); input()"
    argv = [*o.made.hosts.hosts["m3"].enter, sys.executable, "-c", listen]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
        other.stdout.readline()
        o.fail_to_start("m3")
        line = yield
        other.kill()
    o.type("m3", line, "wherry up")


# -- a process or a file of a running master


def frozen(o: Owner, process: str) -> Story:
    os.kill(o.made.pid("m3", process), signal.SIGSTOP)
    line = yield
    if process != "scheduler":
        line = o.follow(line, "m3", f"{process} … not ready: it does not answer")
    assert "restart 'wherry up'" in line
    o.restart("m3")


state("m3's store hangs", "m1", "2 of 3 voters answer, not m3")(lambda o: frozen(o, "store"))
state("m3's API server hangs", "m1", "not ready on m3")(lambda o: frozen(o, "apiserver"))
state("m3's scheduler hangs", "m3", "scheduler … not ready: it does not answer")(
    lambda o: frozen(o, "scheduler")
)


@state("m3's `sa.key` is deleted while it runs", "m3", "sa.key is missing")
def key_deleted(o: Owner) -> Story:
    (o.made.data("m3") / "pki/sa.key").unlink()
    line = yield
    shutil.copy(o.made.data("m1") / "pki/sa.key", re.search(r"(\S+) is missing: copy it", line)[1])


@state("a certificate of m3 is damaged", "m3", "cannot read scheduler.crt")
def damaged_certificate(o: Owner) -> Story:
    (o.made.data("m3") / "pki/scheduler.crt").write_text("")
    assert "restart 'wherry up'" in (yield)
    o.restart("m3")


@state("m3's disk is full", "m3", "too little to keep writing")
def disk_full(o: Owner) -> Story:
    store = o.made.data("m3") / "store"
    o.made.stop("m3")
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=400m", "tmpfs", store], check=True)
    try:
        o.start("m3")
        o.well("m3")
        o.made.shell("m3", f"fallocate -l {shutil.disk_usage(store).free - (8 << 20)} {store}/big")
        assert "free space on the disk" in (yield)
        (store / "big").unlink()
        o.well("m3")
        o.made.stop("m3")
    finally:
        subprocess.run(["umount", "--lazy", store], check=True)
    shutil.rmtree(store)
    o.start("m3")


# -- the network


@state("m3 is cut off", "m1", "2 of 3 voters answer, not m3")
def cut_off(o: Owner) -> Story:
    o.made.hosts.isolate("m3")
    assert "check the network" in (yield)
    o.made.hosts.heal()


def close_peer_port(o: Owner, *names: str) -> Story:
    for name in names:
        o.block(name, "tcp dport 2380")
        o.block(name, "tcp sport 2380")
    line = yield
    assert "open TCP port 2380" in line
    o.made.hosts.heal()


state("m3's store cannot be reached by its peers", "m1", "m3 … entries behind")(
    lambda o: close_peer_port(o, "m3")
)
state("no store can be reached by its peers", "m1", "3 of 3 voters answer, and have no leader")(
    lambda o: close_peer_port(o, *MASTERS)
)


@state("m3's API server cannot be reached", "m1", "not ready on m3")
def api_port_closed(o: Owner) -> Story:
    o.block("m3", f"ip daddr {o.made.address('m3')} tcp dport 6443")
    assert "check the network" in (yield)
    o.made.hosts.heal()


@state("the `--api-address` cannot be reached", "m1", ":6443 does not serve")
def address_blocked(o: Owner) -> Story:
    for name in MASTERS:
        o.block(name, f"ip daddr {API_ADDRESS}")
    assert "firewall" in (yield)
    o.made.hosts.heal()


@state("the node m4 reaches no master", "m4", "0 of 3 answer this node")
def node_alone(o: Owner) -> Story:
    made = o.made
    made.done("m4", *made.join_words("m4", made.token("m1"), "m1"))
    made.up("m4", "--runtime", "hollow")
    o.well("m4")
    made.hosts.isolate("m4")
    assert "check the network" in (yield)
    made.hosts.heal()
    o.well("m4")
    made.stop("m4")
    assert made.kubectl("m1", "delete", "node", "m4")
    shutil.rmtree(made.data("m4"))


# -- another cluster, and a master that never became one


def remove_and_replace(o: Owner, line: str) -> None:
    o.type("m1", line, "wherry store member remove")
    o.well_but_two("m1", "m2")
    o.made.stop("m3")
    shutil.rmtree(o.made.data("m3"))
    o.made.become_master("m3", "m1")


@state("m3 was restored from a backup", "m1", "m3 … runs another cluster: its cluster id is")
def restored(o: Owner) -> Story:
    words = (str(o.made.data("m3.tar")), "--data-dir", str(o.made.data("m3")))
    o.made.done("m3", "backup", "--plain", *words)
    o.made.stop("m3")
    o.made.done("m3", "restore", "--yes", "--force", *words)
    o.start("m3")
    remove_and_replace(o, (yield))


@state(
    "m3 was started with an empty data directory",
    "m1",
    "m3 … runs another cluster: its certificate is from another CA",
)
def emptied(o: Owner) -> Story:
    o.made.stop("m3")
    shutil.rmtree(o.made.data("m3"))
    o.start("m3")
    remove_and_replace(o, (yield))


@state(
    "m1 was rolled back to its time alone",
    "m1",
    "holds writes that this member acknowledged and the cluster does not have",
)
def rolled_back(o: Owner) -> Story:
    o.made.stop("m1")
    shutil.rmtree(o.made.data("m1") / "store")
    shutil.copytree(o.when_alone, o.made.data("m1"), dirs_exist_ok=True)
    o.made.hosts.isolate("m1")
    o.start("m1")
    o.made.hosts.heal()
    line = yield
    o.type("m1", line, "wherry store dump")
    assert "move that directory elsewhere" in line
    shutil.move(re.search(r"(\S+) holds writes", line)[1], o.when_alone)


@state("m3 lost its store while m2 is down", "m1", "not m2")
def emptied_store(o: Owner) -> Story:
    o.made.stop("m2")
    o.made.stop("m3")
    shutil.rmtree(o.made.data("m3") / "store")
    o.start("m3", ready=False)
    o.type("m2", o.follow((yield), "m2", "stopped by a signal"), "wherry up")


@state("m4 was added, and never started", "m1", "m4 … is a learner and does not answer")
def dead_learner(o: Owner) -> Story:
    learner = ("m4", "--learner", "--peer-addr", f"{o.made.address('m4')}:2380")
    o.made.done("m1", "store", "member", "add", *learner, *o.made.socket("m1"))
    o.type("m1", (yield), "wherry store member remove")


# -- shared settings


def odd_flag(o: Owner, *flags: str) -> Story:
    o.restart("m2", *flags)
    remedies = dict(re.findall(r"restart 'wherry up' on (m\d) with (\S+)[;,] ", (yield)))
    assert list(remedies) == ["m1", "m3"]
    for name, flag in remedies.items():
        o.restart(name, *shlex.split(flag))
    o.well()
    for name in MASTERS:  # for the next state
        o.restart(name)


state("only m2 has an add-on", "m1", "enable differs")(lambda o: odd_flag(o, "--enable", "ingress"))
state("only m2 lacks a part", "m1", "disable differs")(
    lambda o: odd_flag(o, "--disable", "servicelb")
)
state("m2 has another service range", "m1", "service-cidr differs")(
    lambda o: odd_flag(o, "--service-cidr", "10.96.0.0/16")
)
state("m2 lacks the `--api-address`", "m1", "api-address differs")(
    lambda o: odd_flag(o, "--api-address", "")
)


@state("only m2's certificate has a name", "m1", "the certificate of m1 lacks k8s.example.org")
def odd_name(o: Owner) -> Story:
    o.restart("m2", "--tls-san", "k8s.example.org")
    yield
    for name in ("m1", "m3"):
        line = o.line("m1", f"the certificate of {name} lacks")
        o.made.shell(name, line.partition(f"run on {name}: ")[2])


def odd_file(o: Owner, file: str, text: str) -> Story:
    with (o.made.data("m2") / file).open("a") as opened:
        opened.write(text)
    copies = re.findall(r"copy m\d:(\S+) to (m\d:[^,; ]+(?: and m\d:[^,; ]+)*)", (yield))
    assert copies
    for source, targets in copies:
        for target in re.findall(r"m\d:(\S+)", targets):
            shutil.copy(source, target)


state("only m2 has a static token", "m1", "the static tokens of m1 and m3 are not those of m2")(
    lambda o: odd_file(o, "tokens.csv", "secret,alice,1\n")
)
state("only m2 has a manifest", "m1", "so nothing is pruned")(
    lambda o: odd_file(
        o, "manifests/shop.yaml", "{apiVersion: v1, kind: Namespace, metadata: {name: shop}}\n"
    )
)


# -- credentials


@state("a rotation was interrupted", "m1", "wherry rotate service-account has not finished")
def rotation(o: Owner) -> Story:
    data = ("--data-dir", str(o.made.data("m1")))
    o.made.done("m1", "rotate", "service-account", "--until", "trust", *data)
    o.type("m1", (yield), "wherry rotate")


@state("the authority expires in a month", "m1", "ca.crt expires in 29 days")
def authority_ends(o: Owner) -> Story:
    key = (o.made.data("m1") / "pki/ca.key").read_bytes()
    name = parse_certificates((o.made.data("m1") / "pki/ca.crt").read_bytes())[
        0
    ].subject.rfc4514_string()
    began_s = SystemClock().now() - (CA_DAYS - 30) * 86_400
    old = create_ca(name.removeprefix("CN="), now_s=began_s, key_pem=key).certificate
    for master in MASTERS:
        (o.made.data(master) / "pki/ca.crt").write_bytes(old)
        o.restart(master)
    o.type("m1", (yield), "wherry rotate ca")


class Shared:
    """Keeps one cluster for all states, and makes a new one after a state that has failed."""

    def __init__(self, directories: pytest.TempPathFactory) -> None:
        self._directories = directories
        self._stack = ExitStack()
        self._owner: Owner | None = None

    def take(self) -> Owner:
        owner = self._owner
        self._owner = None
        if owner is None:
            self.close()
            owner = Owner(self._stack.enter_context(machines(self._directories.mktemp("s"), 4)))
            owner.well("m1")
        return owner

    def give_back(self, owner: Owner) -> None:
        self._owner = owner

    def close(self) -> None:
        self._stack.close()


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shared]:
    made = Shared(tmp_path_factory)
    yield made
    made.close()


@pytest.mark.needs("kubectl")
@pytest.mark.parametrize(
    "name",
    [pytest.param(one, marks=() if one in BY_DEFAULT else pytest.mark.release) for one in STATES],
)
def test_status_reports_each_bad_state_and_its_advice_fixes_it(shared: Shared, name: str) -> None:
    owner = shared.take()
    with closing(STATES[name](owner)) as story:
        next(story)
        line = owner.line(*LINES[name])
        with suppress(StopIteration):
            story.send(line)
    until(lambda: owner.made.members("m1") == dict.fromkeys(MASTERS, False), "three voters")
    owner.well()
    shared.give_back(owner)
