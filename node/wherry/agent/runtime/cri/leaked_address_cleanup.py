"""Releases the overlay's pod addresses that belong to no sandbox any more.

The CNI plug-in host-local keeps a file for each address in use, with the id of its sandbox. Only a
successful CNI DEL removes that file. Multus 4.3 loses the plug-in's settings before each DEL, so
without this sweep a node under Multus would run out of addresses after about 250 pods.
"""

import asyncio
import fcntl
import logging
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

import orjson

from wherry.agent.runtime.cri.client import CriRuntime
from wherry.agent.runtime.cri.leaked_shim_cleanup import PERIOD_S
from wherry.api.errors import WherryError

log = logging.getLogger(__name__)
_OVERLAY_CONFLIST: Final = "10-wherry.conflist"
_SANDBOX_ID: Final = re.compile(r"[0-9a-f]{64}(?=\s|$)")
"""The form of the CRI's ids. The addresses of other programs, such as nerdctl, are left alone."""


class LeakedAddressCleaner:
    """Releases the addresses whose sandbox the runtime did not know in two sweeps."""

    def __init__(self, runtime: CriRuntime) -> None:
        self._runtime = runtime
        self._suspects: set[tuple[Path, str]] = set()

    async def run(self) -> None:
        """Release leaked addresses every minute, until cancelled."""
        while True:
            await asyncio.sleep(PERIOD_S)
            try:
                await self.sweep()
            except (WherryError, OSError) as error:
                log.info("pod addresses not cleaned up: %s", error)

    async def sweep(self) -> None:
        """Release the addresses that this sweep and the last one found without a sandbox.

        Raises:
            WherryError: containerd does not answer or refuses.
            OSError: host-local's files cannot be read or removed.
        """
        cni_directory = (await self._runtime.configuration()).cni_directory
        reserved = await asyncio.to_thread(_reservations, cni_directory)
        # While its CNI plugins run, a sandbox has an address and is not listed.
        if not reserved or self._runtime.sandboxes_starting:
            return
        known = await self._runtime.sandbox_ids()
        before = self._suspects
        self._suspects = {(file, sandbox) for file, sandbox in reserved if sandbox not in known}
        for file, sandbox in before & self._suspects:
            await asyncio.to_thread(_release, file, sandbox)


def _reservations(cni_directory: str) -> set[tuple[Path, str]]:
    """Return the pod addresses that the overlay's host-local plug-in has given out.

    Each is a pair of the address's file and the id of its sandbox.
    """
    if not cni_directory:
        return set()
    try:
        conflist = orjson.loads(Path(cni_directory, _OVERLAY_CONFLIST).read_bytes())
        ipam = next(each["ipam"] for each in conflist["plugins"] if "ipam" in each)
        files = list(Path(ipam["dataDir"], conflist["name"]).iterdir())
    except (FileNotFoundError, orjson.JSONDecodeError, KeyError, StopIteration):
        return set()  # the overlay is off, or no pod has had an address yet
    return {(file, sandbox) for file in files if (sandbox := _sandbox_of(file))}


def _sandbox_of(file: Path) -> str:
    with suppress(FileNotFoundError):
        if found := _SANDBOX_ID.match(file.read_text(errors="replace")):
            return found[0]
    return ""


def _release(file: Path, sandbox: str) -> None:
    with (file.parent / "lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # as host-local does
        if _sandbox_of(file) == sandbox:
            file.unlink()
            log.info("released the address %s, whose sandbox is gone", file.name)
