"""Runs long computations so that other requests are answered meanwhile.

Work that has natural steps (items of a list, CEL rules) awaits `asyncio.sleep(0)` between them.
Work on one large value runs in a thread, from which the interpreter switches to the event loop
every few milliseconds. There is one such thread: each further one would take as much from the loop
again.

What runs in the thread may only touch values of its own request, and no CEL: that library does not
promise to be thread-safe.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final, TypeVar

from wherry.api import Object
from wherry.kinds.custom.schema_rules import remembering
from wherry.kinds.strategy import Strategy

T = TypeVar("T")
_THREAD: Final = ThreadPoolExecutor(1, "long-work")
_MANY_VALUES: Final = 2000
_STEP_BYTES: Final = 64 * 1024
_STEP_ITEMS: Final = 50


def is_large(text: bytes) -> bool:
    """Tell whether JSON or YAML text has so many values that it should be processed in a thread."""
    return len(text) > 2 * _MANY_VALUES and text.count(b",") + text.count(b"\n") > _MANY_VALUES


async def computed(work: Callable[[], T], *, long: bool = True) -> T:
    """Return `work()`, run in the worker thread if `long`, else directly on the event loop."""
    return await asyncio.get_running_loop().run_in_executor(_THREAD, work) if long else work()


async def validated(
    validate: Callable[[], T], strategy: Strategy, new: Object, old: Object | None = None
) -> T:
    """Run a kind's slow checks (`work_ahead`) in steps that yield, then return `validate()`."""
    with remembering():
        for _ in strategy.work_ahead(new, old):
            await asyncio.sleep(0)
        return validate()


def portions(
    items: Sequence[bytes], most_items: int = _STEP_ITEMS, most_bytes: int = _STEP_BYTES
) -> Iterator[list[bytes]]:
    """Split encoded objects into batches bounded by count and size; a larger object goes alone."""
    portion: list[bytes] = []
    size = 0
    for raw in items:
        if portion and (size + len(raw) > most_bytes or len(portion) == most_items):
            yield portion
            portion, size = [], 0
        portion.append(raw)
        size += len(raw)
    if portion:
        yield portion
