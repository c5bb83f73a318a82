"""Runs long computations so that other requests are answered meanwhile.

Work that has natural steps (items of a list, CEL rules) awaits `asyncio.sleep(0)` between them.
Work on one large value runs in a thread, from which the interpreter switches to the event loop
every few milliseconds. Each further thread takes as much from the loop again, so there are two, and
a namespace uses one at a time. A namespace with many large requests thus leaves a thread to the
others, and several such namespaces take turns.

What runs in a thread may only touch values of its own request, and no CEL: that library does not
promise to be thread-safe.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from typing import Final, TypeVar
from weakref import WeakValueDictionary

from wherry.api import Object
from wherry.kinds.custom.crd_schema_validation import caching_schema_errors
from wherry.kinds.strategy import Strategy

T = TypeVar("T")
QUEUE: Final = ContextVar("queue", default="")
"""In which queue the current request waits for a thread: that of its namespace, or of its user."""
_THREADS: Final = ThreadPoolExecutor(2, "long-work")
_TURNS: Final[WeakValueDictionary[str, asyncio.Lock]] = WeakValueDictionary()
_MANY_VALUES: Final = 2000
_STEP_BYTES: Final = 64 * 1024
_STEP_ITEMS: Final = 50


def is_large(text: bytes) -> bool:
    """Tell whether JSON or YAML text has so many values that it should be processed in a thread."""
    return len(text) > 2 * _MANY_VALUES and text.count(b",") + text.count(b"\n") > _MANY_VALUES


async def offload_if_long(work: Callable[[], T], *, long: bool = True) -> T:
    """Return `work()`, run in a worker thread if `long`, else directly on the event loop."""
    if not long:
        return work()
    turn = _TURNS.setdefault(QUEUE.get(), asyncio.Lock())
    await turn.acquire()

    def on_done(future: asyncio.Future[T]) -> None:
        turn.release()
        if not future.cancelled():
            future.exception()  # nobody else takes it if the client has gone

    # The turn lasts as long as the thread works, also for a client that has gone.
    running = asyncio.get_running_loop().run_in_executor(_THREADS, work)
    running.add_done_callback(on_done)
    return await asyncio.shield(running)


async def validate_in_steps(
    validate: Callable[[], T], strategy: Strategy, new: Object, old: Object | None = None
) -> T:
    """Run a kind's slow checks step by step, and then return `validate()`.

    The checks are the strategy's `prevalidation_steps`. Other requests run between the steps.
    """
    steps = strategy.prevalidation_steps(new, old)
    if not steps:  # only CRDs and custom resources have some
        return validate()
    with caching_schema_errors():
        for _ in steps:
            await asyncio.sleep(0)
        return validate()


def split_into_batches(
    items: Sequence[bytes], most_items: int = _STEP_ITEMS, most_bytes: int = _STEP_BYTES
) -> Iterator[list[bytes]]:
    """Split encoded objects into batches bounded by count and size; a larger object goes alone."""
    portion: list[bytes] = []
    size = 0
    for raw in items:
        if portion and (size + len(raw) > most_bytes or len(portion) == most_items):
            yield portion
            portion = []
            size = 0
        portion.append(raw)
        size += len(raw)
    if portion:
        yield portion
