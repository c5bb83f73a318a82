"""Finds out whether overlayfs works where containerd keeps its snapshots.

It does not on another overlayfs, as in a container without a volume, nor on NFS and some others.
containerd then calls itself ready, and fails at every sandbox.
"""

import asyncio
import subprocess
import tempfile
from pathlib import Path
from typing import Final

from wherry.agent.runtime.interface import Runtime

_REFUSED: Final = 32
"""mount's exit code if the kernel refuses."""
_TRIAL: Final = (
    'cd "$1" && mkdir lower upper work merged && '
    "mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay merged && "
    f"{{ touch merged/file || exit {_REFUSED}; }}"
)
_TRIAL_S: Final = 10.0


def overlayfs_problem(snapshots: Path) -> str:
    """Return why the snapshotter in `snapshots` cannot work; "" if it can, or if that is unknown.

    The trial mount is made in a mount namespace of its own, and ends with it.
    """
    if not snapshots.name.endswith("overlayfs"):
        return ""
    try:
        with tempfile.TemporaryDirectory(dir=snapshots.parent, prefix="wherry-trial") as scratch:
            if (
                _run_command("unshare", "--mount", "sh", "-c", _TRIAL, "sh", scratch).returncode
                != _REFUSED
            ):
                return ""
        kind = _run_command(
            "stat", "--file-system", "--format=%T", str(snapshots.parent)
        ).stdout.strip()
    except (OSError, subprocess.TimeoutExpired):
        return ""  # such as a full disk, which has its own message
    return f"overlayfs refuses the file system ({kind or 'unknown'}) of {snapshots.parent}"


def _run_command(*command: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(  # noqa: S603  # the path is an argument of the script
        command, capture_output=True, text=True, errors="replace", timeout=_TRIAL_S, check=False
    )


class OverlayCheck:
    """Tries overlayfs at the agent's start, and again for as long as it is refused."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._passed = False

    async def problem(self) -> str:
        """Return cause and remedy, or ""; raises as the runtime does."""
        if self._passed:
            return ""
        directory = await self._runtime.image_directory()
        why = directory and await asyncio.to_thread(overlayfs_problem, Path(directory))
        self._passed = not why
        return why and f"{why}; mount ext4 or xfs there, or in a container a volume"
