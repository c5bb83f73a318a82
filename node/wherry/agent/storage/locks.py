"""A lock for each volume, because the workers of several pods may want one at the same time."""

import asyncio
from weakref import WeakValueDictionary


class Locks:
    """Locks by name; each exists while a task holds it or waits for it."""

    def __init__(self) -> None:
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    def of(self, name: str) -> asyncio.Lock:
        """Return the lock of that name."""
        return self._locks.setdefault(name, asyncio.Lock())
