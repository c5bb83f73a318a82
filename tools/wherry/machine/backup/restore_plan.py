"""Decides which files a restore writes, and the store's first revision afterwards. Pure."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import PurePath
from typing import Final, TypeVar

import msgspec

from wherry.api.errors import ConfigError
from wherry.api.yaml_text import encode_all
from wherry.machine import machine_file
from wherry.machine.backup.archive_metadata import LAST_START, OUTSIDE, BackupContents, LastStart
from wherry.machine.data_directory import FORMER_MASTERS, RESERVED
from wherry.machine.datastore.flags import ENDPOINT, FILES, Datastore
from wherry.machine.masters import cluster_file
from wherry.machine.masters.cluster_file import ClusterFile, format_cluster, parse_cluster_file
from wherry.machine.pki_layout import ClusterHost
from wherry.machine.settings.flag_merging import Values, overlay_flags

T = TypeVar("T")
_LEAST_BUMP: Final = 1_000_000_000
_OF_THE_MACHINE: Final = ("ipv6-address", "extra-bind-address")
_NOT_CARRIED: Final = frozenset({"data-dir", "master", "apiserver", "ephemeral"})
_HEAD: Final = (
    "# Written by 'wherry restore': defaults of 'wherry up --data-dir' with this directory.\n"
)


@dataclass(frozen=True, slots=True)
class RestoredFiles:
    """The files to restore by their name in the data directory, and notes for the administrator."""

    files: Mapping[str, bytes]
    ports: Mapping[str, int]
    notes: tuple[str, ...]
    datastore: Datastore
    flags: Values


@dataclass(frozen=True, slots=True)
class KeptFromPresent:
    """What a restore does not take from the backup.

    Attributes:
        datastore: The store to use instead of the saved one.
        flags: They win over the saved ones.
        masters: The cluster goes on in its etcd, so its other masters still belong to it.
    """

    datastore: Datastore | None = None
    flags: Values = field(default_factory=dict)
    masters: bool = False


def first_revision(saved: int, now_s: float) -> int:
    """Return a restored store's first revision, above any that a client can have seen.

    A fixed step is not enough: ten writes a second pass a million in 28 hours, and a second restore
    of one backup would use the revisions of the first again. No store makes a million writes a
    second, so the time in microseconds is ahead of every earlier life of the cluster. etcd's advice
    of a billion remains only for a clock that is behind: it puts the revision ahead of the clock,
    and the next restore or start could then choose a lower one.
    """
    by_clock = int(now_s * 1e6)
    return by_clock if by_clock > saved else saved + _LEAST_BUMP


def is_outside_data_directory(saved: BackupContents, name: str) -> bool:
    """Tell whether the archive's file `name` was saved from outside the data directory."""
    return any(
        known == f"{OUTSIDE}{path}" and PurePath(name).is_relative_to(known)
        for path, known in saved.named.items()
    )


def plan_restored_files(
    saved: BackupContents,
    files: Mapping[str, bytes],
    host: ClusterHost,
    directory: PurePath,
    *,
    in_place: bool,
    old: ClusterFile | None = None,
    kept: KeptFromPresent | None = None,
) -> RestoredFiles:
    """Return the files to write so that a backup becomes the data directory of a single master.

    Args:
        saved: The backup's table of contents.
        files: The backup's files, by name in the data directory.
        host: Name and address of the restored master.
        directory: Its data directory.
        in_place: The files from outside the data directory are where they were, unchanged; flags
            then go on naming them. Otherwise they name copies in the data directory.
        old: The masters of the cluster that it leaves.
        kept: What stays as it is.

    Raises:
        ConfigError: a file would lie in the store or among the volumes.
    """
    for name in files:
        reserved = any(map(PurePath(name).is_relative_to, RESERVED))
        if reserved or any(str(up) in files for up in PurePath(name).parents):
            raise ConfigError(f"the archive holds {name!r}, which 'wherry backup' never saves")
    outside = {
        path: name for path, name in saved.named.items() if is_outside_data_directory(saved, name)
    }
    copies = {} if in_place else {path: str(directory / name) for path, name in outside.items()}
    moves = {saved.directory: str(directory), **copies}
    found = {
        n: data
        for n, data in files.items()
        if not (in_place and is_outside_data_directory(saved, n))
    }
    for name in found.keys() & saved.referring:
        text = _replace_moved_paths(found[name].decode(errors="surrogateescape"), moves)
        found[name] = text.encode(errors="surrogateescape")
    kept = kept or KeptFromPresent()
    flags = overlay_flags(_restored_flags(saved, host, moves), kept.flags)
    before = parse_cluster_file(files.get(cluster_file.FILE_NAME, b"")) or ClusterFile(())
    datastore = Datastore.from_flags(flags) if kept.datastore is None else kept.datastore
    flags = {**without_datastore(flags), **datastore.flags}
    cluster = ClusterFile((host,), {**without_datastore(before.flags), **datastore.flags})
    found[cluster_file.FILE_NAME] = format_cluster(cluster)
    found[machine_file.FILE_NAME] = (_HEAD + encode_all([flags])).encode()
    former = tuple(m for m in old.masters if m.address != host.address) if old else ()
    found[FORMER_MASTERS] = format_cluster(
        ClusterFile(() if kept.masters else former, before.flags)
    )
    if saved.all_flags:  # for a backup before the next start
        found[LAST_START] = msgspec.json.encode(LastStart(flags, str(directory), "/"))
    written = {str(place) for name in found for place in (name, *PurePath(name).parents)}
    notes = [
        f"{path} is restored as {copy}."
        for path, copy in copies.items()
        if outside[path] in written
    ]
    if not kept.masters and old:
        # A master that the cluster does not know takes the place of the saved one.
        own = host.name if any(m.name == host.name for m in old.masters) else saved.name
        if others := [each for each in former if each.name != own]:
            notes.append(_only_master_note(others))
    notes += _restore_notes(saved, files, host)
    return RestoredFiles(found, cluster.ports, tuple(notes), datastore, flags)


def plan_lone_master(before: ClusterFile, host: ClusterHost, *, has_keys: bool) -> RestoredFiles:
    """Return the files that make a master the only one, and leave its keys and settings alone."""
    others = tuple(each for each in before.masters if each.name != host.name)
    files = {cluster_file.FILE_NAME: format_cluster(ClusterFile((host,), before.flags))}
    notes = [_only_master_note(others)] if others else []
    if others:
        files = {FORMER_MASTERS: format_cluster(ClusterFile(others, before.flags)), **files}
    if not has_keys:
        notes.append(
            "The source has no keys, so the first start makes new ones, and every node must join "
            "again. If you have any archive of this cluster, restore that first."
        )
    return RestoredFiles(files, before.ports, tuple(notes), before.datastore, {})


def without_datastore(flags: Mapping[str, T]) -> dict[str, T]:
    """Return `flags` without those that name an etcd."""
    return {name: value for name, value in flags.items() if name not in (ENDPOINT, *FILES)}


def _only_master_note(others: Sequence[ClusterHost]) -> str:
    names = ", ".join(each.name for each in others)
    return f"It is the only master. To bring back {names}, run there: sudo wherry join --again"


def _restored_flags(saved: BackupContents, host: ClusterHost, moves: Mapping[str, str]) -> Values:
    flags: Values = {}
    for flag, value in saved.flags.items():
        if flag in _NOT_CARRIED or (flag in _OF_THE_MACHINE and host.address != saved.address):
            continue
        if isinstance(value, list):
            flags[flag] = [_replace_moved_paths(each, moves) for each in value]
        else:
            flags[flag] = _replace_moved_paths(value, moves) if isinstance(value, str) else value
    return {**flags, "name": host.name, "address": host.address}


def _replace_moved_paths(text: str, moves: Mapping[str, str]) -> str:
    """Replace each old path of `moves` in `text` with its new path, also as a directory prefix."""
    paths = "|".join(map(re.escape, sorted(moves, key=len, reverse=True)))
    return re.sub(rf"(?<![\w./-])({paths})(?![\w.-])", lambda found: moves[found[1]], text)


def _restore_notes(
    saved: BackupContents, files: Mapping[str, bytes], host: ClusterHost
) -> list[str]:
    notes = []
    if host.address != saved.address:
        notes.append(
            f"Nodes and copies of the kubeconfig still use {saved.address}: 'wherry docs "
            "restore' says how to update them."
        )
    if not saved.all_flags:
        notes.append("The backup lacks the flags of 'wherry up': give it those that it had.")
    if "pki/ca.key" not in files:
        notes.append("The backup lacks pki/ca.key: put your copy there before the start.")
    return notes
