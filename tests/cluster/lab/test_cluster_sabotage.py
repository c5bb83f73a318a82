"""Each clause of the failure contract is broken on purpose, and its experiment must name it."""

import re

import pytest

from lablib.chaos.contract import CONTRACT
from support.clusters.lab import Lab

WORKLOADS = "pods pod-traffic services dns"
RUNS = {
    "kill_leader --kills=1": f"{WORKLOADS} failover durability",
    "lose_master --loss=freeze --watchers-only": "watches changes",
    "reset_master": f"{WORKLOADS} changes catch-up report durability",
    "kill_all_masters --seconds=1": f"{WORKLOADS} restarts reconnect durability",
    "kill_agent --seconds=1": f"{WORKLOADS} durability",
    "kill_proxy --seconds=1": "adoption policy-wait",  # `adoption` would break `pods` as well
    "cut_node": "replacement subnet services dns durability",
    "kill_host --seconds=10": "detour durability",
    "kill_host --seconds=11": "return",  # with `detour`, the pod would never be left out
    "fill_store": "reads deletions leases node-status room durability",
    "cut_master": "majority minority-writes minority-reads durability",
    "slow_link": "leader large-writes changes durability",
    "slow_disk": "slow-leader leader changes hung-disk durability",
}


def run_sabotaged(lab: Lab, command: str, clauses: str, *flags: str) -> str:
    done = lab.chaos(*command.split(), *flags, *(f"--sabotage={c}" for c in clauses.split()))
    print(done.stdout, done.stderr)
    assert done.returncode == 1
    assert "the failure contract is broken" in done.stderr
    assert not re.search("nothing was tested|could not go on", done.stderr)
    for clause in clauses.split():
        assert f"\n✗ {clause} " in done.stdout
        assert f"\n{clause}: " in done.stderr
    return done.stdout


def test_every_failure_guarantee_has_a_sabotage_run():
    for failure in CONTRACT:
        runs = [
            names for command, names in RUNS.items() if command.split()[0] in failure.experiments
        ]
        assert set(" ".join(runs).split()) == set(map(str, failure.clauses))


def test_chaos_report_flags_sabotaged_pods_durability_and_evidence(lab: Lab, tmp_path):
    plot = tmp_path / "leader.svg"
    printed = run_sabotaged(
        lab, "kill_leader --kills=1", "pods durability evidence", f"--plot={plot}"
    )
    story = (
        r"The promise: .*Timeline:.* leads in term \d+.* killed store .* wins the election for "
        r"term .* first acknowledged write.*Measured:.*bystander-node-1, client-node-1 died"
        r".*✗ services [^\n]*samples are missing.*gone: 1,"
    )
    assert re.match(story, printed, re.DOTALL)
    assert "wins the election" in plot.read_text()


@pytest.mark.release
@pytest.mark.parametrize("command", RUNS)
def test_chaos_report_names_each_deliberately_broken_guarantee(lab: Lab, command: str):
    # Unsabotaged, `changes` may have to wait for the Lease of a lost controller manager.
    timeout_s = 45 if command == "reset_master" else 20
    printed = run_sabotaged(lab, command, RUNS[command], f"--timeout={timeout_s}")
    assert "samples are missing" not in printed
