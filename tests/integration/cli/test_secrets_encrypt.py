"""`wherry secrets-encrypt` on a real store's files."""

import asyncio
import subprocess
import sys
from pathlib import Path
from random import Random

from click.testing import CliRunner

from support.apiserver.encryption_files import IDENTITY, key, write_config
from support.apiserver.world import running_apiserver
from support.pki.certificates import TestPki
from wherry.apiserver.encryption.config import EncryptionPolicy
from wherry.apiserver.encryption.store import TransformingStore
from wherry.cli.main import wherry
from wherry.machine.masters.cluster_file import FILE_NAME, ClusterFile, format_cluster
from wherry.machine.pki_layout import ClusterHost
from wherry.machine.process_plan import ports_from
from wherry.store.kv import Put
from wherry.store.rpc.client import StoreClient
from wherry.store.rpc.framed_connections import SocketNetwork

HIDDEN = b"dGhlIHBhc3N3b3Jk"
SECRET = (
    b'{"metadata":{"name":"s","namespace":"a","uid":"u","creationTimestamp":"2026-01-01T00:00:00Z"},'
    b'"apiVersion":"v1","kind":"Secret","type":"Opaque","data":{"k":"%b"}}' % HIDDEN
)


def test_secrets_encrypt_succeeds_only_when_no_file_holds_plaintext(tmp_path: Path) -> None:
    config = write_config(tmp_path, key("k"), IDENTITY)
    socket = tmp_path / "store.sock"
    backup = tmp_path / "snapshots" / "old.snap"
    for directory in ("pki", "snapshots"):
        (tmp_path / directory).mkdir()

    def holding() -> list[Path]:
        return [f for f in tmp_path.rglob("*") if f.is_file() and HIDDEN in f.read_bytes()]

    def command(*words: str) -> tuple[int, str]:
        flags = [f"--data-dir={tmp_path}", f"--encryption-provider-config={config}"]
        done = CliRunner().invoke(
            wherry, ["secrets-encrypt", *words, *flags], catch_exceptions=False
        )
        return done.exit_code, done.output

    def operator(grpc_port: int) -> None:
        flags = {"ports-from": grpc_port - ports_from(0)["grpc"]}
        cluster = ClusterFile((ClusterHost("m", "127.0.0.1"),), flags)
        (tmp_path / FILE_NAME).write_bytes(format_cluster(cluster))
        saved = CliRunner().invoke(
            wherry, ["store", "snapshot", "save", str(backup), f"--socket={socket}"]
        )
        assert saved.exit_code == 0, saved.output
        (archive := tmp_path / "before-upgrade.tar").write_bytes(backup.read_bytes())
        code, said = command("status")
        assert (code, len(holding())) == (1, 3)
        assert all(f"{place}: 1 in clear" in said for place in ("current objects", *holding()))
        code, said = command("reencrypt")
        assert (code, set(holding())) == (1, {backup, archive}), said
        code, said = command("reencrypt", "--delete-snapshots")
        assert (code, holding()) == (0, []), said
        assert 'every Secret with the aesgcm key "k"' in said

    async def story() -> None:
        store = StoreClient([f"unix://{socket}"], SocketNetwork(), Random(1), timeout_s=120)
        space = b'{"metadata":{"name":"a"},"apiVersion":"v1","kind":"Namespace"}'
        await store.txn(
            (), [Put(b"/registry/namespaces/a", space), Put(b"/registry/secrets/a/s", SECRET)]
        )
        encrypting = TransformingStore(store, EncryptionPolicy(config))
        async with running_apiserver(TestPki(tmp_path / "pki"), store=encrypting) as server:
            await asyncio.to_thread(operator, server.server.grpc.port)
        await store.close()

    argv = [sys.executable, "-m", "wherry.cli", "store", "--name=m", "--health-port=0"]
    argv += [f"--data-dir={tmp_path / 'store'}", f"--socket={socket}", "--snapshot-interval=0"]
    with subprocess.Popen(argv) as process:
        try:
            asyncio.run(story())
        finally:
            process.terminate()
