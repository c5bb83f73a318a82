"""The cgroups of a lab: below `wherry/LAB` in the one tree of cgroup v2, in each tree of v1.

They hold every process of the lab's containers, also one that has left the network namespaces
by which the lab's other processes are found.
"""

import contextlib
import os
import signal
import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

from lablib import processes
from lablib.waiting import CLOCK

ROOT: Final = Path("/sys/fs/cgroup")
REMOVE_S: Final = 10.0
"""The kernel needs a moment to see a cgroup empty after its last process has ended."""


def tops(lab: str, root: Path = ROOT) -> list[Path]:
    """The topmost cgroup of the lab in each tree."""
    found = (path / "wherry" / lab for path in (root, *root.glob("*")))
    return [top for top in found if top.is_dir()]


def create(path: str, root: Path = ROOT) -> None:
    """Make a cgroup, such as /wherry/lab/node-2, in each tree."""
    trees = [root] if (root / "cgroup.procs").exists() else list(root.glob("*/"))
    for tree in trees:
        (tree / path.lstrip("/")).mkdir(parents=True, exist_ok=True)


def members(top: Path) -> list[int]:
    """The pids of all processes in a cgroup and below."""
    return [int(pid) for path in below(top) for pid in _read(path / "cgroup.procs").split()]


def kill(top: Path) -> None:
    """SIGKILL every process in a cgroup and below; one that is forked meanwhile may survive."""
    with contextlib.suppress(OSError):  # cgroup v2 since Linux 5.14; kills forks, too
        (top / "cgroup.kill").write_text("1")
        return
    for path in below(top):
        # A frozen process of cgroup v1 does not see the signal until it is thawed.
        with contextlib.suppress(OSError):
            if (path / "freezer.state").exists():
                (path / "freezer.state").write_text("THAWED")
    for pid in members(top):
        process = processes.identify(pid)
        if process is not None:
            processes.send(process, signal.SIGKILL)


def remove(found: Iterable[Path], timeout_s: float = REMOVE_S) -> None:
    """Remove these cgroups and all below; one deadline for all, and what resists it stays."""
    left = [path for top in found for path in below(top)]
    deadline = CLOCK.monotonic() + timeout_s
    while left := [path for path in left if not _removed(path)]:
        if CLOCK.monotonic() > deadline:
            return
        time.sleep(0.02)


def below(top: Path) -> Sequence[Path]:
    """The cgroup and all below it, innermost first, without those that vanish meanwhile."""
    return [Path(folder) for folder, _, _ in os.walk(top, topdown=False)]


def _removed(path: Path) -> bool:
    try:
        path.rmdir()
    except FileNotFoundError:
        return True
    except OSError:
        return False
    return True


def _read(file: Path) -> str:
    try:
        return file.read_text()
    except OSError:  # removed meanwhile, or of a threaded cgroup: its processes stand further up
        return ""
