"""Pauses the processes of pods with the kernel's cgroup freezer, on cgroup v1 and v2.

A frozen process gets no signal and cannot tell. Three things end a pause, and none needs a master:

    the agent dies or hangs    `freezer_guard` thaws the pods
    the guard dies             the agent thaws them
    both die                   the next agent thaws all pods of the node, as its first step
"""

import os
import subprocess
import sys
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from wherry.agent.moment import freezer_guard
from wherry.agent.resources.cgroups.resource_conversion import candidate_cgroup_paths
from wherry.agent.resources.machine_info import read_text
from wherry.api.errors import WherryError


class FreezeError(WherryError):
    """The pods' processes did not come to a stop."""


class Freezer:
    """The cgroups of a node's pods.

    Args:
        cgroup_root: The prefix of `/kubepods`.
        base: Where the hierarchy, or hierarchies, are mounted.
    """

    def __init__(self, cgroup_root: str, base: Path = Path("/sys/fs/cgroup")) -> None:
        self._cgroup_root = cgroup_root
        self._base = base
        is_unified = (base / "cgroup.controllers").exists()
        self._hierarchy = base if is_unified else base / "freezer"
        self._file_name = freezer_guard.V2_FILE if is_unified else freezer_guard.V1_FILE

    def files(self, uids: Iterable[str]) -> list[Path]:
        """Return the files that freeze the pods with these uids; a pod may have no cgroup yet."""
        paths = (path for uid in uids for path in candidate_cgroup_paths(uid, self._cgroup_root))
        files = (self._hierarchy / path.lstrip("/") / self._file_name for path in paths)
        return sorted(file for file in files if file.exists())

    def pids(self, uids: Iterable[str]) -> set[int]:
        """Return the processes of the pods with these uids."""
        cgroups = (below for file in self.files(uids) for below, _, _ in os.walk(file.parent))
        return {int(pid) for each in cgroups for pid in read_text(f"{each}/cgroup.procs").split()}

    def thaw(self, uids: Iterable[str]) -> None:
        """Thaw the pods with these uids, if they are frozen."""
        freezer_guard.thaw(self.files(uids))

    def pause(
        self, files: Sequence[Path], limit_s: float, meanwhile: Callable[[], None]
    ) -> float | None:
        """Freeze the cgroups of `files`, call `meanwhile`, and thaw them; return the seconds.

        The result is None if the pause has ended before `meanwhile` did, as it does at `limit_s`.

        Raises:
            FreezeError: `meanwhile` was not called.
        """
        arguments = map(str, (self._base, limit_s, *files))
        try:
            with subprocess.Popen(  # noqa: S603 - our own program
                [sys.executable, "-I", "-S", freezer_guard.__file__, *arguments],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                text=True,
                start_new_session=True,  # it must survive a signal to the agent's process group
            ) as guard:
                if guard.stdout is None or guard.stdout.readline() != "frozen\n":
                    said = guard.communicate()[1].strip().rpartition("\n")[2]
                    raise FreezeError(said or f"a process did not stop within {limit_s:g} s")
                try:
                    meanwhile()
                finally:
                    length = _release(guard, limit_s)
        finally:
            freezer_guard.thaw(files)
        return float(length) if length else None


def _release(guard: subprocess.Popen[str], wait_s: float) -> str:
    """Close the guard's input, and return its last output; "" if it hangs and has to be killed."""
    try:
        return guard.communicate(timeout=wait_s)[0]
    except subprocess.TimeoutExpired:
        guard.kill()
        return ""
