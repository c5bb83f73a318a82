"""A member as a process of its own: it waits for its CPU and its disk, while the others go on.

    streams = ProcessStreams(rng)             in a running `ProcessLoop`
    process.run(lambda: world.start("a"))     its tasks, timers and connections are the process's
    process.cpu_wait_s = 0.3                  as beside a busy neighbour, or under a cgroup's quota

All members share one event loop, so a context variable says whose callback is due. Work itself
takes no time: a process that gets the CPU does all that has piled up.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextvars import Context, ContextVar
from functools import partial
from typing import Any, cast

from support.store.streams import HostNetwork, SimStreams
from support.virtual_loop import VirtualLoop
from wherry.store.rpc.framed_connections import Accept, Connection, ConnectionHandler, Listener

_CURRENT: ContextVar["Process | None"] = ContextVar("process", default=None)


class Process:
    """See the module.

    Attributes:
        cpu_wait_s: How long the process waits for the CPU whenever it has something to do.
    """

    def __init__(self) -> None:
        self.cpu_wait_s = 0.0
        self._loop: Any = asyncio.get_running_loop()
        self._context = Context()
        self._context.run(_CURRENT.set, self)
        self._blocked_until = 0.0
        self._resumed_at = -1.0
        self._waiting: list[asyncio.Handle] = []
        self._outbox: deque[Callable[[], None]] = deque()

    def run(self, function: Callable[[], object]) -> None:
        """Call a function at once; all that it starts belongs to this process."""
        self._context.run(function)

    def block(self, until: float) -> None:
        """Stand still, as in an fsync in the event loop; what is sent behind it leaves then."""
        self._blocked_until = until

    def defers(self, handle: asyncio.Handle) -> bool:
        """Keep a callback that is due for later, unless the process can run it now."""
        if not self._waiting:
            now = self._loop.time()
            if now < self._blocked_until:
                resume_at = self._blocked_until
            elif self.cpu_wait_s and now != self._resumed_at:
                resume_at = now + self.cpu_wait_s
            else:
                return False
            self._loop.call_at(resume_at, self._resume, context=Context())
        self._waiting.append(handle)
        return True

    def _resume(self) -> None:
        self._resumed_at = self._blocked_until = self._loop.time()
        self._loop._ready.extendleft(reversed(self._waiting))
        self._waiting = []

    def emit(self, effect: Callable[[], None]) -> None:
        """Have an effect on the world outside, once the process has got that far."""
        if self._outbox or self._loop.time() < self._blocked_until:
            self._outbox.append(effect)
            self._loop.call_at(self._blocked_until, self._emit_next, context=Context())
        else:
            Context().run(effect)

    def _emit_next(self) -> None:
        self._outbox.popleft()()

    def call_soon(self, callback: Callable[[], None]) -> None:
        """Give the process something to do."""
        self._loop.call_soon(callback, context=self._context)


class _ReadyQueue(deque[asyncio.Handle]):
    """The loop's callbacks that are due; one that its process defers comes out as cancelled."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__()
        self._nothing = asyncio.Handle(lambda: None, (), loop)
        self._nothing.cancel()

    def popleft(self) -> asyncio.Handle:
        handle = super().popleft()
        process = cast("Any", handle)._context.get(_CURRENT)
        if process is not None and process.defers(handle):
            return self._nothing
        return handle


class ProcessLoop(VirtualLoop):
    """A `VirtualLoop` that runs a process's callbacks only when that process can."""

    def __init__(self) -> None:
        super().__init__()
        self._ready = _ReadyQueue(self)


class ProcessStreams(SimStreams):
    """`SimStreams` whose connections wait for the process that has asked for its network."""

    def host(self, name: str) -> HostNetwork:
        process = _CURRENT.get()
        return super().host(name) if process is None else _ProcessNetwork(self, name, process)


class _ProcessNetwork(HostNetwork):
    def __init__(self, streams: SimStreams, host: str, process: Process) -> None:
        super().__init__(streams, host)
        self._process = process

    async def dial(self, endpoint: str, handler: ConnectionHandler) -> Connection:
        socket = _Socket(self._process)
        socket.handler = handler
        socket.connection = await super().dial(endpoint, socket)
        return cast("Connection", socket)

    async def listen(self, endpoint: str, accept: Accept) -> Listener:
        def accept_in_process(connection: Connection) -> ConnectionHandler:
            socket = _Socket(self._process)
            socket.connection = connection
            socket.handler = accept(cast("Connection", socket))
            return socket

        return await super().listen(endpoint, accept_in_process)


class _Socket:
    """Stands between a connection and its handler, and is each of them to the other."""

    connection: Connection
    handler: ConnectionHandler

    def __init__(self, process: Process) -> None:
        self._process = process

    def __getattr__(self, name: str) -> Any:
        return getattr(self.connection, name)

    def send(self, frame: bytes) -> None:
        self._process.emit(partial(self.connection.send, frame))

    def close(self) -> None:
        self._process.emit(self.connection.close)

    abort = close

    def frames(self, frames: Sequence[bytes]) -> None:
        self._process.call_soon(partial(self._handle, frames))

    def _handle(self, frames: Sequence[bytes]) -> None:
        try:
            self.handler.frames(frames)
        except ValueError:
            self.close()

    def on_closed(self) -> None:
        self._process.call_soon(self.handler.on_closed)
