"""Finds out whether the agent can write its directories, without which no pod starts.

Eviction's thresholds see only free space. A file system that the kernel has made read-only after an
error has plenty of that, so the agent writes a small temporary file.
"""

import asyncio
import errno
import logging
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from wherry.agent.storage.projection import MountError
from wherry.agent.storage.volume_io_threads import VolumeThreads
from wherry.process.failure_log import FailureLogger
from wherry.system.write_probe import WriteProbe

log = logging.getLogger(__name__)
PERIOD_S: Final = 10.0
BLOCKED_S: Final = 60.0
_REMEDIES: Final = {
    errno.ENOSPC: "free space or inodes on its file system",
    errno.EDQUOT: "free space there, or raise the disk quota",
    errno.EROFS: "look for disk errors in dmesg, and remount it read-write",
}


class DiskCheck:
    """Periodically writes a temporary file in each directory, and reports a failure."""

    def __init__(self, directories: Sequence[Path]) -> None:
        self._probes = {path: WriteProbe(path, period=6) for path in directories}
        self._threads = VolumeThreads(BLOCKED_S)
        self._trouble = FailureLogger(log, "the agent's directories can be written again")

    def problem(self) -> str | None:
        """Return cause and remedy while a directory cannot be written; otherwise None."""
        return self._trouble.message

    async def run(self) -> None:
        """Test every 10 s whether the agent's directories can be written, until cancelled."""
        while True:
            if why := await self._check():
                self._trouble.record_failure(f"no pod can start on this node: {why}")
            else:
                self._trouble.record_success()
            await asyncio.sleep(PERIOD_S)

    async def _check(self) -> str:
        for directory, probe in self._probes.items():
            try:
                await self._threads.call(directory, _run_write_probe, probe)
            except MountError as error:
                return str(error)
            except OSError as error:
                remedy = _REMEDIES.get(error.errno or 0, "check the directory and its disk")
                return f"cannot write in {directory}: {error.strerror}; {remedy}"
        return ""


def _run_write_probe(probe: WriteProbe) -> None:
    probe.directory.mkdir(parents=True, exist_ok=True)
    probe.check()
