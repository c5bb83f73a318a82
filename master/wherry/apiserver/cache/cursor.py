"""`ChangeCursor`: keeps an index in step with a watch cache, at no cost to writes.

The owner of the index calls `advance()` before it reads. The index is then exactly as new as the
cache, so a client that has seen an object in a watch is never judged by an older state.
"""

from collections.abc import Callable

from wherry.apiserver.cache.cache import SortedEntries, WatchCache
from wherry.apiserver.cache.entry_codec import CacheEntry


class ChangeCursor:
    """Keeps an index up to date by applying a watch cache's changes on each `advance()`.

    Args:
        cache: The watch cache whose objects are indexed.
        apply: Called with the old and the new entry of each change; the old one is None for a
            creation, the new one for a deletion.
        clear: Empties the index. All objects are then applied as creations.
    """

    def __init__(
        self,
        cache: WatchCache,
        apply: Callable[[CacheEntry | None, CacheEntry | None], None],
        clear: Callable[[], None],
    ) -> None:
        self._cache = cache
        self._apply = apply
        self._clear = clear
        self._entries: SortedEntries | None = None  # a cache that is rebuilt gets new ones
        self._revision = 0

    def advance(self) -> None:
        """Apply the watch cache's changes since the last call to the index."""
        cache = self._cache
        if self._entries is cache.entries and self._revision == cache.changed:
            return
        if self._entries is cache.entries and self._revision >= cache.floor:
            for change in cache.changes_after(self._revision):
                self._apply(change.old, change.new)
        else:
            self._clear()
            for entry in cache.entries.all():
                self._apply(None, entry)
        self._entries = cache.entries
        self._revision = cache.changed
