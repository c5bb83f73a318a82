"""Masters stay one cluster beside one that was restored, recovered, emptied or never started.

The remedies are run as the messages and docs/emergencies.md print them.
"""

import os
import re
import shlex
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.clusters.master_hosts import Machines, machines
from support.waiting import until

VOTERS = {"m1": False, "m2": False, "m3": False}


def first(made: Machines) -> None:
    made.up("m1", "--role", "master", "--name", "m1", "--address", made.address("m1"))


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Machines]:
    with machines(tmp_path, 3) as made:
        first(made)
        made.become_master("m2", "m1")
        made.become_master("m3", "m1")
        yield made


def data(made: Machines, name: str) -> tuple[str, str]:
    return "--data-dir", str(made.data(name))


def join(made: Machines, name: str, through: str) -> "subprocess.CompletedProcess[str]":
    token = made.token(through, "--role", "master")
    return made.run(name, *made.join_words(name, token, through, "--role", "master"))


def reported(made: Machines, name: str, text: str) -> str:
    """Wait until `wherry up` has printed a problem, and return its line of `wherry status`."""
    until(lambda: text in made.log(name), f"{name} reports: {text}")
    status = made.run(name, "status", *data(made, name))
    assert status.returncode in (1, 2), status.stdout
    return next(line for line in status.stdout.splitlines() if text in line)


def join_again(made: Machines, name: str, through: str, *, needs_token: bool) -> None:
    """Follow 'A master runs another cluster', on a machine whose owner starts `wherry up`."""
    made.stop(name)
    again = ("join", "--again", "--yes", *data(made, name))
    if needs_token:
        server = f"--server={made.address(through)}"
        assert "has another CA" in made.run(name, *again, server).stderr
        made.done(name, *again, server, made.token(through, "--role", "master"))
    else:
        made.done(name, *again)
    made.up(name)
    until(lambda: made.members(name) == VOTERS, "three voters")
    until(lambda: f"resolved: {name} " in made.log(through), "the end of the problem")


def kill_child(made: Machines, name: str, child: str) -> None:
    os.kill(int(re.findall(rf"child={child} pid=(\d+)", made.log(name))[-1]), signal.SIGKILL)


def has(made: Machines, name: str, config_map: str) -> bool:
    listed = until(lambda: made.kubectl(name, "get", "configmaps", "-o", "name"), f"{name} serves")
    return f"configmap/{config_map}" in listed.split()


def test_a_master_that_fails_its_first_start_does_not_vote(tmp_path: Path) -> None:
    with machines(tmp_path, 3) as made:
        first(made)
        assert join(made, "m2", "m1").returncode == 0
        config = tmp_path / "scheduler.yaml"
        os.mkfifo(config)  # the scheduler waits for it, while the store catches up
        made.up("m2", f"--kube-scheduler-arg=config={config}", ready=False)
        until(lambda: "running child=controller-manager" in made.log("m2"), "all but the scheduler")
        config.write_text("{")
        assert made.running.pop("m2").wait(180) == 2
        assert made.members("m1") == {"m1": False, "m2": True}
        assert made.kubectl("m1", "create", "configmap", "after")

        assert "m2 (192.168.78.2) does not answer" in join(made, "m3", "m1").stderr
        line = reported(made, "m1", "is a learner and does not answer")
        made.done("m1", *shlex.split(re.findall(r"'wherry (store [^']*)'", line)[0]))
        assert made.members("m1") == {"m1": False}


@pytest.mark.release
def test_master_blocked_by_another_learner_reports_it_and_is_not_ready(tmp_path: Path) -> None:
    with machines(tmp_path, 3) as made:
        first(made)
        assert join(made, "m3", "m1").returncode == 0
        learner = ("m2", "--learner", "--peer-addr", f"{made.address('m2')}:2380")
        made.done("m1", "store", "member", "add", *learner, *made.socket("m1"))
        made.up("m3", ready=False)
        line = reported(made, "m3", "is still a learner")
        assert "ready at" not in made.log("m3")
        remedy = re.findall(r"'wherry (store [^']*)'", line)[0]
        made.done("m1", *shlex.split(remedy.replace("DATA-DIR", str(made.data("m1")))))
        until(lambda: "ready at" in made.log("m3"), "m3 is ready")
        assert made.members("m1") == {"m1": False, "m3": False}


@pytest.mark.release
def test_a_restored_master_does_not_take_over(three: Machines, tmp_path: Path) -> None:
    backup = str(tmp_path / "m1.tar")
    snapshot = str(tmp_path / "m1.snap")
    three.done("m1", "backup", "--plain", backup, *data(three, "m1"))
    three.done("m1", "store", "snapshot", "save", snapshot, *three.socket("m1"))
    assert three.kubectl("m2", "create", "configmap", "newer")
    three.stop("m1")
    for words in (
        ("restore", backup, *data(three, "m1")),
        ("restore", backup, "--data-dir", str(tmp_path / "empty")),
        ("restore", str(three.data("m1") / "store"), *data(three, "m1")),
        ("restore", snapshot, *data(three, "m1")),
    ):
        refused = three.run("m1", *words)
        assert "still has a quorum (answers: m2, m3)" in refused.stderr, words
        assert refused.returncode == 2

    three.done("m1", "restore", backup, "--force", "--yes", *data(three, "m1"))
    three.up("m1")
    assert not has(three, "m1", "newer")
    reported(three, "m2", "m1 (192.168.78.1) runs another cluster: its cluster id")
    assert "answers: m2, m3" in reported(three, "m1", "its former masters run another cluster")
    store = int(re.findall(r"child=store pid=(\d+)", three.log("m2"))[-1])
    os.kill(store, signal.SIGSTOP)
    kill_child(three, "m2", "apiserver")  # it starts again without its own store
    log = three.data("m2") / "logs" / "apiserver.log"
    until(lambda: "cluster ID mismatch" in log.read_text(), "m2's API server refuses m1's store")
    os.kill(store, signal.SIGKILL)
    assert has(three, "m2", "newer")
    assert has(three, "m3", "newer")
    assert "was removed" not in three.log("m2")

    three.stop("m1")
    (three.data("m1") / "machine.yaml").rename(tmp_path / "machine.yaml")
    assert "may hold writes that no other store has" in join(three, "m1", "m2").stderr
    (tmp_path / "machine.yaml").rename(three.data("m1") / "machine.yaml")
    three.up("m1")
    join_again(three, "m1", "m2", needs_token=False)
    assert has(three, "m1", "newer")


@pytest.mark.release
def test_other_masters_rejoin_a_recovered_master_while_one_still_runs(three: Machines) -> None:
    assert three.kubectl("m3", "create", "configmap", "before")
    three.stop("m1")
    three.stop("m3")
    # For up to 2 s m2 still believes in a leader, and `restore` takes that for a majority.
    until(lambda: three.has_no_leader("m2"), "m2 notices that it is alone")
    store = str(three.data("m3") / "store")
    assert "reached only m1, m2" in three.done("m3", "restore", store, "--yes", *data(three, "m3"))
    three.up("m3")
    assert three.kubectl("m3", "create", "configmap", "after")
    reported(three, "m2", "m3 (192.168.78.3) runs another cluster")
    for name in ("m1", "m2"):
        if name in three.running:
            three.stop(name)
        three.done(name, "join", "--again", "--yes", *data(three, name))
        three.up(name, "--role", "master", "--name", name, "--address", three.address(name))
        assert has(three, name, "before")
        assert has(three, name, "after")
    assert three.members("m3") == VOTERS


@pytest.mark.release
def test_a_survivor_that_is_behind_names_the_newer_one(three: Machines) -> None:
    three.stop("m3")
    until(lambda: three.kubectl("m2", "create", "configmap", "later"), "a write")
    three.stop("m1")
    until(lambda: three.has_no_leader("m2"), "m2 notices that it is alone")
    refused = three.run("m3", "restore", str(three.data("m3")), "--yes", *data(three, "m3"))
    assert "lost: configmaps/default/later" in refused.stdout
    assert (refused.returncode, "master m2 has later writes" in refused.stderr) == (2, True)


@pytest.mark.release
def test_an_emptied_first_master_is_reported_and_joins_again(three: Machines) -> None:
    assert three.kubectl("m2", "create", "configmap", "before")
    three.stop("m1")
    shutil.rmtree(three.data("m1"))
    first(three)
    for name in ("m2", "m3"):
        reported(three, name, "m1 (192.168.78.1) runs another cluster: its certificate")
    server = int(re.findall(r"child=apiserver pid=(\d+)", three.log("m2"))[-1])
    os.kill(server, signal.SIGSTOP)
    token = three.token("m2")  # past its own frozen API server, and past m1's certificate
    secret = f"secret/bootstrap-token-{token.partition('.')[0]}"
    assert three.kubectl("m3", "-n", "kube-system", "get", secret)
    os.kill(server, signal.SIGCONT)
    join_again(three, "m1", "m2", needs_token=True)
    assert has(three, "m1", "before")
