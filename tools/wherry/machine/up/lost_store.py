"""Keeps a lone master whose store is gone from beginning an empty cluster.

An empty cluster would end every pod, and look healthy. One of several masters needs no guard: its
empty store catches up from the others.

    the store has a log              it starts
    no log, START_EMPTY exists       it starts empty: the owner's word, or a first start
    no log, traces of a store        the start is refused
    no log, no traces                a first start, which writes START_EMPTY

The store leaves its first trace, the file with its cluster id, shortly before it makes its log.
START_EMPTY covers that gap, so a first start that is killed there, or finds the disk full,
continues. The file is removed as soon as there is a log, and so allows one empty store only.
"""

import asyncio
import shlex
from contextlib import suppress
from pathlib import Path
from typing import Final

from wherry.api.errors import ConfigError
from wherry.machine.data_directory import START_EMPTY
from wherry.machine.masters.address_files import read_masters
from wherry.machine.masters.membership import known_masters
from wherry.machine.process_plan import MachineConfig
from wherry.process.files import atomic_write
from wherry.store.rpc.cluster_pin import pin_file

_POLL_S: Final = 0.1


def refuse_lost_store(machine: MachineConfig) -> None:
    """Refuse to start a lone master that had a store and has none, or a store in the wrong place.

    Raises:
        ConfigError: names the restores, and the way to start empty.
    """
    directory = machine.directory
    if machine.has_store and not _has_log(machine) and any(directory.glob("*.wal")):
        raise ConfigError(
            f"{directory} has the files of a store that ran by itself: move its *.wal and *.snap "
            f"files to {_store_directory(machine)}"
        )
    if not _would_start_empty(machine) or (directory / START_EMPTY).exists():
        return
    # Early releases recorded no cluster id.
    if not pin_file(directory / "store.sock").exists() and not any(
        directory.glob("snapshots/*.snap")
    ):
        return
    restore = shlex.join(["wherry", "restore", "FILE", "--data-dir", str(directory)])
    allow = shlex.join(["touch", str(directory / START_EMPTY)])
    raise ConfigError(
        f"{_store_directory(machine)} is missing or empty, and no other master has the cluster's "
        f"objects: restore a backup or a snapshot with '{restore}' (see 'wherry docs "
        f"emergencies#one-disk-is-lost-or-damaged'). To begin again without any objects, run "
        f"'{allow}'"
    )


def prepare_store_start(machine: MachineConfig) -> None:
    """Check before each start of the store's process, since it may lose its files while it runs.

    Raises:
        ConfigError: as `refuse_lost_store`.
    """
    refuse_lost_store(machine)
    with suppress(OSError):  # the store reports a full or read-only disk
        if _would_start_empty(machine):
            atomic_write(machine.directory / START_EMPTY, b"")


async def end_empty_start(machine: MachineConfig) -> None:
    """Remove `START_EMPTY` once the store has its log."""
    while not _has_log(machine):  # noqa: ASYNC110  # another process writes it
        await asyncio.sleep(_POLL_S)
    with suppress(OSError):
        (machine.directory / START_EMPTY).unlink()


def _would_start_empty(machine: MachineConfig) -> bool:
    if not machine.has_store or _has_log(machine):
        return False
    remembered = read_masters(machine.directory).masters
    return len(known_masters(machine.masters, remembered).masters) == 1


def _has_log(machine: MachineConfig) -> bool:
    return any(_store_directory(machine).glob("*.wal"))


def _store_directory(machine: MachineConfig) -> Path:
    """Return the store's directory, which `--store-arg data-dir=PATH` may have moved."""
    for flag in reversed(machine.extra_flags_for("store")):
        name, _, value = flag.partition("=")
        if name == "--data-dir":
            return Path(value)
    return machine.directory / "store"
