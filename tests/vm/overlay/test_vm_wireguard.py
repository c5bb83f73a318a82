"""The wireguard backend, on a kernel that has it."""

from vmlib.checks import ANSWERS_S, Cluster
from vmlib.layout import PROJECT


def test_pods_reach_each_other_through_wireguard_alone(cluster: Cluster) -> None:
    program = (
        "env",
        f"PYTHONPATH={PROJECT}/tests",
        f"{PROJECT}/.venv/bin/python",
        "-m",
        "support.network.wireguard_hosts",
    )
    assert cluster.machines[0].run(*program, timeout_s=ANSWERS_S).strip() == "passed"
