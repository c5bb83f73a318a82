"""How tests wait for a condition: `until` blocks, and `eventually` is the same for coroutines.

Both return the condition's first true value, and fail at a deadline. On a real clock the pause
between two looks grows, because a long wait must not take the CPU from what it waits for.
"""

import asyncio
import inspect
import time
from collections.abc import Callable
from typing import Any, Final, TypeVar

from support.search import sized

DEADLINE_S: Final = 180.0
"""Long, since machines that run tests are busy. A test that passes does not wait for it."""
VIRTUAL_DEADLINE_S: Final = 60.0
VIRTUAL_STEP_S: Final = 0.01
_MAX_PAUSE_S: Final = sized(1.0, release=0.2)
"""Release tests wait for states that pass quickly, to kill a process in them."""

T = TypeVar("T")


def poll_interval_s(waited_s: float) -> float:
    """Return the pause before the next look of a blocking wait, which often starts a process."""
    return min(0.05 + waited_s / 5, _MAX_PAUSE_S)


def until(
    condition: Callable[[], T | None], what: object = "", *, timeout_s: float = DEADLINE_S
) -> T:
    """Wait for a condition. `what` is printed at the deadline, so it may change meanwhile."""
    began_s = time.perf_counter()
    while not (result := condition()):
        waited_s = time.perf_counter() - began_s
        assert waited_s < timeout_s, f"{what or condition}: not within {timeout_s:g} s"
        time.sleep(poll_interval_s(waited_s))
    return result


async def eventually(
    condition: Callable[[], Any],
    what: object = "",
    *,
    within_s: float | None = None,
    step_s: float | None = None,
) -> Any:
    """Wait for a condition, which may be a coroutine function, in the loop's real or virtual
    time.
    """
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    if getattr(loop, "is_virtual", False):
        within_s = VIRTUAL_DEADLINE_S if within_s is None else within_s
        step_s = step_s or VIRTUAL_STEP_S
    elif within_s is None:
        within_s = DEADLINE_S
    while True:
        result = condition()
        if inspect.isawaitable(result):
            result = await result
        if result:
            return result
        assert loop.time() < began_s + within_s, f"{what or condition}: not within {within_s:g} s"
        await asyncio.sleep(step_s or min(0.01 + (loop.time() - began_s) / 25, 0.1))
