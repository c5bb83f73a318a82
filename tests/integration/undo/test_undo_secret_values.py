"""`wherry undo` finds a deleted Secret's values after the store has forgotten them."""

from pathlib import Path

from support.clusters.hollow import first_port, lasting_cluster
from support.clusters.undo import Shop, new_shop, secret
from wherry.testing.client import Client


def test_values_outlast_two_restarts_of_a_lone_master(tmp_path: Path) -> None:
    port = first_port()
    directory = tmp_path / "data"
    with lasting_cluster(directory, port) as cluster, new_shop(cluster.kubeconfig, None) as shop:
        shop.apply(secret("pg", "hunter2"))
        values = shop.get("secret/pg")["data"]
        shop.delete("secret/pg")
        shop.now()
    with lasting_cluster(directory, port):
        pass
    with lasting_cluster(directory, port) as cluster, Client(cluster.kubeconfig) as client:
        shop = Shop(client, cluster.kubeconfig, directory, shop.name)
        shop.undo("secret/pg")
        assert shop.get("secret/pg")["data"] == values
