"""Reads stores and snapshots into a `StoreState`, and writes revocations into a restored one."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import orjson

from wherry.api.errors import ConfigError
from wherry.apiserver.encryption.config import EncryptionPolicy
from wherry.apiserver.encryption.store import decode
from wherry.machine.datastore.etcd_key_copy import LEFT
from wherry.machine.step_back.plan_inputs import (
    TRANSIENT,
    StoredObject,
    StoreState,
    summarize_object,
)
from wherry.machine.step_back.revocations import Edits
from wherry.store import retired_keys
from wherry.store.kv import DeleteRange, KeyValue, Put, Store
from wherry.store.mvcc.log_commands import NOBODY, encode_command, transaction_command
from wherry.store.mvcc.state_machine import MvccState
from wherry.store.paging import iter_pages
from wherry.store.tools.inspection import load_member, load_snapshot
from wherry.store.tools.snapshot_file import open_parent_directory

Write = Put | DeleteRange


def live_keys(state: MvccState) -> Iterator[KeyValue]:
    """Yield the current version of each key."""
    return filter(None, map(state.current_version, state.all_keys()))


def _decrypt(kv: KeyValue, encryptions: Sequence[EncryptionPolicy]) -> bytes | None:
    for encryption in encryptions:
        with suppress(ConfigError):
            return decode(encryption, kv).value
    return None


def _summarize_keys(
    kvs: Iterable[KeyValue], encryptions: Sequence[EncryptionPolicy]
) -> Iterator[tuple[str, StoredObject]]:
    for kv in kvs:
        if not kv.key.startswith(TRANSIENT):
            key = kv.key.decode(errors="surrogateescape")
            yield key, summarize_object(key, kv.value, _decrypt(kv, encryptions))


def summarize_state(
    state: MvccState, encryptions: Sequence[EncryptionPolicy], cluster: str, source: str = ""
) -> StoreState:
    """Return the summary of a state in memory, whose values any of `encryptions` may decrypt."""
    objects = dict(_summarize_keys(live_keys(state), encryptions))
    listed = state.current_version(retired_keys.KEY)
    gone = retired_keys.parse(listed.value) if listed else {}
    return StoreState(objects, source, cluster, state.revision, gone)


def read_path(path: Path, encryptions: Sequence[EncryptionPolicy]) -> StoreState:
    """Read a snapshot file or a member's directory.

    Raises:
        ConfigError: it is missing or damaged, or has never had the cluster's state.
    """
    loaded = load_snapshot(*open_parent_directory(path)) if path.is_file() else load_member(path)
    return summarize_state(loaded[1], encryptions, loaded[0].cluster, str(path))


async def read_store(
    store: Store,
    encryptions: Sequence[EncryptionPolicy],
    cluster: str,
    source: str,
    *,
    serializable: bool = False,
    only: str = "",
) -> StoreState:
    """Read a running store or an etcd, or `only` one key; a `serializable` read needs no quorum."""
    objects = dict[str, StoredObject]()
    revision = 0
    newest = (0, b"")
    span = (only.encode(), f"{only}\0".encode()) if only else (b"\0", b"\0")
    async for page in iter_pages(partial(store.range, serializable=serializable), *span):
        objects.update(_summarize_keys(page.kvs, encryptions))
        revision = page.revision
        newest = max([newest, *((kv.mod_revision, kv.key) for kv in page.kvs)])
    gone = await retired_keys.read(store, serializable=serializable)
    return StoreState(objects, source, cluster, revision, gone, is_current=newest[1] != LEFT)


def edit_store(
    saved: StoreState, edits: Edits, gone: Mapping[str, str], encryption: EncryptionPolicy
) -> tuple[StoreState, list[Write]]:
    """Return `saved` with `edits` and the retired credentials `gone`, and the writes for that.

    A present object that the restored master could not decrypt is deleted instead.
    """
    objects = dict(saved.objects)
    writes = list[Write]()
    for name, kept in sorted(edits.items()):
        key = name.encode(errors="surrogateescape")
        if kept and _decrypt(KeyValue(key, kept.stored, 0, 0, 0), [encryption]):
            objects[name] = kept
            writes.append(Put(key, kept.stored))
        elif objects.pop(name, None):
            writes.append(DeleteRange(key))
    if gone != saved.retired:
        writes.append(retired_keys.build_put_op(dict(sorted(gone.items()))))
    return replace(saved, objects=objects, retired=gone), writes


def keep_statuses(
    state: MvccState, saved: StoreState, statuses: Mapping[str, bytes], keys: EncryptionPolicy
) -> StoreState:
    """Write `statuses` into the objects of `state`, and return its summary `saved` with them."""
    objects = dict(saved.objects)
    for name, status in statuses.items():
        kv = state.current_version(name.encode(errors="surrogateescape"))
        if kv and (clear := _decrypt(kv, [keys])):
            body = {**orjson.loads(clear), "status": orjson.loads(status)}
            value = orjson.dumps({field: v for field, v in body.items() if v is not None})
            for writer in keys.providers_for_key(kv.key)[:1]:
                value = writer.prefix + writer.encrypt(kv.key, value)
            apply_writes(state, [Put(kv.key, value)])
            objects[name] = replace(objects[name], status=status)
    return replace(saved, objects=objects)


def apply_writes(state: MvccState, writes: Iterable[Write]) -> None:
    """Apply `writes` to a state that is about to be restored, and whose alarms end anyway."""
    state.alarms.clear()
    for write in writes:
        state.apply(encode_command(transaction_command(NOBODY, (), [write], ())))
