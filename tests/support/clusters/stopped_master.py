"""The data directory of a stopped master with chosen objects, made without running one."""

import json
from pathlib import Path
from typing import Any

import msgspec
from click.testing import CliRunner

from support.clusters.hollow import first_port
from wherry.api.errors import WherryError
from wherry.apiserver.encryption.config import EncryptionPolicy
from wherry.cli.main import wherry
from wherry.machine.backup.archive_metadata import LAST_START, LastStart
from wherry.machine.init import ClusterInitOptions, initialise_cluster
from wherry.machine.masters.address_files import write_masters
from wherry.machine.masters.cluster_file import ClusterFile
from wherry.machine.pki_layout import ClusterHost
from wherry.store.kv import DeleteRange, Put
from wherry.store.mvcc.log_commands import NOBODY, encode_command, transaction_command
from wherry.store.mvcc.state_machine import MvccState
from wherry.store.rpc.cluster_pin import pin_file, write_pin
from wherry.store.tools.data_directory_builder import SourceState, build_directory
from wherry.store.tools.inspection import inspect, replay_to_state

Objects = dict[str, Any]
"""By the store's key without /registry/."""
CLUSTER = "00000000000000c1"


def stored(uid: str = "1", labels: dict[str, str] | None = None, **fields: Any) -> dict[str, Any]:
    return {"metadata": {"uid": uid, "labels": labels or {}}, **fields}


def user(name: str, role: str = "edit", uid: str = "1") -> Objects:
    """Return the objects of `wherry user add NAME --namespace blog`."""
    return {
        f"serviceaccounts/wherry-users/{name}": stored(uid),
        f"secrets/wherry-users/{name}": stored(uid, type="kubernetes.io/service-account-token"),
        f"rolebindings/blog/wherry-user-{name}": stored(uid + role, roleRef={"name": role}),
    }


def run(*words: object) -> tuple[int, str]:
    """Run `wherry` in this process; return its exit code, and its output with the error."""
    done = CliRunner().invoke(wherry, list(map(str, words)))
    if isinstance(done.exception, WherryError):
        return 2, f"{done.output}{done.exception}"
    if isinstance(done.exception, Exception):
        raise done.exception
    return done.exit_code, done.output


def read_values(store: Path) -> dict[str, bytes]:
    state = replay_to_state(inspect(store))[1]
    kvs = filter(None, map(state.current_version, state.all_keys()))
    return {kv.key.decode().removeprefix("/registry/"): kv.value for kv in kvs}


class StoppedMaster:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.store = directory / "store"
        self.port = first_port()
        self._state = MvccState()
        hosts = (ClusterHost("m1", "127.0.0.1"),)
        initialise_cluster(ClusterInitOptions(directory, hosts, hosts), now_s=1_800_000_000)
        write_masters(directory, ClusterFile(hosts, {"ports-from": self.port}))
        write_pin(pin_file(directory / "store.sock"), CLUSTER)
        self.use_keys(None)
        self.write({"namespaces/kube-system": stored(), "namespaces/blog": stored()})

    def use_keys(self, file: Path | None) -> None:
        self._encryption = EncryptionPolicy(file)
        flags: Any = {"name": "m1", "address": "127.0.0.1", "ports-from": str(self.port)}
        if file:
            flags["kube-apiserver-arg"] = [f"encryption-provider-config={file}"]
        start = LastStart(flags, str(self.directory), "/")
        (self.directory / LAST_START).write_bytes(msgspec.json.encode(start))

    def write(self, objects: Objects) -> None:
        """Store the objects; None deletes one."""
        for name, body in objects.items():
            key = f"/registry/{name}".encode()
            value = json.dumps(body, separators=",:").encode()
            for writer in self._encryption.providers_for_key(key)[:1]:
                value = writer.prefix + writer.encrypt(key, value)
            op = Put(key, value) if body else DeleteRange(key)
            self._state.apply(encode_command(transaction_command(NOBODY, (), [op], ())))
        origin = SourceState(self._state, self._state.revision, 1)
        build_directory(self.store, origin, CLUSTER, "m1", f"127.0.0.1:{self.port}", bump=0)

    def attempt(self, *words: object) -> tuple[int, str]:
        """Run a command for this master; a restore has the owner's consent."""
        consent = ["--yes"] if words[0] == "restore" else []
        return run(*words, *consent, f"--data-dir={self.directory}")

    def run(self, *words: object) -> str:
        code, said = self.attempt(*words)
        assert code == 0, said
        return said

    def back_up(self) -> Path:
        self.run("backup", "--plain", file := self.directory.with_suffix(".tar"))
        return file

    def save_snapshot(self, file: Path) -> Path:
        file.parent.mkdir(exist_ok=True)
        file.write_bytes(max(self.store.glob("*.snap")).read_bytes())
        return file
