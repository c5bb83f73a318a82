"""Volumes that need more than a lab's kernel has."""

import json
from typing import Final

from lablib.waiting import until
from vmlib.checks import NAMESPACE, PODS_S, Cluster, pod
from vmlib.machine import Machine

_EXPORT: Final = "/srv/export"


def nfs_is_mounted_and_outlives_its_pod(on: Cluster, machine: Machine) -> None:
    """A pod writes to an export of its own machine; the file is there after the pod is deleted."""
    export = f"{_EXPORT} 127.0.0.1(rw,no_root_squash,no_subtree_check)"
    machine.run("sh", "-ec", f"mkdir -p {_EXPORT}; echo '{export}' > /etc/exports")
    # After a restart of nfs-server, nfsdcld can log "Broken pipe" in a loop that starves the node.
    machine.run("systemctl", "start", "nfs-server")
    machine.run("exportfs", "-ra")
    made = pod("nfs", machine.guest.name, "ClusterFirst")
    made["metadata"]["labels"] = {}
    made["spec"]["volumes"] = [{"name": "data", "nfs": {"server": "127.0.0.1", "path": _EXPORT}}]
    made["spec"]["containers"][0]["command"] = ["sh", "-c", "echo kept > /data/file; sleep 3600"]
    on.kubectl("apply", "-f", "-", stdin=json.dumps(made))
    until(lambda: machine.run("ls", _EXPORT), "the pod's file", timeout_s=PODS_S, interval_s=5)
    on.kubectl("delete", "pod", "-n", NAMESPACE, "nfs", timeout_s=PODS_S)
    machine.run("sh", "-c", f"grep kept {_EXPORT}/file && ! grep kubernetes.io~nfs /proc/mounts")
