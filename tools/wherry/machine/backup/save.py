"""Saves a master's store and all its keys, tokens and settings to one archive.

The master may be running or stopped.
"""

import asyncio
import importlib.metadata
import os
import shutil
import tempfile
from collections.abc import AsyncIterator, Mapping, Sequence
from datetime import UTC, datetime
from itertools import count
from pathlib import Path
from random import SystemRandom
from typing import Final

from msgspec.structs import replace

from wherry.api.errors import ConfigError, UnavailableError
from wherry.machine.backup import runtime_settings
from wherry.machine.backup.archive import WrongKeyError, open_archive, write_archive
from wherry.machine.backup.archive_metadata import BackupContents
from wherry.machine.backup.file_collection import BackupFileCollection
from wherry.machine.datastore import etcd_key_copy
from wherry.machine.datastore.flags import Datastore
from wherry.machine.datastore.startup_store_check import cluster_id, has_store, read_move_order
from wherry.machine.default_directory import service_of
from wherry.machine.life_cycle import refuse_unusable
from wherry.machine.machine_name import name_in_store
from wherry.machine.masters.address_files import read_masters
from wherry.machine.masters.cluster_file import (
    FILE_NAME,
    ClusterFile,
    format_cluster,
    parse_cluster_file,
)
from wherry.machine.masters.membership import masters_of
from wherry.machine.pki_layout import ClusterHost
from wherry.machine.remedy_messages import StopMachine
from wherry.machine.settings.last_start import last_known_start, last_settings, read_last_start
from wherry.pki.request import certificate_matches_key
from wherry.store.raft.disk import CorruptError
from wherry.store.raft.snapshot import SnapshotEncoder
from wherry.store.raft.wal import SEGMENT_BYTES
from wherry.store.rpc.client import StoreClient
from wherry.store.rpc.framed_connections import SocketNetwork
from wherry.store.tools import snapshot_file
from wherry.store.tools.inspection import load_member
from wherry.store.tools.read_only_directory import in_use
from wherry.system.yaml_documents import Warn

_IDENTITY: Final = ("pki/ca.crt", "pki/sa.key")
_ENCRYPTED: Final = b"k8s:enc:aes"


def save_backup(
    file: Path, directory: Path, include: Sequence[Path], now_s: int, warn: Warn, *, key: str
) -> BackupContents:
    """Write the backup of the master in `directory` to `file`, and return its table of contents.

    Args:
        file: An absolute path without symbolic links.
        directory: The master's data directory.
        include: Further files to save.
        now_s: The date of the backup.
        warn: Is called with each thing that the backup lacks.
        key: Encrypts the archive; "" leaves it plain.

    Raises:
        ConfigError: `directory` is no master's, or `file` cannot be written.
        UnavailableError: the store runs and does not answer.
    """
    _keep_other_cluster_backup(file, directory, key, warn)
    return write_backup(file, directory, include, now_s, warn, key=key)


def _keep_other_cluster_backup(file: Path, directory: Path, key: str, warn: Warn) -> None:
    """Rename `file` if it is a backup of another cluster than that in `directory`.

    A machine that was installed anew under its old host name would otherwise replace the lost
    cluster's newest archive with that of an empty one. A cluster is known by either of two keys,
    since `wherry rotate` replaces one at a time.
    """
    try:
        if not file.is_file() or not has_store(directory):
            return
        ours = {name: (directory / name).read_bytes() for name in _IDENTITY}
        with open_archive(file, lambda: key) as older:
            if any(older.files.get(name) == data for name, data in ours.items()):
                return
    except WrongKeyError:
        pass
    except (ConfigError, OSError):
        return  # no backup, or a damaged one; `write_backup` names missing keys
    saved_at = datetime.fromtimestamp(file.stat().st_mtime, UTC)
    stem = f"{file.stem}.{saved_at:%Y%m%dT%H%M%SZ}"
    names = (f"{stem}-{n}{file.suffix}" if n else f"{stem}{file.suffix}" for n in count())
    kept = next(path for path in map(file.with_name, names) if not path.exists())
    try:
        file.rename(kept)
    except OSError as error:
        raise ConfigError(
            f"{file} is a backup of another cluster, and cannot be renamed ({error.strerror}): "
            "choose another name"
        ) from error
    warn(f"{file} was a backup of another cluster, and is now {kept}")


def write_backup(
    file: Path, directory: Path, include: Sequence[Path], now_s: int, warn: Warn, *, key: str = ""
) -> BackupContents:
    """Write an archive as `save_backup` does, for callers whose `file` is Wherry's own."""
    try:
        check_master(directory)
        _check_output_file(file, directory)
        found = _collect_files(file, directory, include, warn)
        return asyncio.run(_write_store_and_files(file, directory, found, now_s, warn, key))
    except OSError as error:
        raise ConfigError(
            f"cannot read {error.filename or directory}: {error.strerror}; run this as the user "
            "of 'wherry up'"
        ) from error


def check_master(directory: Path) -> None:
    """Raise `ConfigError` if `directory` has no store, or a restore into it is unfinished."""
    refuse_unusable(directory)
    if (order := read_move_order(directory)) and order.stop:
        raise ConfigError("the cluster is moving to etcd: try again when 'wherry status' is OK")
    if not has_store(directory):
        raise ConfigError(
            f"{directory} has no store: run this on a master, with the --data-dir of its "
            "'wherry up' (nodes and --ephemeral clusters have nothing to save)"
        )


def _check_output_file(file: Path, directory: Path) -> None:
    if file.exists() and not file.is_file():
        raise ConfigError(f"{file} is not a regular file: name a file, and copy that afterwards")
    for name in ("store", "pki", "manifests"):
        if file.is_relative_to((directory / name).resolve()):
            raise ConfigError(f"{file} would be inside the master's {name}/: choose another place")


def _collect_files(
    file: Path, directory: Path, include: Sequence[Path], warn: Warn
) -> BackupFileCollection:
    start = last_known_start(directory)
    etcd = read_masters(directory).datastore.flags
    found = BackupFileCollection(directory, replace(start, flags={**start.flags, **etcd}))
    for path in include:
        found.add(path.resolve(), ", which --include names")
    for path in runtime_settings.settings_to_back_up(last_settings(directory)):
        found.add(path, ", which holds settings of containerd")
        del found.named[str(path)]  # no restore points the agent's flag at the copy
    _check_keys(directory, found.files, warn)
    if file in {Path(directory, name).resolve() for name in (*found.files, *found.named)}:
        raise ConfigError(f"{file} is one of the files to save: choose another name")
    return found


async def _write_store_and_files(
    file: Path, directory: Path, found: BackupFileCollection, now_s: int, warn: Warn, key: str
) -> BackupContents:
    files = found.files
    if datastore := read_masters(directory).datastore:
        name = last_settings(directory).name
        pieces = _export_etcd(datastore, directory)
    elif in_use(directory / "store"):
        name, masters, pieces = await _read_running_store(directory, warn)
        for folder in (file.parent, *([Path(tempfile.gettempdir())] if key else [])):
            pieces = _guard_disk_space(pieces, folder, directory / "store")
        files = _with_masters(files, masters)
    else:
        name = name_in_store(directory / "store")
        pieces = _export_stopped_store(directory, warn)
    addresses = {master.name: master.address for master in read_masters(directory).masters}
    contents = BackupContents(
        release=importlib.metadata.version("wherry"),
        saved_at=now_s,
        name=name,
        address=last_settings(directory).address or addresses.get(name, "127.0.0.1"),
        directory=found.started_in,
        flags=found.flags,
        all_flags=read_last_start(directory) is not None,
        named=found.named,
        referring=tuple(found.referring),
    )
    if not contents.all_flags:
        warn(
            "the flags of 'wherry up' are recorded at its next start; this backup lacks them, and "
            "the files that they name unless --include gives those"
        )
    encrypted = asyncio.Event()
    if not any(b"EncryptionConfiguration" in data for data in found.files.values()):
        pieces = _detect_encrypted_objects(pieces, encrypted)
    await write_archive(file, contents, files, pieces, key)
    if encrypted.is_set():
        warn(
            "the store holds encrypted objects, and the backup no key for them: save it again with "
            "--include and the file of --encryption-provider-config"
        )
    return contents


def _with_masters(files: dict[str, bytes], masters: Sequence[ClusterHost]) -> dict[str, bytes]:
    """Return `files` with the `masters` added that its `cluster.yaml` does not list yet.

    That file follows the store with a delay, and a restore asks only the masters that it lists.
    """
    listed = parse_cluster_file(files.get(FILE_NAME, b""))
    if listed is None:
        return files
    known = {word for one in listed.masters for word in (one.name, one.address)}
    new = [one for one in masters if not {one.name, one.address} & known]
    whole = ClusterFile((*listed.masters, *new), listed.flags)
    return {**files, FILE_NAME: format_cluster(whole)} if new else files


def _check_keys(directory: Path, files: Mapping[str, bytes], warn: Warn) -> None:
    """Raise `ConfigError` if the CA certificate or a key in `files` is unusable for a restore.

    The new archive might otherwise replace a good backup. A missing `ca.key` is only a warning.
    """
    for name in _IDENTITY:
        if not files.get(name):
            raise ConfigError(f"{directory / name} is missing or empty: copy it from a backup")
    if "pki/ca.key" not in files:
        warn(f"{directory / 'pki/ca.key'} is not here: a restore needs it, keep a copy of it")
    elif not certificate_matches_key(files["pki/ca.crt"], files["pki/ca.key"]):
        raise ConfigError(
            f"{directory / 'pki/ca.crt'} and ca.key are damaged or do not belong together: copy "
            "them from a backup"
        )


async def _export_etcd(datastore: Datastore, directory: Path) -> AsyncIterator[bytes]:
    async with etcd_key_copy.open_etcd(datastore, cluster := cluster_id(directory)) as etcd:
        async for piece in etcd_key_copy.export_snapshot(etcd, cluster):
            yield piece


async def _export_stopped_store(directory: Path, warn: Warn) -> AsyncIterator[bytes]:
    """Yield a snapshot of a stopped member. That takes the memory which it has when it runs."""
    try:
        header, state = load_member(directory / "store")
    except (CorruptError, OSError) as error:
        raise ConfigError(
            f"cannot save the store: {error}; back up another master, or restore an earlier backup "
            "(see 'wherry docs restore')"
        ) from error
    if len(read_masters(directory).masters) > 1:
        warn("this master is stopped: the backup lacks what the others have written since")
    encoder = SnapshotEncoder(header)
    yield encoder.begin()
    with state.snapshot() as view:
        for chunk in view.chunks():
            yield encoder.add(chunk)
    yield encoder.end()


async def _read_running_store(
    directory: Path, warn: Warn
) -> tuple[str, Sequence[ClusterHost], AsyncIterator[bytes]]:
    """Return the running store member's name, the masters that it knows, and its snapshot."""
    endpoint = f"unix://{directory / 'store.sock'}"
    network = SocketNetwork()
    rng = SystemRandom()
    client = StoreClient([endpoint], network, rng)
    try:
        name = (await client.status()).name
        masters = masters_of(await client.members(serializable=True))
    except UnavailableError as error:
        raise UnavailableError(
            f"the store of {directory} runs and does not answer ({error}): try again when it has "
            f"started, or {StopMachine(service_of(directory))} first"
        ) from error
    finally:
        await client.close()
    if not await snapshot_file.is_current(endpoint, network, rng):
        warn("the masters have no quorum: the backup may lack what others acknowledged")
    return name, masters, snapshot_file.fetch_snapshot(endpoint, network)


async def _guard_disk_space(
    pieces: AsyncIterator[bytes], folder: Path, store: Path
) -> AsyncIterator[bytes]:
    """Yield `pieces`, which are written to `folder`, while the store's disk has enough space.

    Raise `ConfigError` before the store would lack room for its next log segment and snapshot.
    """
    is_shared = os.stat(folder).st_dev == os.stat(store).st_dev  # noqa: PTH116  # a short call
    size = 0
    async for piece in pieces:
        size += len(piece)
        if is_shared and shutil.disk_usage(folder).free < SEGMENT_BYTES + size + size // 2:
            raise ConfigError(
                f"the archive in {folder} would leave the store no space on its disk: choose "
                "another disk, or make room; no older backup was changed"
            )
        yield piece


async def _detect_encrypted_objects(
    pieces: AsyncIterator[bytes], encrypted: asyncio.Event
) -> AsyncIterator[bytes]:
    """Yield `pieces` unchanged; set `encrypted` if one contains an encrypted object."""
    async for piece in pieces:
        if _ENCRYPTED in piece:
            encrypted.set()
        yield piece
