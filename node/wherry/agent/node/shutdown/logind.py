"""Holds systemd-logind inhibitor locks and detects a shutdown, using systemd's own tools."""

import asyncio
import contextlib
import math
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final

from wherry.host.subprocess_runner import output_of, run_program
from wherry.process.files import atomic_write

TIMEOUT_S: Final = 30.0
POLL_S: Final = 30.0
"""How often logind is asked without a signal, in case one was missed."""
DROP_IN: Final = Path("/run/systemd/logind.conf.d/wherry.conf")
"""The drop-in that raises logind's delay. It is gone after a reboot; an owner's file of this
name in /etc replaces it."""
_RELOAD_LOOKS: Final = 10
_MANAGER: Final = (
    "org.freedesktop.login1",
    "/org/freedesktop/login1",
    "org.freedesktop.login1.Manager",
)
_SIGNAL: Final = f"type='signal',interface='{_MANAGER[2]}',member='PrepareForShutdown'"


class Logind:
    """A client of systemd-logind; methods raise `UnavailableError` if logind does not answer."""

    async def raise_inhibit_delay(self, wanted_s: float) -> float:
        """Raise logind's InhibitDelayMaxSec to `wanted_s` if lower; return the resulting seconds.

        After that time logind goes on with a shutdown in spite of a lock.
        """
        if (most_s := await _max_inhibit_delay_s()) >= wanted_s:
            return most_s
        try:
            await asyncio.to_thread(_write_drop_in, wanted_s)
        except OSError:  # not root: the caller warns of the short delay
            return most_s
        await output_of(("systemctl", "kill", "--signal=HUP", "systemd-logind"), TIMEOUT_S)
        for _ in range(_RELOAD_LOOKS):
            if (most_s := await _max_inhibit_delay_s()) >= wanted_s:
                break
            await asyncio.sleep(0.5)
        return most_s

    @contextlib.asynccontextmanager
    async def inhibit_shutdown(self) -> AsyncIterator[None]:
        """Hold a logind lock that delays a shutdown, for the duration of the context.

        `systemd-inhibit` runs `cat`, which ends with its input, so the lock ends if the agent dies.
        """
        lock = ("--what=shutdown", "--mode=delay", "--who=wherry", "--why=Pods need time to stop")
        async with run_program("systemd-inhibit", *lock, "cat") as program:
            await program.write_stdin(b"\n")
            await program.read()  # `cat` runs, so the lock is held
            yield

    async def wait_for_shutdown_state(self, *, shutting_down: bool) -> None:
        """Wait until logind's PreparingForShutdown property equals `shutting_down`.

        The D-Bus signal only triggers a read of the property, because any user can send one.
        """
        monitor = ("busctl", "--system", "--json=short", f"--match={_SIGNAL}", "monitor")
        async with run_program("setpriv", "--pdeathsig", "KILL", *monitor) as program:
            while (await _get_logind_property("PreparingForShutdown") == "true") != shutting_down:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(POLL_S):
                        await program.read()


def _write_drop_in(delay_s: float) -> None:
    DROP_IN.parent.mkdir(exist_ok=True)
    atomic_write(
        DROP_IN, f"[Login]\nInhibitDelayMaxSec={math.ceil(delay_s)}\n".encode(), mode=0o644
    )


async def _max_inhibit_delay_s() -> float:
    return int(await _get_logind_property("InhibitDelayMaxUSec")) / 1e6


async def _get_logind_property(name: str) -> str:
    command = ("busctl", "--system", "get-property", *_MANAGER, name)
    return (await output_of(command, TIMEOUT_S)).decode().strip().rpartition(" ")[2]
