"""`wherry undo` finds a deleted Secret's values after the store has forgotten them."""

import asyncio
from pathlib import Path
from random import Random

from support.clusters.hollow import HollowCluster, first_port, lasting_cluster
from support.clusters.undo import Shop, new_shop, secret
from wherry.store.kv import Range
from wherry.store.rpc.client import StoreClient
from wherry.store.rpc.framed_connections import SocketNetwork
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
        assert "with its values from the history" in shop.undo("secret/pg")
        assert shop.get("secret/pg")["data"] == values


def test_values_outlast_a_compaction(hollow: HollowCluster, shop: Shop) -> None:
    shop.apply(secret("pg", "hunter2"))
    values = shop.get("secret/pg")["data"]
    shop.delete("secret/pg")
    shop.now()

    async def compact() -> None:
        store = StoreClient([f"unix://{hollow.directory}/store.sock"], SocketNetwork(), Random())
        try:
            await store.compact((await store.range(Range(b"/"))).revision)
        finally:
            await store.close()

    asyncio.run(compact())
    assert "with its values from the history" in shop.undo("secret/pg")
    assert shop.get("secret/pg")["data"] == values
