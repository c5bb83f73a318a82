"""The cgroups of pods: `<root>/kubepods/<qos>/pod<uid>`, on cgroup v1 and v2.

The runtime makes a container's cgroup below its pod's. A cgroup whose name ends in `.slice` is made
by systemd (see `systemd`), every other one here. A limit that cannot be set (no such controller, no
permission in a nested machine) is logged once and returned; the containers' own limits still hold.

A memory limit is never lowered below the cgroup's usage. cgroup v1 refuses that itself, but v2
answers with OOM kills, which do not even help if the memory holds files of `/dev/shm`.
"""

import logging
import os
import signal
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final, Protocol

from wherry.agent.resources.cgroups.resource_conversion import PERIOD_US, PodCgroup, cpu_weight
from wherry.agent.resources.cgroups.systemd import Call, SystemdError, SystemdSlices
from wherry.agent.resources.machine_info import read_text

log = logging.getLogger(__name__)
_KILL_ROUNDS: Final = 60
_V1: Final = ("cpu", "cpuacct", "memory", "pids")


class Cgroups(Protocol):
    """The interface for creating, listing and removing the cgroups of pods."""

    def ensure(self, cgroup: PodCgroup) -> str:
        """Create the cgroup if it is missing, and set its limits; return why one is not set."""
        ...

    def working_set_bytes(self, path: str) -> int:
        """Return the cgroup's memory usage without inactive page cache; 0 if it does not exist."""
        ...

    def remove(self, path: str) -> None:
        """Remove the cgroup and the cgroups below it."""
        ...

    def kill(self, path: str) -> None:
        """Kill the processes in the cgroup and below."""
        ...

    def children(self, path: str) -> list[str]:
        """Return the paths of the direct child cgroups of `path`."""
        ...


def can_limit_swap(base: Path = Path("/sys/fs/cgroup")) -> bool:
    """Tell whether the kernel has cgroup v2 and counts swap; runc fails on a file that it lacks.

    The kernel's root cgroup never has the file, but the top of a container's tree does.
    """
    return (base / "memory.swap.max").exists() or any(base.glob("*/memory.swap.max"))


class LinuxCgroups:
    """The kernel's cgroups below `base`.

    Args:
        base: Where the hierarchy, or hierarchies, are mounted.
        call: Asks systemd; default: by busctl.
    """

    def __init__(self, base: Path = Path("/sys/fs/cgroup"), call: Call | None = None) -> None:
        self._base = base
        self._unified = (base / "cgroup.controllers").exists()
        self._tops = [str(top) for top in ([base] if self._unified else base.glob("*"))]
        self._slices = SystemdSlices(unified=self._unified, call=call)
        self._made: dict[str, PodCgroup] = {}
        self._complained: set[str] = set()
        self._failure = ""  # of the last operation that failed
        self._unset = ""  # the first failure that left a limit of this `ensure` unset

    def ensure(self, cgroup: PodCgroup) -> str:
        """Create the cgroup if it is missing, and set its limits; return why one is not set."""
        self._unset = ""
        if cgroup.memory_limit_bytes:
            cgroup = self._keep_limit_above_usage(cgroup)
        if cgroup.path.endswith(".slice"):
            self._ensure_slice(cgroup)
        elif self._unified:
            self._ensure_v2(cgroup)
        else:
            self._ensure_v1(cgroup)
        if cgroup.hugepage_limits:
            self._limit_hugepages(cgroup)
        return self._unset

    def _keep_limit_above_usage(self, cgroup: PodCgroup) -> PodCgroup:
        """Return `cgroup`, but with its present memory limit if it uses more than the new one."""
        used = self.working_set_bytes(cgroup.path)
        if used <= cgroup.memory_limit_bytes:
            return cgroup
        self._unset = (
            f"the memory limit is not lowered to {cgroup.memory_limit_bytes} bytes "
            "while the pod uses more; look for files in /dev/shm and in emptyDirs in memory"
        )
        file = "memory.max" if self._unified else "memory.limit_in_bytes"
        present = self._read_memory_file(cgroup.path, file)
        return replace(cgroup, memory_limit_bytes=int(present) if present.isdecimal() else 0)

    def working_set_bytes(self, path: str) -> int:
        """Return the cgroup's memory usage without inactive page cache; 0 if it does not exist."""
        file = "memory.current" if self._unified else "memory.usage_in_bytes"
        usage = self._read_memory_file(path, file)
        if not usage:
            return 0
        words = self._read_memory_file(path, "memory.stat").split()
        counters = dict(zip(words[::2], words[1::2], strict=False))
        inactive = counters.get("inactive_file" if self._unified else "total_inactive_file", 0)
        return max(int(usage) - int(inactive), 0)

    def _read_memory_file(self, path: str, file: str) -> str:
        hierarchy = self._base if self._unified else self._base / "memory"
        return read_text(f"{hierarchy}{path}/{file}")

    def _limit_hugepages(self, cgroup: PodCgroup) -> None:
        """Write the cgroup's hugetlb limits directly, even for a slice: systemd lacks them.

        The limit on reservations (Linux 5.7) makes `mmap` fail, so that a program such as
        PostgreSQL falls back to normal pages. With only the limit on usage, `mmap` succeeds, and
        the first access kills the program with SIGBUS.
        """
        if self._unified:
            path = self._create_v2_directory(cgroup.path, "+hugetlb")
            file = "max"
        else:
            path = self._base / "hugetlb" / cgroup.path.lstrip("/")
            file = "limit_in_bytes"
            if (self._base / "hugetlb").is_dir():
                self._mkdir(path)
        for size, limit in cgroup.hugepage_limits:
            self._write(path / f"hugetlb.{size}.{file}", limit, is_limit=limit > 0)
            reservations = path / f"hugetlb.{size}.rsvd.{file}"
            if reservations.exists():
                self._write(reservations, limit, is_limit=limit > 0)

    def _ensure_slice(self, cgroup: PodCgroup) -> None:
        """Create the slice by systemd, unless it exists with the same limits."""
        if self._made.get(cgroup.path) == cgroup and self._directories(cgroup.path):
            return
        if self._try_operation(lambda: self._slices.ensure(cgroup)):
            self._made[cgroup.path] = cgroup
        elif cgroup.cpu_quota_us or cgroup.memory_limit_bytes or cgroup.pids:
            self._unset = self._failure

    def _ensure_v1(self, cgroup: PodCgroup) -> None:
        relative = cgroup.path.lstrip("/")
        for controller in _V1:
            if (self._base / controller).is_dir():
                self._mkdir(self._base / controller / relative)
        cpu = self._base / "cpu" / relative
        memory = self._base / "memory" / relative
        self._write(cpu / "cpu.shares", cgroup.cpu_shares)
        self._set_limit(cpu / "cpu.cfs_quota_us", cgroup.cpu_quota_us, "-1")
        self._set_limit(memory / "memory.limit_in_bytes", cgroup.memory_limit_bytes, "-1")
        self._set_limit(self._base / "pids" / relative / "pids.max", cgroup.pids)

    def _create_v2_directory(self, cgroup: str, controllers: str) -> Path:
        path = self._base
        for part in cgroup.strip("/").split("/"):
            self._write(path / "cgroup.subtree_control", controllers)
            path /= part
            self._mkdir(path)
        return path

    def _ensure_v2(self, cgroup: PodCgroup) -> None:
        # A write that names a missing controller enables none. Raspberry Pi OS has no `memory`.
        there = read_text(f"{self._base}/cgroup.controllers").split()
        wanted = (f"+{name}" for name in ("cpu", "memory", "pids") if name in there)
        path = self._create_v2_directory(cgroup.path, " ".join(wanted))
        self._set_limit(path / "pids.max", cgroup.pids)
        self._write(path / "cpu.weight", cpu_weight(cgroup.cpu_shares))
        quota = str(cgroup.cpu_quota_us) if cgroup.cpu_quota_us else "max"
        self._write(path / "cpu.max", f"{quota} {PERIOD_US}", is_limit=cgroup.cpu_quota_us > 0)
        self._set_limit(path / "memory.max", cgroup.memory_limit_bytes)

    def remove(self, path: str) -> None:
        """Remove the cgroup in every hierarchy, deepest first."""
        directories = self._directories(path)
        self._made.pop(path, None)
        if (
            directories
            and path.endswith(".slice")
            and not self._try_operation(lambda: self._slices.stop(path))
        ):
            return  # systemd is busy: the next sweep finds it again
        for top in directories:
            # Others remove cgroups as well: a directory that is gone is as good as removed.
            for directory, _, _ in os.walk(top, topdown=False):
                self._try_operation(Path(directory).rmdir, missing_ok=True)

    def children(self, path: str) -> list[str]:
        """Return the paths of the direct child cgroups of `path`."""
        found = (child for top in self._directories(path) for child in top.iterdir())
        return sorted({f"{path}/{child.name}" for child in found if child.is_dir()})

    def kill(self, path: str) -> None:
        """Send SIGKILL to the processes in and below the cgroup, for a few seconds at most.

        A process that survives makes `remove` fail.
        """
        directories = [d for top in self._directories(path) for d, _, _ in os.walk(top)]
        for _ in range(_KILL_ROUNDS):
            listed = {pid for d in directories for pid in read_text(f"{d}/cgroup.procs").split()}
            pids = listed - {"0"}  # a process of another pid namespace
            if not pids:
                return
            for pid in pids:
                with suppress(ProcessLookupError):
                    os.kill(int(pid), signal.SIGKILL)
            time.sleep(0.05)

    def _directories(self, path: str) -> list[Path]:
        """Return the cgroup's existing directories: one on cgroup v2, one per hierarchy on v1."""
        return [Path(top + path) for top in self._tops if os.access(top + path, os.F_OK)]

    def _mkdir(self, path: Path) -> None:
        self._try_operation(lambda: path.mkdir(parents=True, exist_ok=True))

    def _set_limit(self, path: Path, limit: int, unlimited: str = "max") -> None:
        self._write(path, limit or unlimited, is_limit=limit > 0)

    def _write(self, path: Path, value: int | str, *, is_limit: bool = False) -> None:
        if not self._try_operation(lambda: path.write_text(str(value))) and is_limit:
            self._unset = self._unset or self._failure

    def _try_operation(self, act: Callable[[], object], *, missing_ok: bool = False) -> bool:
        """Run the cgroup operation `act`; return whether it worked, logging each new error once."""
        try:
            act()
        except SystemdError as error:
            self._log_failure_once(str(error), str(error))
        except OSError as error:
            if missing_ok and isinstance(error, FileNotFoundError):
                return True
            reason = f"{Path(error.filename or '').name}: {error.strerror}"
            self._log_failure_once(reason, f"{error.filename}: {error.strerror}")
        else:
            return True
        return False

    def _log_failure_once(self, reason: str, message: str) -> None:
        self._failure = message
        if reason not in self._complained:
            self._complained.add(reason)
            log.warning("cgroup not set up fully: %s", message)
