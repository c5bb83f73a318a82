"""The suite `containerd-2` would prove nothing if the lab's nodes ran Debian's containerd."""

from support.clusters.lab import Lab
from support.programs import containerd_version


def test_nodes_run_the_containerd_on_the_callers_path(lab: Lab) -> None:
    field = "jsonpath={.items[*].status.nodeInfo.containerRuntimeVersion}"
    reported = lab("kubectl", "--", "get", "nodes", "-o", field).split()
    assert set(reported) == {f"containerd://{containerd_version()}"}
