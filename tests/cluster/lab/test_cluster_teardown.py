"""`down` leaves nothing; `up` keeps the data of a half-dead lab; labs stand side by side."""

import os
import re
import signal
from pathlib import Path

from lablib import state, teardown
from lablib.kubectl import Kubectl
from lablib.layout import CACHE, DATA
from support import ROOT
from support.clusters.lab import UP_S, Lab, call, running_lab
from support.waiting import until

SMALL = ("--masters", "1", "--nodes", "1")
WRITER = """
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: starts}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: writer}
spec:
  volumes: [{name: data, persistentVolumeClaim: {claimName: starts}}]
  containers:
    - name: writer
      image: busybox
      command: [sh, -c, 'echo start >> /data/starts; cat /data/starts; exec sleep 9999']
      volumeMounts: [{name: data, mountPath: /data}]
"""


def traces(lab: str) -> dict[str, set[str]]:
    """Everything on this machine that has the lab's name, by kind. Other tests run meanwhile."""
    kinds = {
        "namespaces": call(["ip", "netns", "list"]).stdout.split(),
        "devices": [path.name for path in Path("/sys/class/net").iterdir()],
        "routes": call(["ip", "route"]).stdout.splitlines(),
        "mounts": Path("/proc/self/mountinfo").read_text().splitlines(),
        "processes": call(["ps", "-e", "-ww", "-o", "pid=,args="]).stdout.splitlines(),
        "cgroups": call(["find", "/sys/fs/cgroup", "-type", "d", "-name", lab]).stdout.split(),
    }
    return {kind: {entry for entry in entries if lab in entry} for kind, entries in kinds.items()}


def shared_files(lab: Lab) -> set[Path]:
    """The files of the lab's pods in directories that every containerd of the machine uses."""
    results = call(["grep", "-rlF", f"/{lab.name}/", "/var/lib/cni/results"]).stdout.split()
    sockets = lab("exec", "node-1", "--", "cat", "/proc/net/unix")
    shims = re.findall(r"/run/containerd/s/\w+", sockets)
    assert results
    assert shims
    return {Path(file) for file in (*results, *shims)}


def rules() -> set[str]:
    """Without comments and counters: they say when, and how often."""
    return {rule for rule in call(["iptables-save"]).stdout.splitlines() if rule.startswith("-A")}


def test_up_keeps_the_data_of_a_half_dead_lab_and_down_leaves_nothing(lab: Lab) -> None:
    """Beside the shared lab, which notices neither."""
    before = rules()
    with running_lab(*SMALL, "--no-demo", "--node-disk=512") as (small, _):
        kubectl = Kubectl.of(state.running(small.name))
        kubectl("apply", "--filename=-", stdin=WRITER)
        until(lambda: kubectl.attempt("logs", "writer").stdout == "start\n", "the first start")
        rows = [line.split() for line in small("status").splitlines()]
        (pid,) = [row[2] for row in rows if row[1] == "containerd"]
        os.kill(int(pid), signal.SIGKILL)  # not by `lab kill`: nobody asked for it
        until(lambda: "dead" in small("status"), "a dead process")
        small("up", *SMALL, timeout_s=UP_S)
        until(lambda: kubectl.attempt("logs", "writer").stdout == "start\n" * 2, "the second start")
        assert "dead" not in small("status")
        during = traces(small.name)
        assert all(during.values()), during
        files = shared_files(small)
    assert not any(traces(small.name).values())
    assert teardown.leftovers(small.name) == []
    assert not [file for file in files if file.exists()]
    assert rules() <= before
    assert (CACHE / "registry").is_dir()  # what was built once stays built
    assert {line.split()[-1] for line in lab("status").splitlines()[1:]} == {"running"}


def test_a_hollow_lab_needs_no_containers_and_keeps_its_objects_over_a_reboot() -> None:
    with running_lab("--masters", "1", "--nodes", "2", "--runtime", "hollow") as (hollow, _):
        assert "containerd" not in hollow("status")
        nodes = hollow("kubectl", "--", "get", "nodes").splitlines()
        assert [line.split()[1] for line in nodes[1:]] == ["Ready", "Ready"]

        hollow("kubectl", "--", "create", "configmap", "precious")
        teardown.stop(hollow.name)  # as a reboot does
        refused = hollow.attempt("up", "--nodes", "3")
        assert "another --nodes" in refused.stderr
        start, _ = advised_commands(refused.stderr)
        assert call(start, timeout_s=UP_S).returncode == 0
        hollow("kubectl", "--", "get", "configmap/precious")

        teardown.stop(hollow.name)
        (DATA / hollow.name / "saved.json").write_text("damaged")
        (delete,) = advised_commands(hollow.attempt("up").stderr)
        assert (DATA / hollow.name / "master-1/store").exists()
        assert call(delete).returncode == 0
        assert teardown.leftovers(hollow.name) == []


def advised_commands(message: str) -> list[list[str]]:
    found = re.findall(r"scripts/lab (\w+ --name \w+)", " ".join(message.split()))
    return [[str(ROOT / "scripts/lab"), *words.split()] for words in found]
