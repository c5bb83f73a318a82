"""Decides when a member is cut off: it has not been ready for so long that watchers must leave.

An election takes a second or two, and moving a watch to another member costs more than waiting
for that. A member without a quorum, or far behind its leader, would let its watchers wait for ever.
A `StoreClient` takes the end of its watch as a report, and chooses again (`rpc/selector.py`).
"""

import asyncio
from collections.abc import Callable
from typing import Final

from wherry.store.replica import Replica

CUT_OFF_S: Final = 3.0
_LOOK_S: Final = 0.5


class CutOffDetector:
    """Measures for how long a replica has not been ready."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._overdue = False

    @property
    def is_cut_off(self) -> bool:
        """Whether the replica is not ready, and has not been for `CUT_OFF_S`."""
        return self._overdue and not self._replica.ready

    async def run(self, on_cut_off: Callable[[], None]) -> None:
        """Call `on_cut_off` repeatedly while the replica is cut off, until cancelled."""
        loop = asyncio.get_running_loop()
        ready_at = loop.time()
        while True:
            await asyncio.sleep(_LOOK_S)
            if self._replica.ready:
                ready_at = loop.time()
            self._overdue = loop.time() - ready_at > CUT_OFF_S
            if self._overdue:
                on_cut_off()
