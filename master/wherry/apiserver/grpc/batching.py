"""Decides when a gRPC watch waits to batch more events into its next message. Pure.

A message costs both sides as much as ten events in it. A watch with few events sends each at once.
After a burst of events it waits `GATHER_S` for more. It also waits during a long run of messages
that are less than `GATHER_S` apart, which is what one client causes that writes as fast as it can.
"""

from typing import Final

GATHER_S: Final = 0.02
_BURST: Final = 4
_ROW: Final = 20
"""So many watch messages in a row are sent without gathering, so that the steps of one pod or
rollout are not delayed."""


class WatchBatchPolicy:
    """Tracks the message rate of one gRPC watch, to decide when to batch its events."""

    def __init__(self) -> None:
        self._due = float("-inf")  # when those so far would have been sent, one every `GATHER_S`

    def should_wait_after_send(self, events: int, now: float) -> bool:
        """Record a sent message of `events` events; tell whether to wait `GATHER_S` for more."""
        self._due = max(self._due, now) + GATHER_S
        return events >= _BURST or self._due - now > _ROW * GATHER_S
