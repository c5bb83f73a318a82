"""Restores the objects of a backup into an etcd, or takes over those that it has."""

import asyncio
import tempfile
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

from wherry.api.errors import ConfigError, WherryError
from wherry.api.families import join_host_port
from wherry.apiserver.encryption.config import EncryptionPolicy
from wherry.machine.datastore import etcd_key_copy, etcd_quota
from wherry.machine.datastore.flags import FILES, Datastore
from wherry.machine.step_back.plan_inputs import StoreState, TargetEtcd
from wherry.machine.step_back.store_state import Write, live_keys, read_store
from wherry.store.etcd.cluster_identity_key import ClusterRecord
from wherry.store.kv import KeyValue, NoSpaceError, Put, Range, Store, prefix_end
from wherry.store.mvcc.state_machine import MvccState
from wherry.store.tools.snapshot_file import save

_ANSWER_S: Final = 3.0
_LEASE_S: Final = 20
_LEASES: Final = Range(etcd_key_copy.SERVING, prefix_end(etcd_key_copy.SERVING))


@contextmanager
def with_saved_files(
    datastore: Datastore, directory: Path, files: Mapping[str, bytes]
) -> Iterator[Datastore]:
    """Yield `datastore` with temporary copies of the `files` that the restore has yet to write."""
    flags = datastore.flags
    with tempfile.TemporaryDirectory(prefix="wherry-") as scratch:
        for flag in flags.keys() & FILES:
            if (data := files.get(flags[flag].removeprefix(f"{directory}/"))) is not None:
                flags[flag] = f"{scratch}/{flag}"
                Path(flags[flag]).write_bytes(data)
        yield Datastore.from_flags(flags)


async def inspect_etcd(
    datastore: Datastore,
    state: MvccState,
    saved: StoreState,
    readers: Sequence[EncryptionPolicy],
    *,
    own: str,
    port: int,
    without: str,
) -> TargetEtcd:
    """Return what a plan needs to know of the etcd that is to get `state`.

    Args:
        datastore: That etcd.
        state: The objects to restore.
        saved: Their summary.
        readers: The encryption keys.
        own: The cluster id of this machine's last start.
        port: Where API servers listen.
        without: The address of a master that is about to stop.

    Raises:
        ConfigError: etcd does not answer.
    """
    try:
        async with etcd_key_copy.open_etcd(datastore) as etcd:
            found = await etcd_key_copy.read_record(etcd)
            store = None
            serving = await _live_api_servers(etcd, port, without)
            if found is not None and found.id:
                store = await read_store(etcd, readers, found.id, "etcd")
    except ConfigError as error:
        raise ConfigError(
            f"{error}; nothing was changed. Name another etcd with the --datastore flags, or "
            "restore into Wherry's own store with --datastore-endpoint ''"
        ) from error
    is_same = store is not None and store.is_same_cluster(saved)
    is_ours = found is None or is_same or any({found.id, found.source} & {saved.cluster, own})
    return TargetEtcd(
        store=store,
        is_same_cluster=is_same,
        is_foreign=not is_ours,
        serving=serving,
        room=await etcd_quota.query_quota_and_alarm(
            datastore, etcd_quota.estimate_bytes(live_keys(state))
        ),
    )


async def _live_api_servers(etcd: Store, port: int, without: str) -> list[str]:
    """Return the API servers that listen on `port`, or go on renewing their leases in etcd."""
    found = set[str]()
    for host in await etcd_key_copy.read_hosts(etcd):
        with suppress(OSError):
            async with asyncio.timeout(_ANSWER_S):
                (await asyncio.open_connection(host.address, port))[1].transport.abort()
            found.add(join_host_port(host.address, port))
    own = {join_host_port(without, port)}
    for _ in range(0 if found - own else _LEASE_S):  # those of masters that have just stopped
        kvs = (await etcd.range(_LEASES)).kvs
        found = {kv.key.removeprefix(etcd_key_copy.SERVING).decode() for kv in kvs}
        if not found - own:
            break
        await asyncio.sleep(1)
    return sorted(found - own)


async def restore_etcd(
    datastore: Datastore, state: MvccState, record: ClusterRecord, before: Path
) -> None:
    """Save etcd's keys as the snapshot `before`, and replace them with those of `state`."""

    async def backup_key_pages() -> AsyncIterator[list[KeyValue]]:
        yield etcd_key_copy.filter_cluster_keys(live_keys(state))

    async with etcd_key_copy.open_etcd(datastore) as etcd:
        found = await etcd_key_copy.read_record(etcd)
        if found is not None and (found.id or not found.source):  # not the half of a restore
            await save(before, etcd_key_copy.export_snapshot(etcd, found.id or record.source))
        try:
            await etcd_key_copy.replace_all_keys(
                etcd,
                backup_key_pages(),
                record,
                partial(etcd_quota.compact_and_defragment, datastore, etcd),
            )
        except NoSpaceError as error:
            raise ConfigError(
                f"the restore was interrupted ({error}): raise --quota-backend-bytes on every "
                "member of etcd, follow 'wherry docs etcd#when-etcd-is-full', and run this "
                "again"
            ) from error


async def mark_etcd_abandoned(datastore: Datastore) -> None:
    """Tell later plans that this etcd's objects are an old copy.

    A broken etcd is left all the same.
    """
    with suppress(WherryError):
        async with etcd_key_copy.open_etcd(datastore) as etcd:
            if await etcd_key_copy.read_record(etcd):
                await etcd.txn((), [Put(etcd_key_copy.LEFT, b"")])


async def take_over_etcd(
    datastore: Datastore, cluster: str, writes: Sequence[Write], replaced: str
) -> int:
    """Apply `writes`, and take the master `replaced` off etcd's list; return the number of keys."""
    async with etcd_key_copy.open_etcd(datastore, cluster) as etcd:
        for write in writes:
            await etcd.txn((), [write])
        await etcd_key_copy.remove_host(etcd, replaced)
        return (await etcd.range(Range(b"\0", b"\0", count_only=True))).count
