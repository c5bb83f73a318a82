"""Kills containerd shims that leaked because containerd died while starting their sandbox."""

import asyncio
import contextlib
import logging
import os
import signal
from collections.abc import Collection
from pathlib import Path
from typing import Final

from wherry.agent.runtime.cri.client import NAMESPACE
from wherry.agent.runtime.interface import Runtime
from wherry.api.errors import WherryError

log = logging.getLogger(__name__)
PERIOD_S: Final = 60.0
_PROGRAM: Final = "containerd-shim-runc-v2"


class LeakedShimCleaner:
    """Kills containerd shims that two sweeps in a row find childless and unknown to the CRI.

    Shims of other namespaces, such as Docker's, and of another containerd than `endpoint` stay.
    """

    def __init__(self, endpoint: str) -> None:
        self._address = endpoint.removeprefix("unix://")
        self._suspects: set[tuple[int, str]] = set()

    async def run(self, runtime: Runtime) -> None:
        """Kill leaked containerd shims every minute, until cancelled."""
        while True:
            await asyncio.sleep(PERIOD_S)
            with contextlib.suppress(WherryError):  # the relist reports a silent runtime
                pods = await runtime.list_pods()
                known = {sandbox.id for pod in pods for sandbox in pod.sandboxes}
                await asyncio.to_thread(self.sweep, known)

    def sweep(self, sandboxes: Collection[str]) -> None:
        """Kill the childless shims that serve none of `sandboxes`, if the last sweep saw them too.

        `sandboxes` are the ids of the sandboxes that exist.
        """
        found = set()
        parents = set()
        for entry in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                parents.add(int((entry / "stat").read_bytes().rpartition(b")")[2].split()[1]))
                if (sandbox := self._shim_sandbox_id(int(entry.name))) and sandbox not in sandboxes:
                    found.add((int(entry.name), sandbox))
        idle = {(pid, sandbox) for pid, sandbox in found if pid not in parents}
        for pid, sandbox in idle & self._suspects:
            with contextlib.suppress(OSError):
                if self._shim_sandbox_id(pid) == sandbox:
                    os.kill(pid, signal.SIGKILL)
                    log.info("stopped the shim of sandbox %s, which is gone", sandbox)
        self._suspects = idle

    def _shim_sandbox_id(self, pid: int) -> str:
        words = os.fsdecode(Path(f"/proc/{pid}/cmdline").read_bytes()).split("\0")
        flags = dict(zip(words[1::2], words[2::2], strict=False))
        ours = (flags.get("-namespace"), flags.get("-address")) == (NAMESPACE, self._address)
        return flags.get("-id", "") if ours and words[0].endswith(_PROGRAM) else ""
