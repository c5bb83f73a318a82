"""One master becomes three, the first dies and is replaced, one is removed: as a user does it."""

import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.clusters.master_hosts import Machines, machines
from support.waiting import until

DEPLOYMENT = ("create", "deployment", "web", "--image=nginx", "--replicas=2")


@pytest.fixture
def four(tmp_path: Path) -> Iterator[Machines]:
    """m1 runs as a cluster of its own; the others have nothing yet."""
    with machines(tmp_path, 4) as made:
        first(made)
        yield made


def first(made: Machines) -> None:
    made.up("m1", "--runtime", "hollow", "--name", "m1", "--address", made.address("m1"))


def names(text: str) -> set[str]:
    return {line.partition("/")[2] for line in text.split()}


def refused(four: Machines, name: str, token: str, through: str, *flags: str) -> str:
    words = four.join_words(name, token, through, "--role", "master", *flags)
    done = four.run(name, *words)
    assert done.returncode == 2, done.stdout
    assert done.stderr.count("\n") == 1, done.stderr
    assert not (four.data(name) / "machine.yaml").exists()
    return done.stderr


def test_cluster_grows_to_three_masters_and_survives_losing_the_first(four: Machines) -> None:
    node = four.token("m1")
    four.done("m4", *four.join_words("m4", node, "m1"))
    four.up("m4", "--runtime", "hollow")
    assert (four.data("m4") / "apiservers").read_text() == f"{four.address('m1')}:6444\n"
    load = four.load("m4")
    load.progress()
    four.become_master("m2", "m1", "node")
    four.become_master("m3", "m2")
    load.progress()
    assert four.members("m1") == {"m1": False, "m2": False, "m3": False}
    assert four.kubectl("m2", *DEPLOYMENT)
    known = {f"{four.address(name)}:6444" for name in ("m1", "m2", "m3")}
    for name in ("m1", "m4"):
        file = four.data(name) / "apiservers"
        until(lambda file=file: set(file.read_text().split()) == known, f"{name} knows all masters")

    four.kill("m1")
    shutil.rmtree(four.data("m1"))
    load.progress(100)
    with load.paused():
        until(lambda: four.not_ready("m2") == ["m1"], "only the first master's node is NotReady")
    assert four.kubectl("m3", "scale", "deployment/web", "--replicas=6")
    living = "jsonpath={.status.availableReplicas}"
    until(
        # Two may be on the lost node, where they are given up after the five minutes of Kubernetes.
        lambda: int(four.kubectl("m2", "get", "deployment/web", "-o", living) or 0) >= 4,
        "four more replicas without the first master",
    )
    four.stop("m4")
    four.up("m4", "--runtime", "hollow")  # it joined the first master, which is no more
    until(lambda: four.not_ready("m2") == ["m1"], "a node is back that had joined the lost master")

    four.become_master("m1", "m2", "node")
    until(lambda: not four.not_ready("m1"), "all nodes")
    load.progress()
    acknowledged = set(load.stop())
    there = names(four.kubectl("m1", "get", "configmaps", "-o", "name"))
    assert acknowledged <= there, acknowledged - there

    four.done("m2", "store", "member", "remove", four.member_id("m3", "m2"), *four.socket("m2"))
    assert four.running.pop("m3").wait(60) == 2
    assert "m3 was removed from the masters" in four.log("m3")
    assert four.members("m2") == {"m1": False, "m2": False}


@pytest.mark.release
def test_killed_master_join_can_be_rerun(four: Machines) -> None:
    token = four.token("m1", "--role", "master")
    words = four.join_words("m2", token, "m1", "--role", "master")
    pki = four.data("m2") / "pki"
    for count in (1, 4, 12, 24):
        with subprocess.Popen(four.argv("m2", *words), stdout=subprocess.DEVNULL) as process:
            until(
                lambda count=count, process=process: (
                    len(list(pki.glob("*"))) >= count or process.poll() is not None
                ),
                "files",
            )
            process.kill()
        if not (four.data("m2") / "machine.yaml").exists():
            early = four.run("m2", "up", "--data-dir", str(four.data("m2")))
            assert early.returncode == 2
            assert "'wherry join' did not finish" in early.stderr
    four.done("m2", *words)
    assert "nothing to do" in four.done("m2", *words)
    four.up("m2")
    until(lambda: four.members("m1") == {"m1": False, "m2": False}, "two voters")
    other = four.token("m1", "--role", "master")
    four.kill("m2")
    assert "a quorum of the masters" in refused(four, "m3", other, "m1")
    four.up("m2")
    assert four.kubectl("m2", "get", "nodes", "-o", "name")


@pytest.mark.release
def test_the_first_master_dies_during_a_join_and_starts_with_its_old_command_line(
    four: Machines,
) -> None:
    token = four.token("m1", "--role", "master")
    words = four.join_words("m2", token, "m1", "--role", "master")
    four.kill("m1")
    assert "cannot reach https" in four.run("m2", *words).stderr
    first(four)
    four.done("m2", *words)
    four.up("m2", ready=False)
    until(lambda: "m2" in four.members("m1"), "a place for the second master")
    four.kill("m1")
    first(four)
    until(lambda: four.members("m1") == {"m1": False, "m2": False}, "two voters")
    until(lambda: four.kubectl("m2", "get", "namespaces", "-o", "name"), "the second API server")

    assert four.kubectl("m2", *DEPLOYMENT)
    four.kill("m1")
    first(four)
    assert four.members("m1") == {"m1": False, "m2": False}
    assert names(four.kubectl("m1", "get", "deployments", "-o", "name")) == {"web"}
    four.kill("m1")
    shutil.rmtree(four.data("m1") / "store")
    first(four)  # cluster.yaml says that there are others: it asks them, and begins no cluster
    until(lambda: four.members("m2") == {"m1": False, "m2": False}, "two voters again")
    assert names(four.kubectl("m1", "get", "deployments", "-o", "name")) == {"web"}


def test_master_join_rejects_wrong_tokens_and_addresses(four: Machines) -> None:
    node = (four.data("m1") / "join.token").read_text().strip()
    assert "this token can only join a node" in refused(four, "m2", node, "m1")
    other = four.token("m1", "--role", "master")
    wrong = f"{node}.{other.rpartition('.')[2]}"
    assert "has no keys for the token" in refused(four, "m2", wrong, "m1")
    wrong = f"{other.rpartition('.')[0]}.{'0' * 64}"
    assert "does not decrypt the masters' keys" in refused(four, "m2", wrong, "m1")
    short = four.token("m1", "--role", "master", "--ttl", "1s")
    said = until(lambda: _expired(four, short), "the end of a token")
    assert "it has expired" in said
    assert "m1 is a master already" in refused(four, "m2", other, "m1", "--name", "m1")
    assert "does not have the address" in refused(four, "m2", other, "m1", "--address", "192.0.2.1")


def _expired(four: Machines, token: str) -> str:
    done = four.run("m3", *four.join_words("m3", token, "m1", "--role", "master"))
    shutil.rmtree(four.data("m3"), ignore_errors=True)
    return done.stderr
