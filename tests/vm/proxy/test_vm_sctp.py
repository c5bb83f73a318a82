"""SCTP Services, on a kernel that has SCTP sockets."""

from vmlib.checks import ANSWERS_S, Cluster
from vmlib.layout import PROJECT


def test_sctp_works_through_cluster_ip_and_node_port(cluster: Cluster) -> None:
    cluster.machines[0].run("modprobe", "sctp")
    program = (
        "env",
        f"PYTHONPATH={PROJECT}/tests",
        f"{PROJECT}/.venv/bin/python",
        "-m",
        "support.network.sctp_hosts",
    )
    assert cluster.machines[0].run(*program, timeout_s=ANSWERS_S).strip() == "passed"
