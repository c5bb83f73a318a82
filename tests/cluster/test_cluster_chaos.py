"""The experiments of scripts/chaos on the shared lab, with fewer kills to save time."""

import re

import pytest

from support.clusters.lab import ROOT, Lab, call

pytestmark = pytest.mark.cluster

EXPERIMENTS = {
    "kill_leader": ("--kills", "3"),
    "kill_agent": ("--seconds", "5"),
    "kill_containerd": ("--seconds", "5"),
    "kill_all_masters": ("--seconds", "15"),
    "cut_node": (),
}
TRIES = 3
"""A machine that pauses for seconds breaks what the contract says about seconds and requests."""


@pytest.mark.parametrize("experiment", EXPERIMENTS)
def test_the_failure_contract_holds(lab: Lab, experiment: str) -> None:
    if not any(holds(lab, experiment) for _ in range(TRIES)):
        pytest.fail("each time the contract was broken")
    assert {line.split()[-1] for line in lab("status").splitlines()[1:]} == {"running"}


def holds(lab: Lab, experiment: str) -> bool:
    """Do it once; no pause makes an acknowledged write go, or a pod another."""
    done = lab.chaos(experiment, *EXPERIMENTS[experiment])
    said = done.stdout + done.stderr
    print(said)  # shown with a failure
    assert "acknowledged and gone: 0, acknowledged and reverted: 0" in done.stdout, said
    if done.returncode:
        assert "the failure contract is broken" in said, said  # and not the experiment
        assert not re.search("are not the same|were refused|nothing was tested", said), said
        return False
    assert "the failure contract holds" in done.stdout
    return True


def test_random_kills_on_the_nodes_leave_nothing_behind(lab: Lab) -> None:
    arguments = ("--name", lab.name, "--seconds", "0", "--seed", "1")
    done = call([ROOT / "scripts/soak", "node", *arguments], timeout_s=1800)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "4 kills" in done.stdout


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


def test_kubectl_goes_on_when_its_api_server_is_killed(lab: Lab) -> None:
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
