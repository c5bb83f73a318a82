"""Decides when a watch waits for more events before its next message. Pure.

A message costs both sides as much as ten events in it. A watch with few events sends each at once.
After a burst of events it waits `GATHER_S` for more. It also waits while messages keep following each
other faster than that: one client that writes as fast as it can makes no burst, only such a row.
"""

from typing import Final

GATHER_S: Final = 0.02
_BURST: Final = 4
_ROW: Final = 20
"""So many watch messages in a row are sent without gathering, so that the steps of one pod or
rollout are not delayed."""


class Gatherer:
    """Counts the messages of one watch."""

    def __init__(self) -> None:
        self._due = float("-inf")  # when those so far would have been sent, one every `GATHER_S`

    def waits_after(self, events: int, now: float) -> bool:
        """Note a message with so many events; tell whether the watch now waits."""
        self._due = max(self._due, now) + GATHER_S
        return events >= _BURST or self._due - now > _ROW * GATHER_S
