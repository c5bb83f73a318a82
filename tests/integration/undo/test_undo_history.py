"""`wherry undo` with a history that is off, has a gap or is trimmed; Secrets from saved files."""

import asyncio
import base64
import sqlite3
from contextlib import closing
from dataclasses import replace
from random import Random

import pytest
from click.testing import CliRunner

from support.clusters.hollow import first_port, lasting_cluster
from support.clusters.undo import config_map, new_shop, secret
from wherry.cli.main import wherry
from wherry.store.kv import Range
from wherry.store.rpc.client import StoreClient
from wherry.store.rpc.framed_connections import SocketNetwork
from wherry.testing.client import Client


def compact(directory):
    async def run():
        store = StoreClient([f"unix://{directory}/store.sock"], SocketNetwork(), Random())
        try:
            await store.compact((await store.range(Range(b"none"))).revision)
        finally:
            await store.close()

    asyncio.run(run())


def run(*words):
    result = CliRunner().invoke(wherry, list(map(str, words)), catch_exceptions=False)
    assert result.exit_code == 0, result.output


@pytest.mark.release
def test_undo_fails_without_changes_if_history_is_off_or_incomplete(tmp_path):
    directory = tmp_path / "data"
    port = first_port()
    with lasting_cluster(directory, port) as hollow, new_shop(hollow.kubeconfig, directory) as shop:
        shop.apply(config_map("a"), config_map("b"))
        shop.now()

    with lasting_cluster(directory, port, "--history-max-age=0"), Client(shop.kubeconfig) as client:
        shop = replace(shop, client=client)
        shop.delete("cm/a")
        assert "keeps no history" in shop.undo("cm/a", code=2)
        in_gap = client.create(config_map("c"), namespace=shop.name)[0]["metadata"]
        compact(directory)

    with (
        lasting_cluster(directory, port, "--history-max-bytes=1Mi"),
        Client(shop.kubeconfig) as client,
    ):
        shop = replace(shop, client=client)
        said = shop.undo("cm/a", code=2)
        assert "was deleted in a gap of the history" in said
        assert "has a gap from" in shop.undo("", "--to", in_gap["creationTimestamp"], code=2)
        assert shop.get("cm/a") is None
        shop.undo("cm/a", "--to", said.partition("--to ")[2].split()[0])

        then = shop.now()
        rng = Random(0)
        shop.delete("cm/a")
        for _ in range(30):
            shop.apply(config_map("b", noise=rng.randbytes(40_000).hex()))
            shop.now()
        assert "does not reach back" in shop.undo("", "--to", then, code=2)
        assert "is not in the history, which begins at" in shop.undo("cm/a", code=2)
        assert shop.get("cm/a") is None
        assert shop.get("cm/b")["data"]


def test_secret_is_restored_from_a_backup_and_an_earlier_version_needs_consent(tmp_path):
    directory = tmp_path / "data"
    key = base64.b64encode(bytes(32)).decode()
    (keys := tmp_path / "keys.yaml").write_text(
        "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\nresources:\n"
        "- {resources: [secrets], providers: [{aesgcm: {keys: [{name: a, secret: "
        f"{key}}}]}}}}]}}\n"
    )
    flag = f"--kube-apiserver-arg=encryption-provider-config={keys}"
    with (
        lasting_cluster(directory, first_port(), flag) as hollow,
        new_shop(hollow.kubeconfig, directory) as shop,
    ):

        def save_snapshot(file):
            file.parent.mkdir(exist_ok=True)
            run("store", "snapshot", "save", file, "--socket", directory / "store.sock")

        shop.apply(secret("replaced", "older"), secret("scheduled", "scheduled"))
        save_snapshot(directory / "snapshots/one.snap")
        (directory / "snapshots/damaged.snap").write_bytes(b"noise")
        shop.apply(secret("backup", "backup"))
        run(
            "recovery",
            "setup",
            tmp_path / "recovery.yaml",
            "--kubeconfig",
            directory / "admin.kubeconfig",
        )
        run("backup", tmp_path / "backup.tar", "--data-dir", directory)
        shop.apply(secret("named", "named"))
        save_snapshot(tmp_path / "elsewhere.snap")
        shop.apply(secret("replaced", "newer"))
        shop.delete()
        shop.now()
        compact(directory)
        assert shop.undo("", "--dry-run").count("with its values from the history") == 4
        with closing(sqlite3.connect(directory / "history/history.db")) as history, history:
            history.execute("DELETE FROM secrets")  # as after a day

        def values():
            found = shop.client.list("secrets", namespace=shop.name)
            return [base64.b64decode(each["data"]["password"]).decode() for each in found]

        (tmp_path / "backup.tar").rename(tmp_path / "away.tar")
        assert "damaged.snap" in shop.undo(code=3)
        assert values() == ["scheduled"]
        (tmp_path / "away.tar").rename(tmp_path / "backup.tar")
        assert "secret/named: its values" in shop.undo(code=3)
        assert "was not written by" in shop.undo("", f"--from={keys}", code=2)
        shop.undo("", f"--from={tmp_path / 'elsewhere.snap'}", code=3)
        assert values() == ["backup", "named", "scheduled"]
        assert "only an earlier version was found" in shop.undo(
            "secret/replaced", "--allow=replace-data"
        )
        assert values() == ["backup", "named", "older", "scheduled"]
