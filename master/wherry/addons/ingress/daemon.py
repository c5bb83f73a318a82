"""A process that has left its parent, followed by a pidfd because its pid may be used again."""

import asyncio
import os
import select
import signal
from contextlib import suppress


class Daemon:
    """The running process `pid`; OSError if there is none."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self._fd = os.pidfd_open(pid)
        self._ended = False

    def alive(self) -> bool:
        """Tell whether the process runs. In a pod the controller is process 1, so it reaps here."""
        poll = select.poll()
        poll.register(self._fd)
        if not self._ended and poll.poll(0):
            self._ended = True
            with suppress(ChildProcessError):
                os.waitid(os.P_PIDFD, self._fd, os.WEXITED | os.WNOHANG)
            os.close(self._fd)
        return not self._ended

    def send(self, number: signal.Signals) -> None:
        """Send a signal, unless the process has ended."""
        if self.alive():
            with suppress(ProcessLookupError):
                signal.pidfd_send_signal(self._fd, number)

    async def wait(self) -> None:
        """Wait until the process has ended."""
        while self.alive():  # noqa: ASYNC110
            await asyncio.sleep(0.02)
