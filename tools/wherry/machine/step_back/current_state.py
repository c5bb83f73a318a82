"""Reads a machine's present state for a plan. What is missing or damaged is None, and no error."""

import asyncio
import os
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from random import SystemRandom

import click
from msgspec import MsgspecError

from wherry.api.errors import ConfigError, WherryError
from wherry.apiserver.access.authentication.authenticator import read_token_file
from wherry.apiserver.encryption.config import EncryptionPolicy
from wherry.machine.backup.encryption import EncryptionConfigFile, config_path, read_key_file
from wherry.machine.data_directory import REPLACED_STORE
from wherry.machine.datastore import etcd_key_copy
from wherry.machine.datastore.flags import Datastore
from wherry.machine.join.token_files import TOKENS
from wherry.machine.life_cycle import Stage, is_in_stage
from wherry.machine.masters.address_files import read_masters
from wherry.machine.rotation.retired_credentials import held_fingerprints, retired_fingerprints
from wherry.machine.settings.files import read_if_present, settings_file
from wherry.machine.settings.flag_merging import Values, overlay_flags
from wherry.machine.settings.last_start import last_known_start, last_settings
from wherry.machine.step_back.plan_inputs import ClusterState, StoreState
from wherry.machine.step_back.store_state import read_path, read_store
from wherry.store.rpc.client import StoreClient
from wherry.store.rpc.cluster_pin import pin_file, read_pin
from wherry.store.rpc.framed_connections import SocketNetwork
from wherry.store.tools.read_only_directory import in_use
from wherry.system.text_decoding import decode


def read_machine(directory: Path) -> tuple[ClusterState, EncryptionConfigFile]:
    """Return the state of a data directory's files without its store, and its encryption keys."""
    if not os.path.exists(directory / "pki"):  # noqa: PTH110  # never raises
        return ClusterState(), EncryptionConfigFile()
    start = last_known_start(directory)
    flags = overlay_flags(start.flags, read_installed_flags(directory))
    key_file = read_key_file(config_path(flags, start.working_directory))
    tokens = None
    with suppress(OSError):
        tokens = parse_static_tokens((directory / TOKENS).read_bytes())
    state = ClusterState(
        flags=flags,
        credentials=held_fingerprints(directory),
        retired=retired_fingerprints(directory),
        static_tokens=tokens,
        encryption=key_file.entries,
    )
    return state, key_file


def read_installed_flags(directory: Path) -> Values:
    """Return the flags in `config.yaml`, if `directory` is the installation's."""
    with suppress(click.BadParameter):
        if (file := settings_file(directory)).parent != directory:
            return read_if_present(file)
    return {}


def parse_static_tokens(data: bytes) -> dict[bytes, str] | None:
    """Return the users of a `tokens.csv` by their tokens' digests, without the join token."""
    try:
        users = read_token_file(decode(data))
    except (ConfigError, ValueError):
        return None
    return {
        k: user.name for k, user in users.items() if not user.name.startswith("system:bootstrap:")
    }


def read_objects(
    directory: Path, encryptions: Sequence[EncryptionPolicy], only: str = ""
) -> StoreState | None:
    """Read the objects of the master in `directory`, from its etcd or its own store.

    `only` names the one key that is needed; the result may have others too.
    """
    if datastore := read_masters(directory).datastore:
        return read_etcd(datastore, encryptions, only)
    return read_member(directory / "store", encryptions, only)


def read_etcd(
    datastore: Datastore, encryptions: Sequence[EncryptionPolicy], only: str = ""
) -> StoreState | None:
    """Read an etcd, unless it is empty or half filled."""

    async def read_etcd_state() -> StoreState | None:
        async with etcd_key_copy.open_etcd(datastore) as etcd:
            record = await etcd_key_copy.read_record(etcd)
            if record is None or not record.id:
                return None
            return await read_store(etcd, encryptions, record.id, "etcd", only=only)

    with suppress(WherryError):
        return asyncio.run(read_etcd_state())
    return None


def read_member(
    store: Path, encryptions: Sequence[EncryptionPolicy], only: str = ""
) -> StoreState | None:
    """Read a running or stopped member's directory, or a snapshot file."""

    async def read_running_member() -> StoreState:
        client = StoreClient([f"unix://{store}.sock"], SocketNetwork(), SystemRandom())
        try:
            cluster = (await client.status()).cluster
            return await read_store(
                client, encryptions, cluster, str(store), serializable=True, only=only
            )
        finally:
            await client.close()

    with suppress(WherryError, OSError):
        if Path(f"{store}.sock").exists() and in_use(store):
            return asyncio.run(read_running_member())
    with suppress(WherryError, OSError, MsgspecError):  # the last for a later release's entry
        return read_path(store, encryptions)
    return None


def read_newest_store_copy(
    store: Path, encryptions: Sequence[EncryptionPolicy]
) -> StoreState | None:
    """Read the newest copy of a store that is gone or damaged.

    The owner may have moved it to `store.old`, and an interrupted restore has set it aside. A
    scheduled snapshot knows at least a part. Only copies with the cluster id of the last start
    count.
    """
    directory = store.parent
    cluster = read_pin(pin_file(f"{store}.sock"))
    patterns = [f"{store.name}.old*", f"{store.name}.old*/{store.name}"]
    with suppress(OSError):
        if is_in_stage(directory, Stage.RESTORING):
            patterns += [
                f"{REPLACED_STORE}*",
                "store.before-restore-*",
                "before-restore-*/etcd.snap",
            ]
        moved = (
            read_member(path, encryptions) for each in patterns for path in directory.glob(each)
        )
        if copies := [each for each in moved if each and cluster in ("", each.cluster)]:
            return max(copies, key=lambda each: each.revision)
        folder = last_settings(directory).snapshots.snapshot_dir or directory / "snapshots"
        for path in sorted(folder.glob("*.snap"), key=os.path.getmtime, reverse=True):
            if (found := read_member(path, encryptions)) and found.cluster == cluster:
                return replace(found, is_current=False)
    return None


def choose_current_store(
    found: Iterable[StoreState | None], saved: StoreState
) -> StoreState | None:
    """Return the store that shows best what has happened since the backup `saved`.

    Stores that come earlier in `found` are preferred. A member that was behind when the backup was
    made knows nothing of what happened since. Another cluster's store is returned only if there is
    no other, since a restore replaces it too.
    """
    stores = sorted(filter(None, found), key=lambda each: not each.is_current)
    others = [each for each in stores if not each.is_same_cluster(saved)]
    later = [
        each
        for each in stores
        if each.is_same_cluster(saved)
        and (each.cluster != saved.cluster or each.revision >= saved.revision)
    ]
    if not later:
        return next(iter(others), None)
    return max((e for e in later if e.cluster == later[0].cluster), key=lambda each: each.revision)
