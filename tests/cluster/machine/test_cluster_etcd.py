"""docs/etcd.md on two masters and two nodes with real pods, under writes."""

import os
import re
import subprocess
import time
from pathlib import Path
from random import Random

import pytest

from lablib import demo
from lablib.kubectl import debian_build
from support.clusters.lab import Kubectl, new_lab_name
from support.clusters.lab_hosts import containers, lab_hosts
from support.clusters.master_hosts import Load, Machines
from support.store.real.etcd_of_page import PAGE, Etcd, etcd_of_page
from support.waiting import until

pytestmark = [pytest.mark.release, pytest.mark.needs("kubectl", "etcd", "etcdctl")]
FIRST = "master-1"
SECOND = "master-2"
KILLS = ((0, 3.0), (1, 0.2), (1, 0.4), (2, 0.1), (3, 0.5))
"""After how many lines of its output the move is killed, and within how many seconds."""


def kill_move(made: Machines, etcd: Etcd, lines: int, after_s: float) -> None:
    words = ("datastore", "move", *etcd.flags, f"--data-dir={made.data(FIRST)}")
    with subprocess.Popen(made.argv(FIRST, *words), stdout=subprocess.PIPE, text=True) as move:
        said = [move.stdout.readline() for _ in range(lines)]
        time.sleep(after_s)  # the random moment
        assert move.poll() is None
        move.kill()
        print(f"killed {after_s:.2f} s after {said}, then: {move.stdout.read()!r}")


def status(made: Machines, name: str) -> str:
    return made.run(name, "status", f"--data-dir={made.data(name)}").stdout


def written(made: Machines, name: str) -> set[str]:
    listed = until(lambda: made.kubectl(name, "get", "configmaps", "-o=name"), f"{name} lists")
    return set(re.findall(r"load-\d+", listed))


def test_cluster_migrates_to_etcd_survives_member_loss_and_is_restored(tmp_path: Path) -> None:
    seed = int.from_bytes(os.urandom(2))
    print("seed", seed)
    with lab_hosts(new_lab_name(), 2) as made:
        hosts = (made.hosts.hosts[name] for name in (FIRST, "node-1", "node-2"))
        with etcd_of_page(tmp_path, dict(zip(("e1", "e2", "e3"), hosts, strict=True))) as etcd:
            story(made, etcd, Random(seed))
            for name in made.running:
                assert "Traceback" not in made.log(name)


def story(made: Machines, etcd: Etcd, rng: Random) -> None:
    kubectl = Kubectl(debian_build(), str(made.data(FIRST) / "admin.kubeconfig"), demo.NAMESPACE)
    kubectl("apply", "-f", str(demo.MANIFEST))
    kubectl("rollout", "status", f"deployment/{demo.SERVICE}", "--timeout=280s", timeout_s=300)
    before = containers(kubectl)
    own = f"--data-dir={made.data(FIRST)}"
    writer = Load(made, "node-1", made.data(FIRST) / "pki")
    try:
        for lines, within_s in KILLS:
            writer.progress()
            kill_move(made, etcd, lines, rng.uniform(0, within_s))
        writer.progress()
        last = made.done(FIRST, "datastore", "move", *etcd.flags, own).splitlines()[-1]
        assert f"\n{last}\n```" in PAGE
        writer.progress()
        until(lambda: status(made, SECOND).startswith("OK"), "the status is OK")
        assert containers(kubectl) == before

        etcd.kill("e2")
        made.kill(SECOND)
        writer.progress()
        said = status(made, FIRST)
        assert "does not answer" in said
        assert f"not ready on {SECOND}" in said
    finally:
        acknowledged = set(writer.stop())
    print(len(acknowledged), "acknowledged writes")
    assert acknowledged <= written(made, FIRST)

    file = str(made.data("saved.tar"))
    made.done(FIRST, "backup", "--plain", file, own)
    assert made.kubectl(FIRST, "create", "configmap", "load-999999")
    made.stop(FIRST)
    made.done(FIRST, "restore", "--yes", file, own, "--etcd-objects=replace")
    made.up(FIRST)
    found = written(made, FIRST)
    assert acknowledged <= found
    assert "load-999999" not in found

    etcd.start("e2")
    made.up(SECOND, "--runtime=hollow", ready=False)
    until(lambda: "join this one again" in status(made, SECOND), "the advice")
    made.stop(SECOND)
    (made.data(SECOND) / "machine.yaml").unlink()
    made.done(
        SECOND, *made.join_words(SECOND, made.token(FIRST, "--role=master"), FIRST, "--role=master")
    )
    made.up(SECOND)
    until(lambda: f"ready on {FIRST}, {SECOND}" in status(made, FIRST), "two masters")
    until(lambda: not made.not_ready(SECOND), "both nodes are Ready")
    assert containers(kubectl) == before

    made.kill(SECOND)
    made.done(FIRST, "datastore", "remove-master", SECOND, own)
    until(lambda: status(made, FIRST).startswith("OK"), "one master is OK")
