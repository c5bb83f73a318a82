"""`down` leaves nothing; a half-dead lab is cleared away; labs stand side by side."""

import os
import re
import signal
from pathlib import Path

from lablib import teardown
from lablib.layout import CACHE
from support.clusters.lab import UP_S, Lab, call, running_lab
from support.waiting import until

SMALL = ("--masters", "1", "--nodes", "1")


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


def test_a_half_dead_lab_is_cleared_away_by_up_and_down_leaves_nothing(lab: Lab) -> None:
    """Beside the shared lab, which notices neither."""
    before = rules()
    with running_lab(*SMALL, "--no-demo") as (small, _):
        rows = [line.split() for line in small("status").splitlines()]
        (pid,) = [row[2] for row in rows if row[1] == "containerd"]
        os.kill(int(pid), signal.SIGKILL)  # not by `lab kill`: nobody asked for it
        until(lambda: "dead" in small("status"), "a dead process")
        assert "clear away what is left" in small("up", *SMALL, timeout_s=UP_S)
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


def test_a_hollow_lab_needs_no_containers() -> None:
    with running_lab("--masters", "1", "--nodes", "2", "--runtime", "hollow") as (hollow, _):
        assert "containerd" not in hollow("status")
        nodes = hollow("kubectl", "--", "get", "nodes").splitlines()
        assert [line.split()[1] for line in nodes[1:]] == ["Ready", "Ready"]
