"""A bounded LRU cache of authentication results, keyed by the credential's digest. Pure."""

from collections import OrderedDict
from collections.abc import Callable
from typing import Final, Generic, TypeVar

_REMEMBERED: Final = 10_000
IDLE_S: Final = 120.0
"""A value that is not used for this long is forgotten, such as the token of a deleted pod."""
V = TypeVar("V")


class CredentialCache(Generic[V]):
    """An LRU cache keyed by a credential's digest, so that no credential is kept in memory."""

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._values: OrderedDict[bytes, tuple[float, V]] = OrderedDict()

    def __len__(self) -> int:
        return len(self._values)

    def get(self, digest: bytes) -> V | None:
        """Return the value cached for `digest` and mark it as used; None on a cache miss."""
        found = self._values.get(digest)
        if found is None:
            return None
        self.put(digest, found[1])
        return found[1]

    def put(self, digest: bytes, value: V) -> None:
        """Cache a value, and evict entries that are idle for `IDLE_S` or over the size limit."""
        values = self._values
        now = self._monotonic()
        values[digest] = now, value
        values.move_to_end(digest)
        while len(values) > _REMEMBERED or next(iter(values.values()))[0] < now - IDLE_S:
            values.popitem(last=False)

    def evict(self, digest: bytes) -> None:
        """Remove the cache entry for `digest`, if there is one."""
        self._values.pop(digest, None)
