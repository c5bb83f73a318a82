"""The commands that wait at a leader: first for their place in the log, then for their result."""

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
        self._appended: dict[int, Reply[R]] = {}  # by index

    @property
    def has_queued(self) -> bool:
        return bool(self._queued)

    def add(self, command: bytes, reply: Reply[R]) -> None:
        if self._queued_bytes > _MAX_QUEUE_BYTES:
            reply(NoResult.BUSY)
            return
        self._queued.append((command, reply))
        self._queued_bytes += len(command)

    def take_batch(self, first_index: int) -> list[bytes]:
        """Return the next commands, which the caller appends to the log from `first_index` on."""
        batch: list[bytes] = []
        size = 0
        while self._queued and len(batch) < MAX_BATCH and size < _MAX_BATCH_BYTES:
            command, reply = self._queued.popleft()
            self._appended[first_index + len(batch)] = reply
            batch.append(command)
            size += len(command)
        self._queued_bytes -= size
        return batch

    def finish(self, index: int, result: R) -> None:
        """Answer the proposal at `index`, unless the entry is an earlier leader's."""
        if reply := self._appended.pop(index, None):
            reply(result)

    def give_up(self) -> None:
        """Answer all proposals at the end of leadership; the next leader may commit an entry."""
        for index in list(self._appended):
            self._appended.pop(index)(NoResult.UNKNOWN)
        while self._queued:
            self._queued.popleft()[1](NoResult.NOT_LEADER)
