"""A timeout that counts from a transfer's last progress, in virtual time."""

import asyncio
import math

import pytest

from support.virtual_loop import run
from wherry.system.silence_timeout import SilenceTimeout


@pytest.mark.parametrize(
    ("bytes_per_s", "moves_for_s", "most_s", "ends_at_s"),
    [(0, 0, math.inf, 10), (100, 999, math.inf, 10), (5000, 60, math.inf, 70), (5000, 60, 30, 30)],
    ids=["silent", "only pings", "stalls after a minute", "bounded"],
)
def test_timeout_counts_from_the_last_progress(bytes_per_s, moves_for_s, most_s, ends_at_s):
    async def main():
        now = asyncio.get_running_loop().time
        with pytest.raises(TimeoutError):
            async with SilenceTimeout(10, lambda: bytes_per_s * min(now(), moves_for_s), most_s):
                await asyncio.Event().wait()
        return now()

    assert run(main()) == pytest.approx(ends_at_s)
