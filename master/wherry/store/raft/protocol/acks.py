"""The acknowledgements that a follower owes its leader.

They wait for the end of a round, so that one message answers all that arrived in it. None names an
entry that is not yet on the disk: the rest is acknowledged when the fsync has ended.
"""

from dataclasses import dataclass

import msgspec

from wherry.store.raft.message import Ack


@dataclass(frozen=True, slots=True)
class UnsyncedAck:
    """An acknowledgement that a follower owes for entries that are not on its disk yet.

    Its log matches the leader's up to the entry before `next_index`, but was durable only up to
    `durable_index`.
    """

    leader: str
    term: int
    next_index: int
    durable_index: int


class AckQueue:
    """Holds at most one acknowledgement and one rejection for each leader."""

    def __init__(self) -> None:
        self._queued: dict[tuple[str, bool], Ack] = {}
        self._unsynced: UnsyncedAck | None = None

    @property
    def is_empty(self) -> bool:
        return not self._queued and self._unsynced is None

    def add(self, leader: str, ack: Ack) -> None:
        """Queue `ack`. Of several, the highest success and the lowest rejection are kept."""
        queued = self._queued.get((leader, ack.reset))
        if queued is not None and queued.term == ack.term:
            if ack.reset:
                lowest = min(ack.next_index, queued.next_index)
                ack = msgspec.structs.replace(ack, next_index=lowest)
            elif queued.success:
                highest = max(ack.next_index, queued.next_index)
                ack = msgspec.structs.replace(ack, next_index=highest, success=True)
        self._queued[leader, ack.reset] = ack

    def take_held_back(self, term: int, durable_index: int) -> UnsyncedAck | None:
        """Return the ack that waited for the disk in `term`, once more of the log is durable.

        The caller queues it again, and any part that is still not durable is held back again.
        """
        unsynced = self._unsynced
        if unsynced is None or unsynced.durable_index == durable_index:
            return None
        self._unsynced = None
        return unsynced if unsynced.term == term else None

    def take(self, term: int, durable_index: int) -> list[tuple[str, Ack]]:
        """Return what to send to whom, rejections first; those of earlier terms are dropped."""
        if not self._queued:
            return []
        queued = self._queued
        self._queued = {}
        return [
            (leader, self._limit_to_durable(leader, ack, durable_index))
            for (leader, _), ack in sorted(queued.items(), key=lambda item: not item[1].reset)
            if ack.term == term
        ]

    def _limit_to_durable(self, leader: str, ack: Ack, durable_index: int) -> Ack:
        if not ack.success or ack.next_index <= durable_index + 1:
            return ack
        self._unsynced = UnsyncedAck(leader, ack.term, ack.next_index, durable_index)
        return msgspec.structs.replace(ack, next_index=durable_index + 1)
