"""A node is lost for good, and one command brings its claim's application back on another."""

import json
from pathlib import Path

import pytest

from support.clusters.backups import FILL, SUMS, Backups, switched_on
from support.clusters.lab import Lab
from support.waiting import until


@pytest.mark.release
def test_app_of_a_lost_node_is_restored_from_backup_on_another_node(
    lab: Lab, tmp_path: Path
) -> None:
    with switched_on(lab):
        volume = Backups.set_up(lab, tmp_path).namespace()
        kubectl = volume.kubectl

        def is_ready() -> bool:
            conditions = kubectl.json("node", "node-2")["status"]["conditions"]
            return any((each["type"], each["status"]) == ("Ready", "True") for each in conditions)

        volume.deploy("node-2", claim={"backup.wherry.io/stop": "true"})
        volume.shell(FILL)
        files = volume.shell(SUMS)
        first = volume.pod()["metadata"]["uid"]
        assert "whose pods were stopped" in volume("backup", "data")
        assert volume.pod()["metadata"]["uid"] != first
        volume.shell("echo later > /data/later")
        lab("cut", "node-2")
        try:
            until(lambda: not is_ready(), "the loss of node-2")
            assert "on node node-1" in volume("restore", "data")
            assert volume.pod()["spec"]["nodeName"] == "node-1"
            assert volume.shell(SUMS) == files
        finally:
            lab("heal", "node-2")
            until(is_ready, "the return of node-2")
            kubectl("delete", "namespace", kubectl.namespace, "--wait=false")
            kubectl("delete", "-nkube-system", "secret", "wherry-backup", "wherry-backup-masters")
    (snapshot,) = json.loads(volume.restic("snapshots", "--json", "--tag=copy=stopped").stdout)
    assert volume.restic("dump", snapshot["id"], "/data/.b").stdout == "secret\n"
