"""The commands that wait at a leader: first for their place in the log, then for their result."""

import math
from collections import deque
from collections.abc import Callable
from typing import Final, Generic, TypeVar

from wherry.store.raft.state_machine import NoResult

R = TypeVar("R")
Reply = Callable[[R | NoResult], None]

MAX_BATCH: Final = 1024
"""Commands that are appended, and entries that are applied, in one round."""
_MAX_BATCH_BYTES: Final = 2 << 20
_MAX_QUEUE_BYTES: Final = 64 << 20


class Proposals(Generic[R]):
    """Gives each command's `reply` exactly one answer: its result, or why there is none."""

    def __init__(self) -> None:
        self._queued: deque[tuple[bytes, Reply[R]]] = deque()
        self._queued_bytes = 0
        self._appended: dict[int, tuple[int, Reply[R]]] = {}  # by index: the term, and the reply

    @property
    def has_queued(self) -> bool:
        return bool(self._queued)

    def add(self, command: bytes, reply: Reply[R]) -> None:
        if self._queued_bytes > _MAX_QUEUE_BYTES:
            reply(NoResult.BUSY)
            return
        self._queued.append((command, reply))
        self._queued_bytes += len(command)

    def take_batch(self, first_index: int, term: int) -> list[bytes]:
        """Return the next commands, which the caller appends to the log from `first_index` on."""
        batch: list[bytes] = []
        size = 0
        while self._queued and len(batch) < MAX_BATCH and size < _MAX_BATCH_BYTES:
            command, reply = self._queued.popleft()
            self._appended[first_index + len(batch)] = (term, reply)
            batch.append(command)
            size += len(command)
        self._queued_bytes -= size
        return batch

    def finish(self, index: int, term: int, result: R | NoResult) -> None:
        """Answer the proposal at `index` with the result of the entry that was applied there.

        If another leader has replaced the proposal's entry, the answer is `NoResult.UNKNOWN`.
        """
        if index in self._appended:
            appended_in, reply = self._appended.pop(index)
            reply(result if appended_in == term else NoResult.UNKNOWN)

    def give_up_appended(self, up_to: float = math.inf) -> None:
        """Answer that this member will not learn the results of the entries up to an index."""
        for index in [each for each in self._appended if each <= up_to]:
            self._appended.pop(index)[1](NoResult.UNKNOWN)

    def refuse_queued(self) -> None:
        """Refuse what is not in the log yet, so that clients send it to the new leader."""
        queued = self._queued
        self._queued = deque()
        self._queued_bytes = 0
        for _, reply in queued:
            reply(NoResult.NOT_LEADER)
