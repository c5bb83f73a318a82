# ruff: noqa: TID251 - it runs without the package, and so without a `Clock`
"""The process that freezes cgroups, and thaws them whatever happens to the agent.

    python -I -S freezer_guard.py CGROUP_ROOT SECONDS FILE...

Each FILE is a cgroup's `freezer.state` (v1) or `cgroup.freeze` (v2). The guard prints `frozen`
when all their processes stand still. It thaws them when its standard input closes, as it does when
the agent dies, or at the latest after SECONDS, for an agent that hangs. If the pause has lasted
until its input closed, it then prints the pause's length in seconds.

It imports only the standard library, so that it starts at once.
"""

import contextlib
import select
import signal
import sys
import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

V1_FILE: Final = "freezer.state"
V2_FILE: Final = "cgroup.freeze"
_POLL_S: Final = 0.002


def thaw(files: Iterable[Path]) -> None:
    """Thaw the cgroups of `files`; one that is gone has no processes."""
    for file in files:
        with contextlib.suppress(OSError):
            file.write_text("THAWED" if file.name == V1_FILE else "0")


def _freeze(file: Path) -> bool:
    """Freeze a cgroup, and tell whether all its processes stand still by now."""
    if not file.exists():  # its pod has ended
        return True
    if file.name == V1_FILE:
        file.write_text("FROZEN")
        return file.read_text().strip() == "FROZEN"
    file.write_text("1")
    return "frozen 1" in file.with_name("cgroup.events").read_text()


def _is_thawed(file: Path) -> bool:
    return file.exists() and file.read_text().strip() in ("THAWED", "0")


def _leave_service(root: Path) -> None:
    """Move to the root cgroup: systemd kills all that a dead agent's service has left."""
    for hierarchy in (root, root / "systemd", root / "unified"):
        with contextlib.suppress(OSError), (hierarchy / "cgroup.procs").open("r+") as members:
            members.write("0")


def _is_released(wait_s: float) -> bool:
    return bool(select.select([sys.stdin], [], [], max(wait_s, 0))[0])


def _pause(files: Sequence[Path], limit_s: float) -> None:
    began = time.monotonic()
    try:
        while not all([_freeze(file) for file in files]):  # noqa: C419 - all begin at once
            if _is_released(_POLL_S) or time.monotonic() > began + limit_s:
                return
        sys.stdout.write("frozen\n")
        sys.stdout.flush()
        is_in_time = _is_released(began + limit_s - time.monotonic())
        has_lasted = is_in_time and not any(map(_is_thawed, files))
    finally:
        thaw(files)
    if has_lasted:
        sys.stdout.write(f"{time.monotonic() - began}\n")


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    _leave_service(Path(sys.argv[1]))
    _pause([Path(each) for each in sys.argv[3:]], float(sys.argv[2]))
