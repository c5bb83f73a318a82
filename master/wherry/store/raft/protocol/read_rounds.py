"""The leader's ReadIndex requests, and the rounds of heartbeats that confirm them (thesis, 6.4).

A read may be answered at the commit index that the leader had when it began, once a majority has
shown that the leader still led afterwards. Each message of the leader carries the number of the
newest round, and each acknowledgement returns it. So one round confirms all reads that came before
it.
"""

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from wherry.store.raft.state_machine import NoResult

ReadReply = Callable[[int | NoResult], None]


@dataclass(frozen=True, slots=True)
class _Round:
    number: int
    index: int
    replies: list[ReadReply]


class ReadRounds:
    """The reads that wait at a leader.

    Attributes:
        number: Of the newest round.
    """

    def __init__(self) -> None:
        self.number = 0
        self._queued: list[ReadReply] = []
        self._rounds: deque[_Round] = deque()

    def add(self, reply: ReadReply) -> None:
        self._queued.append(reply)

    def begin(self, commit: int) -> bool:
        """Begin a round for the queued reads; return False if there are none."""
        if not self._queued:
            return False
        self._rounds.append(_Round(self.next_number(), commit, self._queued))
        self._queued = []
        return True

    def next_number(self) -> int:
        """Raise the number. The leader also does so to tell new answers from old ones."""
        self.number += 1
        return self.number

    def finish(self, confirmed: Iterable[int], applied: int) -> None:
        """Answer the reads that a majority has confirmed, and whose index is applied.

        `confirmed` has the newest round that each other voter has returned.
        """
        rounds = self._rounds
        if not rounds:
            return
        # `self.number` is the leader's own confirmation. With rounds 9, 7, 5, 2 of four voters,
        # the item at index 4 // 2 is 5: the highest round that three of them have confirmed.
        descending = sorted([*confirmed, self.number], reverse=True)
        confirmed_by_majority = descending[len(descending) // 2]
        while rounds and rounds[0].number <= confirmed_by_majority and rounds[0].index <= applied:
            finished = rounds.popleft()
            for reply in finished.replies:
                reply(finished.index)

    def refuse_all(self) -> None:
        """Refuse the waiting reads, so that their clients send them to the new leader."""
        for reply in [reply for each in self._rounds for reply in each.replies] + self._queued:
            reply(NoResult.NOT_LEADER)
        self._rounds.clear()
        self._queued.clear()
