"""A bounded LRU cache of results about credentials, by digest. Pure."""

from collections import OrderedDict
from collections.abc import Callable
from typing import Final, Generic, TypeVar

_REMEMBERED: Final = 10_000
IDLE_S: Final = 120.0
"""A value that is not used for this long is forgotten, such as the token of a deleted pod."""
V = TypeVar("V")


class Recent(Generic[V]):
    """The values used last, by digest: the credentials themselves are not kept in memory."""

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._values: OrderedDict[bytes, tuple[float, V]] = OrderedDict()

    def __len__(self) -> int:
        return len(self._values)

    def get(self, digest: bytes) -> V | None:
        """Return the value, None where it is not known or was forgotten."""
        found = self._values.get(digest)
        if found is None:
            return None
        self.put(digest, found[1])
        return found[1]

    def put(self, digest: bytes, value: V) -> None:
        """Remember a value; forget those that are idle, or too many."""
        values, now = self._values, self._monotonic()
        values[digest] = now, value
        values.move_to_end(digest)
        while len(values) > _REMEMBERED or next(iter(values.values()))[0] < now - IDLE_S:
            values.popitem(last=False)

    def forget(self, digest: bytes) -> None:
        """Forget a value, if it is known."""
        self._values.pop(digest, None)
