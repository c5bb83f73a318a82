"""Compaction by one of many API servers."""

import pytest

from support import virtual_loop
from support.coroutines import virtual_time
from wherry.apiserver.registry.compaction import CompactedRevision, Compactor
from wherry.store.kv import CompactedError, KeyValue, Put, Range
from wherry.store.memory import MemoryStore


@virtual_time
async def test_compaction_keeps_one_interval_of_history_with_many_api_servers() -> None:
    store = MemoryStore(virtual_loop.VirtualClock())
    servers = [Compactor(store, interval_s=300) for _ in range(3)]
    revisions = []
    for _ in range(4):
        revisions.append((await store.txn((), [Put(b"k", b"v")])).revision)
        for server in servers:
            await server.compact_once()
    for revision in revisions[:2]:
        with pytest.raises(CompactedError):
            await store.range(Range(b"k", revision=revision))
    answer = await store.range(Range(b"k", revision=revisions[-1]))
    assert answer.kvs[0].value == b"v"
    await store.close()


def test_compacted_revision_of_a_replaced_store_is_forgotten() -> None:
    compacted = CompactedRevision()
    compacted.reset([KeyValue(compacted.prefix, b"5000", 1, 5001, 1)], 5001)
    assert compacted.revision == 5000
    compacted.reset([], 10)
    assert compacted.revision == 0
