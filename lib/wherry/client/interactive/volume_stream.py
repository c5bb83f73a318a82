"""The connection over which a volume's files travel: between a command and an agent, or two agents.

It is an upgraded HTTP connection. Each message is its length in four bytes, and MessagePack. An
agent sends `Progress` every second, so that silence means a dead peer, and ends with `Done` or
`Failed`. Files are read and written in a thread, one batch ahead of the network.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager
from typing import Any, Final, Self, TypeVar

import msgspec

from wherry.api.errors import UnavailableError, WherryError
from wherry.http.client import ClientConnection
from wherry.system.file_tree import TreeEntry, TreeReader, TreeTotals

T = TypeVar("T")
UPGRADE: Final = {"Connection": "Upgrade", "Upgrade": "tcp"}
SILENCE_S: Final = 60.0
_MAX_MESSAGE_BYTES: Final = 8 << 20


class CopyError(WherryError):
    """Files could not be read or written; the message names the first."""


class Batch(msgspec.Struct, tag=True):
    """A volume transfer message with the next entries of a file tree."""

    entries: list[TreeEntry]


class Progress(msgspec.Struct, tag=True):
    """A volume transfer message with the agent's current step and its counts so far."""

    step: str
    tally: TreeTotals


class HeldVolume(msgspec.Struct):
    """Where a node has a volume as it was at one moment.

    The subdirectories `in_place` are empty below `path`, and are read from the volume itself.
    """

    path: str
    in_place: list[str] = []


class Done(msgspec.Struct, tag=True):
    """The volume transfer message that ends a file tree, or a step or the whole of an agent's job.

    Attributes:
        has_more: The tree of another volume follows.
        held: The answer to the action `hold`, in the order of the request's PVCs.
        is_one_moment: The files that were sent or held are of one moment. An agent of release 0.6
            never sets it.
        why_live: Why they are not.
        paused_s: For how long the pods were paused.
    """

    tally: TreeTotals = msgspec.field(default_factory=TreeTotals)
    node: str = ""
    directories: list[str] = []
    free_bytes: int = 0
    has_more: bool = False
    held: list[HeldVolume] = []
    is_one_moment: bool = False
    why_live: str = ""
    paused_s: float = 0.0


class Failed(msgspec.Struct, tag=True):
    """A volume transfer message that says why the agent has aborted the job."""

    message: str


Message = Batch | Progress | Done | Failed
_decode: Final[Callable[[bytearray], Message]] = msgspec.msgpack.Decoder(Message).decode


class Channel:
    """Sends and receives the length-prefixed MessagePack messages of a volume transfer.

    The methods raise `UnavailableError` when the connection breaks.
    """

    def __init__(
        self, read: Callable[[], Awaitable[bytes]], write: Callable[[bytes], Awaitable[None]]
    ) -> None:
        self._read = read
        self._write = write
        self._received = bytearray()
        self._sending = asyncio.Lock()
        self.on_progress: Callable[[Progress], None] = lambda _: None

    @classmethod
    def over(cls, connection: ClientConnection) -> Self:
        """Create a Channel on a client's upgraded HTTP connection."""

        async def write(data: bytes) -> None:
            connection.writer.write(data)
            await connection.writer.drain()

        return cls(lambda: connection.reader.read(_MAX_MESSAGE_BYTES), write)

    async def send(self, message: Message) -> None:
        """Send one message as MessagePack, after its length in four bytes."""
        data = msgspec.msgpack.encode(message)
        async with self._sending, _silence_timeout():
            await self._write(len(data).to_bytes(4) + data)

    async def receive(self) -> Batch | Done:
        """Return the next Batch or Done; pass Progress to `on_progress`.

        Raise `CopyError` if the peer sends Failed.
        """
        while True:
            await self._fill_buffer(4)
            end = 4 + int.from_bytes(self._received[:4])
            if end > _MAX_MESSAGE_BYTES:
                raise CopyError("the peer has sent a message that is too long")
            await self._fill_buffer(end)
            try:
                message = _decode(self._received[4:end])
            except msgspec.MsgspecError as error:
                raise CopyError(f"the peer's message cannot be read: {error}") from error
            del self._received[:end]
            if isinstance(message, Failed):
                raise CopyError(message.message)
            if not isinstance(message, Progress):
                return message
            self.on_progress(message)

    async def done(self) -> Done:
        """Wait for the agent's Done message and return it, discarding any batches."""
        while not isinstance(message := await self.receive(), Done):
            pass
        return message

    async def _fill_buffer(self, size_bytes: int) -> None:
        while len(self._received) < size_bytes:
            async with _silence_timeout():
                if not (data := await self._read()):
                    raise ConnectionResetError
            self._received += data

    async def send_tree(self, reader: TreeReader, thread: Executor) -> None:
        """Send all entries of a tree; the caller sends `Done`."""
        batches = reader.batches()
        try:
            reading = thread.submit(next, batches, None)
            while (entries := await asyncio.wrap_future(reading)) is not None:
                reading = thread.submit(next, batches, None)
                await self.send(Batch(entries))
        finally:
            thread.submit(batches.close)

    async def receive_tree(
        self, write: Callable[[list[TreeEntry]], None], thread: Executor
    ) -> Done:
        """Pass each received batch of files to `write` in `thread`; return the final Done."""
        writing = thread.submit(write, [])
        while True:
            message = await self.receive()
            await asyncio.wrap_future(writing)
            if isinstance(message, Done):
                return message
            writing = thread.submit(write, message.entries)


@asynccontextmanager
async def _silence_timeout() -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(SILENCE_S):
            yield
    except TimeoutError as error:
        raise UnavailableError(f"the other side sent nothing for {SILENCE_S:g} s") from error
    except (OSError, RuntimeError) as error:  # uvloop's, for a transport that is closed
        raise UnavailableError("the connection was lost") from error


@contextmanager
def file_thread() -> Iterator[Executor]:
    """Yield a thread for one transfer; its `OSError`s become `CopyError`.

    Calls run in order, so a cleanup that is submitted last waits for the call under way.
    """
    thread = ThreadPoolExecutor(1, "volume files")
    try:
        yield thread
    except OSError as error:
        where = f"{error.filename}: " if error.filename else ""
        raise CopyError(f"{where}{error.strerror}") from error
    finally:
        thread.shutdown(wait=False)


async def run_with_side_task(main: Coroutine[Any, Any, T], side: Coroutine[Any, Any, None]) -> T:
    """Return the result of `main` while `side` runs; the first error of either ends both."""
    try:
        async with asyncio.TaskGroup() as tasks:
            other = tasks.create_task(side)
            result = await main
            other.cancel()
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from errors.exceptions[0].__cause__
    return result
