"""Runs the file system calls on volumes, in at most one thread for each volume.

A call on a dead NFS share blocks until the server returns, and nothing interrupts it. Such calls
therefore stay out of the event loop and out of asyncio's thread pool, which all pods share. Each
gets a daemon thread, which does not keep the process from exiting; the next call on that volume
waits for it.

A caller waits as long as the thread makes progress: a walk over a million files reports each one.
After `BLOCKED_S` without progress it gets an error, and so does every later caller, at once:

     0 s  pod a: stat /mnt/nas/media      the thread blocks
     4 s  pod b: the same volume          waits for the thread
    10 s  a and b get FailedMount
    11 s  a tries again                   FailedMount at once, and no second thread
    90 s  the server returns              the thread ends; the next attempts succeed
"""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final, ParamSpec, TypeVar
from weakref import WeakValueDictionary

from wherry.agent.storage.projection import MountError

BLOCKED_S: Final = 10.0
P = ParamSpec("P")
R = TypeVar("R")


class _SingleCallThread(threading.Thread, Executor):
    """An executor that runs a single call in a thread of its own."""

    steps = 0
    _work: Callable[[], object]

    def submit(self, fn: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Future[R]:
        self._work = partial(fn, *args, **kwargs)
        self._future = Future[Any]()
        self._future.set_running_or_notify_cancel()
        try:
            self.start()
        except RuntimeError as error:  # the node is out of pids
            raise MountError(str(error)) from error
        return self._future

    def run(self) -> None:
        try:
            self._future.set_result(self._work())
        except BaseException as error:  # noqa: BLE001 - the caller raises it
            self._future.set_exception(error)


def report_progress() -> None:
    """Signal from a volume's thread that it is making progress, so that callers keep waiting."""
    if isinstance(thread := threading.current_thread(), _SingleCallThread):
        thread.steps += 1


@dataclass(slots=True)
class _RunningCall:
    thread: _SingleCallThread
    result: asyncio.Future[Any]
    progressed_at: float
    steps: int = 0


class VolumeThreads:
    """Runs blocking file system calls, one thread per volume at a time, and detects hangs."""

    def __init__(self, blocked_s: float = BLOCKED_S) -> None:
        self._blocked_s = blocked_s
        self._calls: dict[Path, _RunningCall] = {}

    async def call(
        self, volume: Path, function: Callable[P, R], *args: P.args, **kwargs: P.kwargs
    ) -> R:
        """Run `function` in a thread, after the earlier calls on `volume`; return its result.

        Cancelling the caller does not interrupt the thread.

        Raises:
            MountError: this call or an earlier one is blocked.
        """
        while (earlier := self._calls.get(volume)) is not None and not earlier.result.done():
            await self._wait(volume, earlier)
        loop = asyncio.get_running_loop()
        thread = _SingleCallThread(name=f"volume {volume}", daemon=True)
        result = loop.run_in_executor(thread, partial(function, *args, **kwargs))
        call = self._calls[volume] = _RunningCall(thread, result, loop.time())
        result.add_done_callback(lambda _: self._on_call_done(volume, call))
        await self._wait(volume, call)
        return result.result()

    def _on_call_done(self, volume: Path, call: _RunningCall) -> None:
        call.result.exception()  # asyncio would log the error of a call whose caller has left
        if self._calls.get(volume) is call:
            del self._calls[volume]

    async def _wait(self, volume: Path, call: _RunningCall) -> None:
        while not call.result.done():
            now = asyncio.get_running_loop().time()
            if call.steps != call.thread.steps:
                call.steps = call.thread.steps
                call.progressed_at = now
            left_s = call.progressed_at + self._blocked_s - now
            if left_s <= 0:
                raise MountError(
                    f"{volume} has not answered for {self._blocked_s:g} s: "
                    "check its file server or disk"
                )
            await asyncio.wait({call.result}, timeout=left_s)


class NamedLocks:
    """A lock for each volume or file, which the workers of several pods may want at the same time.

    A lock exists while a task holds it or waits for it.
    """

    def __init__(self) -> None:
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    def lock_for(self, name: str) -> asyncio.Lock:
        """Return the lock of that name."""
        return self._locks.setdefault(name, asyncio.Lock())
