"""Advice that gives data up first prints the restore of another copy, and that command works."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.clusters.gitops import application
from support.clusters.hollow import HollowCluster, hollow_cluster
from support.clusters.kept import (
    claim,
    delete_claims,
    directory_of,
    read_rows,
    volume_of,
    with_api,
    with_files,
    write_rows,
)
from support.clusters.undo import Shop, new_shop
from support.waiting import until
from wherry.api import local_path
from wherry.api.volumes.kept import KEEP
from wherry.client.claim_hold import Hold


@pytest.fixture(scope="module")
def hollow(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HollowCluster]:
    home = tmp_path_factory.mktemp("advice")
    with hollow_cluster(home, "--name=n", with_files(home / "volumes")) as cluster:
        yield cluster


@pytest.fixture
def shop(hollow: HollowCluster) -> Iterator[Shop]:
    """The PVC `data` has had the rows "old" on n-0."""
    with new_shop(hollow.kubeconfig, hollow.directory) as made:
        made.apply(claim("data", "n-0"))
        write_rows(made, "data", "old")
        yield made


def move(shop: Shop, node: str) -> Path:
    """Switch the volume as a move does; return its new directory, which does not exist."""
    name = volume_of(shop, "data")["metadata"]["name"]
    path = directory_of(shop, "data").parents[1] / node / f"{name}.a"

    async def switch(api) -> None:
        hold = Hold(api, shop.name, "data", "a", "a move")
        await hold.take()
        await hold.prepare(node, str(path))
        await hold.switch()
        await hold.release()

    with_api(shop.kubeconfig, switch)
    return path


def run_printed_restore(shop: Shop, *words: str) -> None:
    def advice() -> re.Match | None:
        said = " ".join(shop.run(*words).text.split())
        return re.search(r"wherry (volume restore data .*? --id \w+( --[-a-z]+)*)", said)

    done = shop.run(*until(advice, "the advice", timeout_s=30)[1].split())
    assert done.code == 0, done.text
    assert read_rows(shop, "data") == "old"


def test_why_names_the_copy_that_a_move_has_left_when_the_new_node_is_lost(shop: Shop) -> None:
    move(shop, "n-2")
    shop.delete("node/n-2")
    said = " ".join(shop.run("why", "pvc/data").text.split())
    assert "delete the PVC" not in said
    assert re.search(r"Last change: .*n-2.* deleted", said), said
    run_printed_restore(shop, "why", "pvc/data")


def test_why_names_another_nodes_copy_when_a_pod_waits_for_its_files(shop: Shop) -> None:
    move(shop, "n-1")
    name = volume_of(shop, "data")["metadata"]["name"]
    shop.patch(f"pv/{name}", {"metadata": {"annotations": {local_path.USED: "true"}}})
    shop.apply(application("db", "data"))
    run_printed_restore(shop, "why", "deployment/db")


def test_undo_does_not_call_data_gone_that_another_node_has(shop: Shop) -> None:
    shop.apply(application("db", "data"))  # its start gives the directory a record
    until(lambda: shop.get("deployment/db")["status"].get("readyReplicas"), "the pod")
    shop.delete("deployment/db")
    until(lambda: not shop.client.list("pods", namespace=shop.name), "the pod's end")
    move(shop, "n-1")
    shop.patch("pvc/data", {"metadata": {"annotations": {KEEP: "false"}}})
    delete_claims(shop, "data")
    assert "is gone" not in shop.run("undo", "pvc/data", "--dry-run").text
    run_printed_restore(shop, "undo", "pvc/data", "--dry-run")
