"""Restores a backup into a data directory, which becomes that of a lone master.

    1  read and check the whole archive, and ask the old masters; nothing has changed yet
    2  DIR/restore.unfinished: from here on `wherry up` refuses the directory
    3  the new store, beside the old one
    4  what is replaced goes to DIR/before-restore-N, the old store to DIR/store.before-restore-N
    5  keys, tokens, settings; machine.yaml with the saved flags; the new store gets its name
    6  on an installed machine, the flags move on to its config.yaml
    7  DIR/restore.unfinished is removed

A run that was killed is completed by the next one. Nothing else in the directory is touched.
"""

import asyncio
import errno
import itertools
import os
import socket
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path, PurePath
from random import SystemRandom
from typing import Final

from wherry.api.errors import ConfigError
from wherry.client.clock import SystemClock
from wherry.machine import lock
from wherry.machine.backup import credentials
from wherry.machine.backup.archive import LOG, SNAPSHOT, Archive, open_archive
from wherry.machine.backup.last_restore import note_restored
from wherry.machine.backup.old_masters import ask_old_masters, old_masters
from wherry.machine.backup.restore_plan import Restored, first_revision, is_outside, restored
from wherry.machine.backup.to_etcd import check_etcd, restore_etcd, with_saved_files
from wherry.machine.data_directory import MOVE, REPLACED
from wherry.machine.datastore.flags import Datastore
from wherry.machine.init import PRIVATE, parse_host
from wherry.machine.layout import Host
from wherry.machine.life_cycle import Stage, begin, end, is_in
from wherry.machine.masters.lists import read_masters
from wherry.machine.plan import at
from wherry.machine.rotation.retired import retired_in
from wherry.machine.settings.files import adopt, settings_file
from wherry.process.files import atomic_write, sync_directory
from wherry.store.etcd.record import Record
from wherry.store.members import membership
from wherry.store.rpc.pin import pin_file, read_pin, write_pin
from wherry.store.tools import rebuild, stopped
from wherry.store.tools.files import held
from wherry.store.tools.inspection import load

_CA: Final = "pki/ca.crt"


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a restore.

    Attributes:
        host: Name and address of the restored master.
        keys: How many keys its store has.
        saved_at: The date of the backup, in seconds since 1970.
        notes: Sentences for the administrator.
        kept: Directories with the files that were replaced.
    """

    host: Host
    keys: int
    saved_at: int
    notes: Sequence[str]
    kept: Sequence[Path]


def restore(
    file: Path,
    directory: Path,
    *,
    name: str = "",
    address: str = "",
    force: bool = False,
    keep_credentials: bool = False,
    datastore: Datastore | None = None,
) -> Outcome:
    """Restore the backup `file`; `name` and `address` default to those of the saved master.

    With `keep_credentials`, the keys, certificates and tokens of `directory` stay. The objects
    go to `datastore`; by default to the etcd of this master or of the backup, if there is one.

    Raises:
        ConfigError: the backup is damaged, `directory` is in use or cannot be written, or without
            `force` a majority of the old cluster answers or a retired credential would return.
    """
    if (other := lock.holder(directory)) is not None and other.pid:
        raise ConfigError(lock.in_use(directory, other))  # before a large store is read
    if datastore is None and (present := read_masters(directory).datastore):
        datastore = present
    with open_archive(file) as archive:
        saved = archive.contents
        host = parse_host(f"{name or saved.name}={address or saved.address}")
        files = (
            credentials.with_present(archive.files, directory)
            if keep_credentials
            else archive.files
        )
        old = old_masters(directory, archive.files)
        plan = restored(
            saved,
            files,
            host,
            directory,
            in_place=_is_in_place(archive),
            old=old,
            datastore=datastore,
        )
        known = {} if force else ask_old_masters(directory, archive.files)
        header, state = load(archive.store, SNAPSHOT)
        if LOG in archive.store.names():
            header = stopped.replay(state, header.cluster, archive.store, LOG)
        if plan.datastore:
            ours = {header.cluster, read_pin(pin_file(directory / "store.sock"))} - {""}
            with with_saved_files(plan.datastore, directory, plan.files) as reached:
                known |= asyncio.run(check_etcd(reached, ours, old.ports["secure"], force=force))
        revived = credentials.revived(archive, header.cluster, directory, known)
    keys = state.live_count
    if keep_credentials:
        credentials.revoke_in(state, known | retired_in(directory))
    elif revived and not force:
        raise credentials.refusal(revived)
    origin = rebuild.Origin(state, header.index, header.term)
    with lock.locked(directory, "wherry restore"):
        try:
            kept, moved = _replace(directory, plan, origin, host, header.cluster)
        except OSError as error:
            why = os.strerror(error.errno) if error.errno else error
            raise ConfigError(
                f"cannot restore to {directory}: {why}; nothing that was there is lost: see to "
                "the disk, and run 'wherry restore' again"
            ) from error
    notes = (
        *plan.notes,
        *(f"Settings: {note}." for note in moved),
        *_about_address(host),
        _about_credentials(revived, kept=keep_credentials),
    )
    return Outcome(host, keys, saved.saved_at, notes, kept)


def _is_in_place(archive: Archive) -> bool:
    """Tell whether all saved files from outside the data directory exist here, unchanged."""
    outside = {n: data for n, data in archive.files.items() if is_outside(archive.contents, n)}
    return all(_holds(Path("/", *PurePath(n).parts[1:]), data) for n, data in outside.items())


def _holds(path: Path, data: bytes) -> bool:
    try:
        return path.is_file() and path.stat().st_size == len(data) and path.read_bytes() == data
    except OSError:
        return False


def _replace(
    directory: Path, plan: Restored, origin: rebuild.Origin, host: Host, source: str
) -> tuple[list[Path], Sequence[str]]:
    """Replace the store and the files in `directory` with those of the backup.

    Return the directories to which the old files and the old store were moved, and the notes
    about settings. These are steps 2 to 7 of the module's docstring.
    """
    store = directory / "store"
    for path in (store, *(directory / name for name in REPLACED)):
        if path.is_mount():
            raise ConfigError(
                f"{path} is a mount point and cannot be moved aside: mount that disk at "
                f"{directory}, or choose another --data-dir"
            )
    with ExitStack() as stack:
        if store.is_dir():
            stack.enter_context(held(store))
        intact = store.exists() and not is_in(directory, Stage.RESTORING)
        begin(directory, Stage.RESTORING)
        building = directory / "store.restoring"
        cluster = f"{SystemRandom().getrandbits(64):016x}"  # the old members refuse it, and it them
        try:
            if not plan.datastore:
                _build(building, origin, host, plan.peer_port, cluster)
        except BaseException:
            rebuild.clear(building)
            if intact:  # a directory without a store stays marked: `up` would begin a cluster
                end(directory, Stage.RESTORING)
            raise
        aside, old_store = _free_names(directory)
        _put_files(directory, plan.files, aside)
        if plan.datastore:
            if store.exists():
                store.rename(old_store)
            _make(aside)
            record = Record(
                cluster, first_revision(origin.state.revision, SystemClock().now()), source
            )
            asyncio.run(restore_etcd(plan.datastore, origin.state, record, aside / "etcd.snap"))
        else:
            rebuild.exchange(building, store, old_store)
        (directory / MOVE).unlink(missing_ok=True)
        write_pin(pin_file(directory / "store.sock"), cluster)
    begin(directory, Stage.RESTORED)
    if (settings := settings_file(directory)).parent != directory:
        _make(aside)
        atomic_write(aside / settings.name, settings.read_bytes(), mode=PRIVATE)
    notes = adopt(directory)
    end(directory, Stage.RESTORING)
    return [path for path in (aside, old_store) if path.exists() and any(path.iterdir())], notes


def _build(path: Path, origin: rebuild.Origin, host: Host, peer_port: int, cluster: str) -> None:
    members = membership.initial(cluster, [host.name], [at(host.address, peer_port)])
    revision = origin.state.revision
    bump = first_revision(revision, SystemClock().now()) - revision
    rebuild.build(
        path, origin, host.name, rebuild.Founding(cluster, members), bump=bump, fresh=False
    )


def _free_names(directory: Path) -> tuple[Path, Path]:
    """Return unused paths for the replaced files and for the replaced store.

    The second begins with `store`, because `wherry secrets-encrypt` searches every `store*`.
    """
    pairs = (
        (directory / f"before-restore-{number}", directory / f"store.before-restore-{number}")
        for number in itertools.count(1)
    )
    return next(pair for pair in pairs if not any(path.exists() for path in pair))


def _put_files(directory: Path, files: Mapping[str, bytes], aside: Path) -> None:
    # The history goes on with a gap, unless it is another cluster's or on a disk of its own.
    same = _holds(directory / _CA, files.get(_CA, b"")) or (directory / "history").is_mount()
    for name in REPLACED if same else ("history", *REPLACED):
        if (directory / name).exists():
            _make(aside)
            (directory / name).rename(aside / name)
            sync_directory(aside)
    note_restored(directory, [name for name in files if not (directory / name).exists()])
    for name, data in files.items():
        path = directory / name
        if _holds(path, data):
            continue
        if path.exists():  # copied: agent/ may be on another disk
            _make((aside / name).parent)
            atomic_write(aside / name, path.read_bytes(), mode=PRIVATE)
        _make(path.parent)
        atomic_write(path, data, mode=0o644 if name.endswith(".crt") else PRIVATE)


def _make(path: Path) -> None:
    """Create the directory `path` and its missing parents with mode 0700, and sync them to disk."""
    if not path.is_dir():
        _make(path.parent)
        path.mkdir(mode=0o700)
        sync_directory(path.parent)


def _about_credentials(revived: list[str], *, kept: bool) -> str:
    if kept:
        return (
            "It keeps this master's keys and tokens. The tokens of 'wherry token create' are "
            "deleted; create again any Secret that holds a ServiceAccount token of an older key."
        )
    if revived:
        return f"The revoked credentials work again: after the start, run {credentials.rotations(revived)}."
    return "It has the keys and tokens of that time: repeat any 'wherry rotate' that you ran since."


def _about_address(host: Host) -> list[str]:
    with socket.socket(socket.AF_INET6 if ":" in host.address else socket.AF_INET) as attempt:
        try:
            attempt.bind((host.address, 0))
        except OSError as error:
            if error.errno == errno.EADDRNOTAVAIL:
                return [
                    f"This machine does not have the address {host.address}: give it that "
                    "address, or restore again with --address."
                ]
    return []
