"""Restores the objects of a backup into an etcd."""

import asyncio
import os
import tempfile
from collections.abc import AsyncIterator, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from wherry.api.errors import ConfigError
from wherry.machine.datastore import keys
from wherry.machine.datastore.flags import FILES, Datastore
from wherry.machine.plan import at
from wherry.store import retired
from wherry.store.etcd.record import Record
from wherry.store.kv import KeyValue, Range, Store, prefix_end
from wherry.store.mvcc.state_machine import MvccState
from wherry.store.retired import Fingerprints

_ANSWER_S: Final = 3.0
_LEASE_S: Final = 20
_LEASES: Final = Range(keys.SERVING, prefix_end(keys.SERVING))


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
        yield Datastore.of(flags)


async def check_etcd(
    datastore: Datastore, ours: Collection[str], port: int, *, force: bool
) -> Fingerprints:
    """Return the retired credentials in etcd, if a restore may replace its keys.

    Raises:
        ConfigError: etcd does not answer, or a master uses it; or without `force`, it holds a
            cluster whose id is not among `ours`.
    """
    try:
        async with keys.opened(datastore) as etcd:
            found = await keys.read_record(etcd)
            serving = await _serving(etcd, port)
            gone = await retired.read(etcd)
    except ConfigError as error:
        raise ConfigError(
            f"{error}; nothing was changed. Name another etcd with the --datastore flags, or "
            "restore into Wherry's own store with --datastore-endpoint ''"
        ) from error
    if found is not None and not force and {found.id, found.source}.isdisjoint(ours):
        raise ConfigError(
            "this etcd holds the keys of another cluster or program; nothing was changed. Take an "
            "empty one, or have --force delete them"
        )
    if serving:
        raise ConfigError(
            f"an API server ({', '.join(serving)}) uses this etcd; nothing was changed. Stop all "
            "masters first. For a drill, add --datastore-endpoint '' to use Wherry's own store"
        )
    return gone


async def _serving(etcd: Store, port: int) -> list[str]:
    """Return the API servers that listen on `port`, or go on renewing their leases in etcd."""
    listening = []
    for host in await keys.read_hosts(etcd):
        with suppress(OSError):
            async with asyncio.timeout(_ANSWER_S):
                (await asyncio.open_connection(host.address, port))[1].transport.abort()
            listening.append(at(host.address, port))
    for _ in range(0 if listening else _LEASE_S):  # those of masters that have just stopped
        if not (await etcd.range(_LEASES)).kvs:
            break
        await asyncio.sleep(1)
    leases = (kv.key.removeprefix(keys.SERVING).decode() for kv in (await etcd.range(_LEASES)).kvs)
    return sorted({*listening, *leases})


async def restore_etcd(
    datastore: Datastore, state: MvccState, record: Record, before: Path
) -> None:
    """Save etcd's keys as the snapshot `before`, and replace them with those of `state`."""

    async def saved() -> AsyncIterator[list[KeyValue]]:
        yield keys.of_cluster(filter(None, map(state.current, state.all_keys())))

    async with keys.opened(datastore) as etcd:
        if (found := await keys.read_record(etcd)) is not None:
            with os.fdopen(os.open(before, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
                async for piece in keys.export(etcd, found.id or record.source):
                    file.write(piece)
                file.flush()
                os.fsync(file.fileno())
        await keys.fill(etcd, saved(), record)
