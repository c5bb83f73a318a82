"""The experiments of scripts/chaos on the shared lab, with fewer kills to save time."""

import re

import pytest

from support import ROOT
from support.clusters.lab import CONTRACT_PAUSE_S, Lab, call
from support.pauses import attempts

IN_CI = (
    "kill_leader --kills 7",  # for a median: single failovers vary much
    "kill_all_masters --seconds 15",
)
BEFORE_A_RELEASE = (
    "kill_leader --kills 3 --whole --freeze",
    *(
        f"kill_{process} --seconds 5"
        for process in ("agent", "containerd", "proxy", "overlay", "dns")
    ),
    "cut_node",
    "cut_master",
    "slow_link",
    "slow_disk",
    "reset_master",
    "fill_store",
    "fill_store --disk",
)


@pytest.mark.parametrize(
    "command",
    [*IN_CI, *(pytest.param(each, marks=pytest.mark.release) for each in BEFORE_A_RELEASE)],
)
def test_chaos_experiments_keep_the_documented_failure_guarantees(lab: Lab, command: str) -> None:
    for attempt in attempts(pause_s=CONTRACT_PAUSE_S):
        lab.holds_the_contract(attempt, *command.split())
    assert {line.split()[-1] for line in lab("status").splitlines()[1:]} == {"running"}


@pytest.mark.release
def test_watches_from_pods_resume_when_their_master_freezes(lab: Lab) -> None:
    for attempt in attempts(pause_s=CONTRACT_PAUSE_S):
        done = lab.chaos("lose_master", "--loss=freeze", "--watchers-only")
        said = done.stdout + done.stderr
        assert len(re.findall(r"8 of 8 \w+ watchers saw .*; [1-8] had to", said)) == 2, said
        attempt.expect(done.returncode == 0, said)


@pytest.mark.release
def test_random_kills_on_the_nodes_leave_nothing_behind(lab: Lab) -> None:
    arguments = ("--name", lab.name, "--seconds", "0", "--seed", "1")
    for attempt in attempts(pause_s=CONTRACT_PAUSE_S):
        done = call([ROOT / "scripts/soak", "node", *arguments], timeout_s=1800)
        said = done.stdout + done.stderr
        assert "4 kills" in said, said
        assert "no process, mount, address or cgroup is left" in said, said
        # A pause can make a name late, but not wrong, and it refuses no connection.
        errors = re.findall(r"^ +(?:dns|http): (.*)", said, re.MULTILINE)
        late = errors and all(re.search(r" took \d|timed out", error) for error in errors)
        assert done.returncode == 0 or (late and "a status was wrong" not in said), said
        attempt.expect(done.returncode == 0, "; ".join(errors))


def test_a_killed_process_stays_dead_until_started(lab: Lab) -> None:
    def state() -> str:
        rows = (line.split() for line in lab("status").splitlines())
        return next(row[3] for row in rows if row[:2] == ["node-2", "dns"])

    assert state() == "running"
    assert "killed dns on node-2" in lab("kill", "node-2", "dns")
    try:
        assert state() == "killed"
        assert lab.attempt("kill", "node-2", "dns").returncode != 0
    finally:
        lab("start", "node-2", "dns")
    assert state() == "running"


def test_kubeconfig_switches_master_when_its_api_server_is_killed(lab: Lab) -> None:
    named = re.compile(r"now names the API server on (master-\d)")
    path = lab("kubeconfig").strip()
    try:
        first = lab("kill", "master-1", "apiserver")
        second = lab("cut", "master-2")
        assert named.findall(first + second)[-1] == "master-3"
        assert lab("kubeconfig").strip() == path
        assert "node-1" in lab("kubectl", "--", "get", "nodes")
    finally:
        lab("heal", "master-2")
        lab("start", "master-1", "apiserver")
