"""Finds the values of past versions of Secrets on a master; the API serves none.

A version is known by its uid and its resourceVersion, which is the store's revision of that write.
An older copy may hold a password that was replaced, so the newest of those is only a last resort,
which needs a consent. The places are tried in this order, until each very version is found:

    the running store         it keeps replaced revisions for five to ten minutes
    the history's file        it keeps them for a day
    files given by --from
    scheduled snapshots
    backups                   the last `wherry backup`, the daily ones, the one before an upgrade
    the backup location       the add-on's archives of the masters, just before and after that time
"""

import base64
import os
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from random import SystemRandom

import orjson

from wherry.addons.backup.restic import Restic
from wherry.api import kinds as k
from wherry.api.errors import ConfigError, ForbiddenError, WherryError
from wherry.api.volumes import backup
from wherry.apiserver.encryption.config import EncryptionPolicy
from wherry.apiserver.encryption.store import decode
from wherry.apiserver.history.database import FILE_NAME as HISTORY_FILE
from wherry.apiserver.history.database import DiskError, read_secret_blocks
from wherry.apiserver.history.version_blocks import HistoryCorruptError, unpack_block
from wherry.client.rest import RestApi
from wherry.control.explanation import Ref
from wherry.kinds.catalogue import BUILT_IN
from wherry.machine.backup.archive import open_archive
from wherry.machine.backup.archive_key import archive_key
from wherry.machine.backup.archive_metadata import BEFORE_UPGRADE
from wherry.machine.backup.encryption import encryption_config_in_backup
from wherry.machine.backup.last_backup import read_last_backup
from wherry.machine.datastore import etcd_key_copy
from wherry.machine.default_directory import installed_record
from wherry.machine.masters.address_files import read_masters
from wherry.machine.recovery.file import PASSWORD
from wherry.machine.settings.last_start import last_settings
from wherry.machine.step_back.current_state import read_machine
from wherry.store.kv import CompactedError, FutureRevisionError, KeyValue, Range, Store
from wherry.store.raft.snapshot import MAGIC
from wherry.store.rpc.client import StoreClient
from wherry.store.rpc.framed_connections import SocketNetwork
from wherry.store.tools.inspection import load_snapshot
from wherry.store.tools.snapshot_file import open_parent_directory
from wherry.undo.object_reader import get_object
from wherry.undo.state_plan_types import SecretCopy

Version = tuple[str, str]
"""A Secret's uid and resourceVersion."""


class SecretValueSearch:
    """One search for the `wanted` versions; `found` has the whole Secrets."""

    def __init__(self, wanted: Mapping[Version, Ref], warn: Callable[[str], None]) -> None:
        self._keys = {
            v: BUILT_IN[k.SECRET].storage_key(r.namespace, r.name) for v, r in wanted.items()
        }
        self._warn = warn
        self._encryption = EncryptionPolicy()
        self._archive_key = ""
        self._older_revisions: dict[Version, int] = {}
        self.found: dict[Version, SecretCopy] = {}

    async def run(
        self, api: RestApi, directory: Path | None, files: Sequence[Path], time: float
    ) -> None:
        """Search `files`, and all that the master with the data `directory` has.

        Raises:
            ConfigError: one of `files` is no snapshot or backup, or is damaged.
        """
        settings = None
        with suppress(ForbiddenError):
            settings = await get_object(api, Ref(k.SECRET, backup.MASTERS_SECRET, backup.NAMESPACE))
        data = {name: base64.b64decode(v) for name, v in (settings or {}).get("data", {}).items()}
        restic = Restic(data)
        if password := restic.environment.get(PASSWORD):
            self._archive_key = archive_key(password)
        if directory:
            self._encryption = read_machine(directory)[1].encryption
            try:
                await self._search_store(directory)
            except (WherryError, OSError) as error:
                self._warn(f"cannot read the store: {error}")
            try:
                self._search_history(directory / "history" / HISTORY_FILE)
            except (DiskError, HistoryCorruptError) as error:
                self._warn(f"cannot read the history's file: {error}")
        for file in files:
            self._search_file(file)
        for file in _snapshot_and_backup_files(directory) if directory else ():
            try:
                self._search_file(file)
            except ConfigError as error:
                self._warn(str(error))
        if directory and self._keys and restic.repository:
            try:
                await self._search_backup_location(restic, directory, time)
            except (WherryError, OSError) as error:
                self._warn(f"cannot read the backup location: {error}")

    async def _search_store(self, directory: Path) -> None:
        async with AsyncExitStack() as stack:
            store: Store
            if datastore := read_masters(directory).datastore:
                store = await stack.enter_async_context(etcd_key_copy.open_etcd(datastore))
            elif os.path.exists(socket := directory / "store.sock"):  # noqa: ASYNC240, PTH110
                store = StoreClient([f"unix://{socket}"], SocketNetwork(), SystemRandom())
                stack.push_async_callback(store.close)
            else:
                return
            oldest = 0
            for version, key in list(self._keys.items()):
                # A version that was written before the compaction may have outlived it.
                while True:
                    try:
                        found = await store.range(Range(key, revision=max(int(version[1]), oldest)))
                    except CompactedError as error:
                        if error.compact_revision <= oldest:
                            raise
                        oldest = error.compact_revision
                    except FutureRevisionError:
                        break
                    else:
                        self._decrypt_if_matching(
                            version, next(iter(found.kvs), None), [self._encryption], "the store"
                        )
                        break

    def _search_history(self, file: Path) -> None:
        for version, key in list(self._keys.items()) if os.path.exists(file) else ():  # noqa: PTH110
            revision = int(version[1])
            for block in read_secret_blocks(file, key.decode(), revision):
                [(value, _)] = unpack_block(self._encryption, block)
                kv = KeyValue(key, value, 0, revision, 0)
                self._decrypt_if_matching(version, kv, [EncryptionPolicy()], "the history")

    def _search_file(self, file: Path, place: str = "") -> None:
        if not self._keys:
            return
        encryptions = [self._encryption]
        try:
            with file.open("rb") as opened:
                is_snapshot = opened.read(len(MAGIC)) == MAGIC
        except OSError as error:
            raise ConfigError(f"cannot read {file}: {error.strerror}") from error
        if is_snapshot:
            _, state = load_snapshot(*open_parent_directory(file))
        else:
            with open_archive(file, lambda: self._archive_key) as archive:
                keys = encryption_config_in_backup(archive.contents, archive.files)
                encryptions.append(keys.encryption)
                _, state = archive.load_objects()
        for version, key in list(self._keys.items()):
            self._decrypt_if_matching(
                version, state.peek_version(key, int(version[1])), encryptions, place or str(file)
            )

    async def _search_backup_location(self, restic: Restic, directory: Path, time: float) -> None:
        archives = sorted(await restic.list_snapshots(), key=lambda each: each.at)
        before = [each for each in archives if each.at <= time]
        for archive in (*before[-1:], *archives[len(before) :][:1]):
            if not self._keys or not archive.paths:
                continue
            # It holds every key of the cluster, so the file has no name that could outlive us.
            with tempfile.TemporaryFile(dir=directory) as file:
                file.write(await restic.run("dump", "--no-lock", archive.id, archive.paths[0]))
                file.flush()
                self._search_file(Path(f"/proc/self/fd/{file.fileno()}"), "the backup location")

    def _decrypt_if_matching(
        self,
        version: Version,
        kv: KeyValue | None,
        encryptions: Sequence[EncryptionPolicy],
        place: str,
    ) -> None:
        wanted = int(version[1])
        if kv is None or not self._older_revisions.get(version, 0) < kv.mod_revision <= wanted:
            return
        for encryption in encryptions:
            with suppress(ConfigError, ValueError):
                secret = orjson.loads(decode(encryption, kv).value)
                if secret["metadata"]["uid"] == version[0] and secret.get("data"):
                    self.found[version] = SecretCopy(secret, place, kv.mod_revision < wanted)
                    self._older_revisions[version] = kv.mod_revision
                    if kv.mod_revision == wanted:
                        self._keys.pop(version, None)
                return


def _snapshot_and_backup_files(directory: Path) -> Iterator[Path]:
    """Yield a master's snapshots, and then its backups; of each, the newest first."""
    snapshots = last_settings(directory).snapshots.snapshot_dir or directory / "snapshots"
    backups = {directory / BEFORE_UPGRADE}
    if last := read_last_backup(directory):
        backups.add(Path(last.file))
    if (record := installed_record()) and record.daily_backup:
        backups.update(Path(record.daily_backup).glob("*.tar"))
    for files in (snapshots.glob("*.snap"), backups):
        with suppress(OSError):
            yield from sorted(filter(os.path.isfile, files), key=os.path.getmtime, reverse=True)
