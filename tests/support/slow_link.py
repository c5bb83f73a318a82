"""A link with a rate and a queue, in virtual time."""

import asyncio
from collections import deque
from collections.abc import Callable, Hashable

PACKET_BYTES = 8192


class SlowLink:
    """One direction of a host's link. Its connections take turns, a packet each, as TCP's do.

    Attributes:
        bytes_per_s: Its rate.
        delay_s: How long each packet travels, and waits in a queue that others keep full.
        carried_bytes: All that has passed.
    """

    def __init__(self, bits_per_s: float, delay_s: float = 0.0) -> None:
        self.bytes_per_s = bits_per_s / 8
        self.delay_s = delay_s
        self.carried_bytes = 0
        self._queues: dict[Hashable, deque[tuple[int, Callable[[], None]]]] = {}
        self._is_busy = False

    def carry(
        self,
        connection: Hashable,
        size: int,
        arrived: Callable[[], None],
        part_arrived: Callable[[], None] = lambda: None,
    ) -> None:
        """Queue a message behind the earlier ones of its connection."""
        queue = self._queues.setdefault(connection, deque())
        queue.extend([(PACKET_BYTES, part_arrived)] * (size // PACKET_BYTES))
        queue.append((size % PACKET_BYTES + 1, arrived))
        if not self._is_busy:
            self._send_next()

    def discard(self, connection: Hashable) -> None:
        """Forget what a connection that has ended still had to send."""
        self._queues.pop(connection, None)

    def _send_next(self) -> None:
        self._is_busy = bool(self._queues)
        if not self._is_busy:
            return
        connection = next(iter(self._queues))
        queue = self._queues.pop(connection)
        size, arrived = queue.popleft()
        if queue:
            self._queues[connection] = queue
        self.carried_bytes += size
        loop = asyncio.get_running_loop()
        loop.call_later(size / self.bytes_per_s + self.delay_s, arrived)
        loop.call_later(size / self.bytes_per_s, self._send_next)


class SlowTowards(SlowLink):
    """An uplink that is slow only on the way to one host."""

    def __init__(self, host, bits_per_s, delay_s=0.0):
        super().__init__(bits_per_s, delay_s)
        self._host = host

    def carry(self, connection, size, arrived, part_arrived=lambda: None):
        if connection.peer_host == self._host:
            super().carry(connection, size, arrived, part_arrived)
        else:
            arrived()
