"""What `wherry.system.memory` asks of the C library, seen from outside by page faults."""

import asyncio
import gc
import subprocess
import sys
import weakref

import pytest

from support import virtual_loop
from wherry.system.memory import HeapTrimmer, collect_regularly

PROGRAM = """
import resource
from wherry.system.memory import set_trim_threshold
if {kept}:
    set_trim_threshold({kept})
def fill():
    blocks = [bytes(4 << 20) + b"x" for _ in range(4)]
for _ in range(3):
    fill()
before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
for _ in range(10):
    fill()
print(resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before)
"""


def faults(kept: int) -> int:
    program = PROGRAM.format(kept=kept)
    return int(subprocess.check_output([sys.executable, "-c", program], timeout=300))


@pytest.mark.skipif(not sys.platform.startswith("linux"), reason="glibc's malloc")
def test_retained_heap_memory_avoids_repeated_page_faults() -> None:
    assert faults(kept=64 << 20) < faults(kept=0) / 10


class Circle:
    def __init__(self) -> None:
        self.itself = self


def test_reference_cycles_are_collected_once_the_release_threshold_is_hit() -> None:
    turnover = HeapTrimmer(100)
    gc.disable()
    try:
        circle = weakref.ref(Circle())
        turnover.count_freed(99)
        turnover.trim_if_due()
        assert circle() is not None
        turnover.count_freed(1)
        turnover.trim_if_due()
        assert circle() is None
    finally:
        gc.enable()


def test_one_delayed_collection_follows_a_large_release() -> None:
    turnover = HeapTrimmer(100)
    gc.disable()
    try:
        turnover.count_freed(100)
        turnover.trim_if_due()
        rest = weakref.ref(Circle())
        sweeps = 0
        while rest() is not None:
            turnover.trim_if_due()
            sweeps += 1
        assert sweeps > 10, "a handshake lasts so many seconds"
        after = weakref.ref(Circle())
        for _ in range(100):
            turnover.trim_if_due()
        assert after() is not None
    finally:
        gc.enable()


def test_cycles_are_collected_again_and_again_in_a_process_that_allocates_nothing() -> None:
    async def main() -> None:
        collect_regularly()
        for _ in range(2):
            circle = weakref.ref(Circle())
            while circle() is not None:
                await asyncio.sleep(60)

    gc.disable()
    try:
        virtual_loop.run(main())
    finally:
        gc.enable()
