"""Compacts old revisions of the store every five minutes, from one API server at a time.

This is kube-apiserver's compactor. The key `compact_rev_key` holds the revision that was current at
the last round. The API server that advances it first (a compare on its version) compacts the store
up to the revision that the key held before. So compacted revisions are at least one interval old,
and continue tokens and watches live that long. The other servers see the new version and wait for
the next round.
"""

import asyncio
import logging
from collections.abc import Iterable, Sequence

from wherry.api.errors import InsufficientStorageError, UnavailableError
from wherry.store.kv import (
    CompactedError,
    Compare,
    CompareTarget,
    Event,
    FutureRevisionError,
    KeyValue,
    Put,
    Range,
    RangeResult,
    Store,
)
from wherry.store.quota.space import ESSENTIAL

_LOG = logging.getLogger(__name__)
_KEY = b"compact_rev_key"


class CompactedRevision:
    """Follows `compact_rev_key`, which holds the revision up to which the store is compacted.

    The watch caches may still have older revisions, but must not serve them: a paginated list at a
    compacted revision has to get 410 Gone, as from kube-apiserver.
    """

    prefix = _KEY

    def __init__(self) -> None:
        self.revision = 0

    def owns(self, key: bytes) -> bool:
        return key == _KEY

    def reset(self, kvs: Iterable[KeyValue], revision: int) -> None:  # noqa: ARG002  # as `FeedSubscriber`
        self.revision = 0  # a replaced store may lack the key
        self._update_revision(kvs)

    def apply_events(self, events: Sequence[Event], revision: int) -> None:  # noqa: ARG002  # as `FeedSubscriber`
        self._update_revision(event.kv for event in events if not event.deleted)

    def _update_revision(self, kvs: Iterable[KeyValue]) -> None:
        for kv in kvs:
            if kv.value.isdigit():  # else another API server has written it
                self.revision = int(kv.value)


class Compactor:
    """Compacts the store's old revisions every `interval_s`, in turn with other API servers."""

    def __init__(self, store: Store, *, interval_s: float) -> None:
        self._store = store
        self._interval_s = interval_s
        self._version = 0
        self._revision = 0

    async def run(self) -> None:
        """Run a compaction round every `interval_s`; never returns."""
        while True:
            await asyncio.sleep(self._interval_s)
            try:
                await self.compact_once()
            except (UnavailableError, InsufficientStorageError) as error:
                _LOG.info("nothing compacted: %s", error)

    async def compact_once(self) -> None:
        """Advance `compact_rev_key` and compact the store, unless another API server just did."""
        answer = await self._store.txn(
            [Compare(_KEY, CompareTarget.VERSION, "=", self._version), ESSENTIAL],
            [Put(_KEY, b"%d" % self._revision)],
            [Range(_KEY)],
        )
        if answer.succeeded:
            await self._compact(self._revision)
            self._version = self._version + 1
            self._revision = answer.revision
            return
        found = answer.results[0]
        kv = found.kvs[0] if isinstance(found, RangeResult) and found.kvs else None
        self._version = kv.version if kv is not None else 0
        self._revision = answer.revision

    async def _compact(self, revision: int) -> None:
        if not revision:
            return
        try:
            await self._store.compact(revision)
        except (CompactedError, FutureRevisionError) as error:
            _LOG.info("revision %d is not compacted: %s", revision, error)
        else:
            _LOG.debug("compacted to revision %d", revision)
