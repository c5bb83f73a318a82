"""systemd-logind's delay locks and its announcement of a shutdown, by systemd's own programs."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Final

from wherry.host.program import output_of, running

TIMEOUT_S: Final = 30.0
POLL_S: Final = 30.0
"""How often logind is asked without a signal, in case one was missed."""
_MANAGER: Final = (
    "org.freedesktop.login1",
    "/org/freedesktop/login1",
    "org.freedesktop.login1.Manager",
)
_SIGNAL: Final = f"type='signal',interface='{_MANAGER[2]}',member='PrepareForShutdown'"


class Logind:
    """A client of systemd-logind; each method raises `UnavailableError` if logind does not answer."""

    async def most_delay_s(self) -> float:
        """Return InhibitDelayMaxSec, after which logind goes on in spite of a lock."""
        return int(await _property("InhibitDelayMaxUSec")) / 1e6

    @contextlib.asynccontextmanager
    async def delaying(self) -> AsyncIterator[None]:
        """Hold a delay lock; `cat` ends with its input, so the lock also ends if the agent dies."""
        lock = ("--what=shutdown", "--mode=delay", "--who=wherry", "--why=Pods need time to stop")
        async with running("systemd-inhibit", *lock, "cat") as program:
            await program.feed(b"\n")
            await program.read()  # `cat` runs, so the lock is held
            yield

    async def wait_until(self, *, shutting_down: bool) -> None:
        """Wait until a shutdown has begun, or was cancelled.

        The signal is only a reason to ask logind, because any user can send one.
        """
        monitor = ("busctl", "--system", "--json=short", f"--match={_SIGNAL}", "monitor")
        async with running("setpriv", "--pdeathsig", "KILL", *monitor) as program:
            while (await _property("PreparingForShutdown") == "true") != shutting_down:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(POLL_S):
                        await program.read()


async def _property(name: str) -> str:
    command = ("busctl", "--system", "get-property", *_MANAGER, name)
    return (await output_of(command, TIMEOUT_S)).decode().strip().rpartition(" ")[2]
