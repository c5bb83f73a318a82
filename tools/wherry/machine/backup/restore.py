"""Writes a prepared restore into a data directory, which becomes that of a lone master.

    1  DIR/restore.unfinished: from here on `wherry up` refuses the directory
    2  the new store, beside the old one
    3  of an archive: keys, tokens, settings; what they replace goes to DIR/before-restore-N
    4  the old store becomes DIR/store.replaced-N, and the new one gets its name
    5  on an installed machine, an archive's flags move on to its config.yaml
    6  DIR/restore.unfinished is removed

A run that was killed is completed by the next one. Nothing else in the directory is touched.
"""

import asyncio
import itertools
import os
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from pathlib import Path
from random import SystemRandom
from typing import Final

from wherry.api.errors import ConfigError
from wherry.api.families import join_host_port
from wherry.api.times import format_time
from wherry.client.clock import SystemClock
from wherry.machine import lock
from wherry.machine.backup import retired_credentials
from wherry.machine.backup.etcd_restore import mark_etcd_abandoned, restore_etcd, take_over_etcd
from wherry.machine.backup.last_restore import record_restored_files
from wherry.machine.backup.prepare import PreparedRestore, file_has_content, is_own_address
from wherry.machine.backup.restore_plan import first_revision
from wherry.machine.data_directory import MOVE, REPLACED
from wherry.machine.init import PRIVATE
from wherry.machine.life_cycle import Stage, begin_stage, end_stage, is_in_stage, stage_marker_file
from wherry.machine.masters.address_files import read_masters
from wherry.machine.masters.replaced_stores import replaced_stores, set_store_aside
from wherry.machine.rotation.credential_files import RECORD
from wherry.machine.settings.files import adopt_machine_yaml, settings_file
from wherry.machine.step_back.consequences import PlanEffect, PlanTopic
from wherry.machine.step_back.plan_format import format_rotations, raise_refusal
from wherry.machine.step_back.store_state import apply_writes
from wherry.process.files import atomic_write, sync_directory
from wherry.store.etcd.cluster_identity_key import ClusterRecord
from wherry.store.rpc.cluster_pin import pin_file, write_pin
from wherry.store.tools.data_directory_builder import (
    SourceState,
    build_directory,
    remove_partial_directory,
)
from wherry.store.tools.read_only_directory import lock_directory

_CA: Final = "pki/ca.crt"
_TAKEN_OVER: Final = "etcd keeps its objects: only keys and settings are those of the backup."


def perform_restore(prepared: PreparedRestore, *, recovering: str = "") -> list[str]:
    """Write a prepared restore; return the report for the administrator.

    `recovering` names the source in `recovery.unfinished`, if the command has more to do.

    Raises:
        ConfigError: its plan has a refusal, or the directory is in use or cannot be written.
    """
    directory = prepared.directory
    request = prepared.request
    host = prepared.host
    saved = prepared.source.contents
    raise_refusal(prepared.plan, force=request.force)
    outdated = retired_credentials.OUTDATED if saved and request.keep_credentials else ()
    apply_writes(prepared.source.state, [*prepared.writes, *outdated])
    with lock.lock_data_directory(directory, "wherry restore"):
        try:
            keys, kept, moved = _replace_store_and_files(prepared)
            if recovering:
                atomic_write(stage_marker_file(directory, Stage.RECOVERING), recovering.encode())
            end_stage(directory, Stage.RESTORING)
        except OSError as error:
            why = os.strerror(error.errno) if error.errno else error
            raise ConfigError(
                f"cannot restore to {directory}: {why}; no existing data is lost: check the "
                "disk, and run the command again"
            ) from error
    when = f", saved at {format_time(saved.saved_at)}" if saved else ""
    report = [
        f"Restored master {host.name} ({host.address}) to {directory}: {keys} keys{when}.",
        *([_TAKEN_OVER] if request.keeps_objects else []),
        *prepared.target.notes,
        *(f"Settings: {note}." for note in moved),
    ]
    if not is_own_address(host.address):
        report.append(
            f"This machine does not have the address {host.address}: give it that address, or "
            "restore an archive with --address."
        )
    if saved:
        revived = prepared.plan.affected_names(PlanEffect.ACCESS_RETURNS, PlanTopic.CREDENTIAL)
        report.append(_credentials_note(revived, kept=request.keep_credentials))
    if kept:
        report.append(f"What it replaces is kept in {' and '.join(map(str, kept))}.")
    if older := [
        path for _, path in sorted(replaced_stores(directory).items()) if path not in kept
    ]:
        report.append(
            f"Earlier runs, also interrupted ones, have kept {', '.join(map(str, older))}."
        )
    return report


def _replace_store_and_files(prepared: PreparedRestore) -> tuple[int, list[Path], Sequence[str]]:
    """Perform steps 1 to 5 of the module's docstring.

    Return the number of keys, the directories to which the old files and the old store were moved,
    and the notes about settings.
    """
    directory = prepared.directory
    target = prepared.target
    saved = prepared.source.contents
    state = prepared.source.state
    keys = state.live_key_count
    store = directory / "store"
    for path in (store, *(directory / name for name in REPLACED if saved)):
        if path.is_mount():
            raise ConfigError(
                f"{path} is a mount point and cannot be moved aside: mount that disk at "
                f"{directory}, or choose another --data-dir"
            )
    names = (directory / f"before-restore-{number}" for number in itertools.count(1))
    aside = next(name for name in names if not name.exists())
    building = directory / "store.restoring"
    cluster = f"{SystemRandom().getrandbits(64):016x}"  # the old members refuse it, and it them
    revision = first_revision(state.revision, SystemClock().now())
    with lock_directory(store) if store.is_dir() else nullcontext():
        intact = store.exists() and not is_in_stage(directory, Stage.RESTORING)
        begin_stage(directory, Stage.RESTORING)
        try:
            if not target.datastore:
                name = prepared.host.name
                peer = join_host_port(prepared.host.address, target.ports["peer"])
                bump = revision - state.revision
                header = prepared.source.header
                origin = SourceState(state, header.index, header.term)
                build_directory(building, origin, cluster, name, peer, bump=bump)
        except BaseException:
            remove_partial_directory(building)
            if intact:  # a directory without a store stays marked: `up` would begin a cluster
                end_stage(directory, Stage.RESTORING)
            raise
        if (former := read_masters(directory).datastore) and former != target.datastore:
            asyncio.run(mark_etcd_abandoned(former))
        if saved:
            _put_files(directory, target.files, aside, keep_pki=prepared.request.keep_credentials)
        else:
            for name, data in target.files.items():
                atomic_write(directory / name, data)
        old_store = set_store_aside(directory)
        if saved and prepared.request.keeps_objects:
            cluster = prepared.cluster
            keys = asyncio.run(
                take_over_etcd(target.datastore, cluster, prepared.writes, saved.name)
            )
        elif target.datastore:
            _make_private_directory(aside)
            record = ClusterRecord(cluster, revision, prepared.cluster)
            asyncio.run(restore_etcd(target.datastore, state, record, aside / "etcd.snap"))
        else:
            building.rename(store)
        (directory / MOVE).unlink(missing_ok=True)
        write_pin(pin_file(directory / "store.sock"), cluster)
        sync_directory(directory)
    notes: Sequence[str] = ()
    if saved:
        begin_stage(directory, Stage.RESTORED)
        if (settings := settings_file(directory)).parent != directory:
            _make_private_directory(aside)
            atomic_write(aside / settings.name, settings.read_bytes(), mode=PRIVATE)
        notes = adopt_machine_yaml(directory)
    kept = [path for path in (aside, old_store) if path and path.exists() and any(path.iterdir())]
    return keys, kept, notes


def _put_files(directory: Path, files: Mapping[str, bytes], aside: Path, *, keep_pki: bool) -> None:
    # The history goes on with a gap, unless it is another cluster's or on a disk of its own.
    same = (
        file_has_content(directory / _CA, files.get(_CA, b"")) or (directory / "history").is_mount()
    )
    for name in REPLACED if same else ("history", *REPLACED):
        if name == "pki" and keep_pki:  # the run after a kill needs it in its place
            (directory / RECORD).unlink(missing_ok=True)
        elif (directory / name).exists():
            _make_private_directory(aside)
            (directory / name).rename(aside / name)
            sync_directory(aside)
    record_restored_files(directory, [name for name in files if not (directory / name).exists()])
    for name, data in files.items():
        path = directory / name
        if file_has_content(path, data):
            continue
        if path.exists():  # copied: agent/ may be on another disk
            _make_private_directory((aside / name).parent)
            atomic_write(aside / name, path.read_bytes(), mode=PRIVATE)
        _make_private_directory(path.parent)
        atomic_write(path, data, mode=0o644 if name.endswith(".crt") else PRIVATE)


def _make_private_directory(path: Path) -> None:
    """Create the directory `path` and its missing parents with mode 0700, and sync them to disk."""
    if not path.is_dir():
        _make_private_directory(path.parent)
        path.mkdir(mode=0o700)
        sync_directory(path.parent)


def _credentials_note(revived: list[str], *, kept: bool) -> str:
    if kept:
        return (
            "It keeps this master's keys and tokens. The tokens of 'wherry token create' are "
            "deleted. Run 'wherry user add' for a user who gets 401, and create again any other "
            "Secret that holds a ServiceAccount token of an older key."
        )
    if revived:
        return f"The revoked credentials work again: run {format_rotations(revived)}."
    return "It has the keys and tokens of that time: repeat any 'wherry rotate' that you ran since."
