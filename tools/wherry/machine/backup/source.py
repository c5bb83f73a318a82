"""Reads the SOURCE of a restore: an archive, a snapshot or a store's directory.

A recovery file names an archive, which `recovery/location.py` fetches.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from wherry.api.errors import ConfigError
from wherry.machine.backup.archive import BackupArchive, open_archive
from wherry.machine.backup.archive_metadata import BackupContents
from wherry.machine.life_cycle import Stage, is_in_stage
from wherry.machine.masters.replaced_stores import replaced_stores
from wherry.store.mvcc.state_machine import MvccState
from wherry.store.raft.snapshot import MAGIC, SnapshotHeader
from wherry.store.tools.inspection import load_member, load_snapshot
from wherry.store.tools.snapshot_file import open_parent_directory


@dataclass(frozen=True, slots=True)
class RestoreSource:
    """The state that a restore goes back to.

    Attributes:
        header: The id of the objects' store cluster, and the log entry that they end with.
        state: The objects.
        contents, files: An archive's keys and settings. Without them, the machine keeps its own.
        is_own_store: It is the machine's present store, which has outlived the other masters.
    """

    header: SnapshotHeader
    state: MvccState
    contents: BackupContents | None = None
    files: Mapping[str, bytes] = field(default_factory=dict)
    is_own_store: bool = False


def load_source(path: Path, directory: Path, find_key: Callable[[], str]) -> RestoreSource:
    """Read the source at `path`, for the data directory `directory`.

    Raises:
        ConfigError: it is missing or damaged, or `find_key` has no key that opens it.
    """
    own = (directory / "store").resolve()
    is_own = path.resolve() in (own, own.parent)
    if is_own:
        path = own
        if not own.exists() and is_in_stage(directory, Stage.RESTORING):  # killed in the exchange
            replaced = replaced_stores(directory)
            path = replaced[max(replaced)] if replaced else own
    if is_own or path.is_dir():
        try:
            return RestoreSource(*load_member(path), is_own_store=is_own)
        except ConfigError as error:
            raise ConfigError(f"name a backup or a snapshot instead: {error}") from error
    if _is_snapshot(path):
        return RestoreSource(*load_snapshot(*open_parent_directory(path)))
    with open_archive(path, find_key) as archive:
        return source_of_archive(archive)


def _is_snapshot(path: Path) -> bool:
    try:
        with path.open("rb") as file:
            return file.read(len(MAGIC)) == MAGIC
    except OSError as error:
        raise ConfigError(f"cannot read {path}: {error.strerror}") from error


def source_of_archive(archive: BackupArchive) -> RestoreSource:
    """Load the objects of an open archive."""
    return RestoreSource(*archive.load_objects(), archive.contents, archive.files)
