"""The second half of `wherry install --restore` takes no PVC from a node that may only be off."""

import asyncio
import re
from pathlib import Path

import pytest

from support.clusters.hollow import first_port, lasting_cluster
from support.clusters.kept import claim, volume_of, wait_until_bound
from support.clusters.kit import named
from support.clusters.undo import new_shop
from support.waiting import until
from wherry.api import local_path
from wherry.api.errors import ConfigError
from wherry.api.volumes import backup
from wherry.machine.recovery.file import RecoveryFile
from wherry.machine.recovery.volume_restore import OUT_OF_SERVICE, restore_volumes


def test_pvc_of_a_silent_node_is_restored_only_when_the_node_is_called_lost(tmp_path: Path) -> None:
    flags = ("--name=m", "--nodes=1", "--enable=backup")
    with (
        lasting_cluster(tmp_path / "data", first_port(), *flags) as cluster,
        new_shop(cluster.kubeconfig, None) as shop,
    ):
        node = named("Node", "off")
        node["metadata"]["labels"] = {local_path.HOSTNAME: "off"}
        node["metadata"]["annotations"] = {local_path.DIRECTORY: "/storage"}
        shop.client.apply(node)
        shop.apply(claim("db", "off"))
        wait_until_bound(shop, "db")
        saved = {backup.SAVED: shop.get("pvc/db")["metadata"]["uid"]}
        volume = volume_of(shop, "db")["metadata"]["name"]
        shop.patch(f"pv/{volume}", {"metadata": {"annotations": saved}})
        until(lambda: shop.get("crd/backuptasks.backup.wherry.io"), "the add-on")
        recovery = RecoveryFile(
            cluster="c", location=str(tmp_path), masters_password="m", volumes_password="v"
        )

        def restore(*, keep_nodes: bool = False, **more: list[str]) -> None:
            run = restore_volumes(recovery, cluster.directory, print, keep_nodes=keep_nodes, **more)
            asyncio.run(run)

        def is_given_up() -> bool:
            return OUT_OF_SERVICE in str(shop.get("node/off")["spec"])

        with pytest.raises(ConfigError, match="pods with PVCs on off wait") as refusal:
            restore()
        restore(keep_nodes=True)
        assert not is_given_up()
        with pytest.raises(ConfigError, match="1 PVCs are not restored"):  # the location is empty
            restore(lost_nodes=re.findall(r"--lost-node (\w+)", str(refusal.value)))
        assert is_given_up()
