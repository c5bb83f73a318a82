"""The limits and the use of the container in which a node runs, as with `wherry local`.

/proc shows the whole host there. With a cgroup namespace, the top of /sys/fs/cgroup is the
container's cgroup, and the pods' cgroups are below it. The kernel's real root differs by files that
only it has (v1: `release_agent`) or lacks (v2: `memory.current`).
"""

import re
from pathlib import Path
from typing import NamedTuple


class CgroupMemory(NamedTuple):
    """A cgroup's memory counters; `limit_bytes` is None or huge without a limit."""

    limit_bytes: int | None
    usage_bytes: int
    working_set_bytes: int
    rss_bytes: int
    page_faults: int
    major_page_faults: int


class OwnCgroup:
    """Reads the top cgroup below `base`, of version 1 or 2."""

    def __init__(self, base: Path) -> None:
        self._base = base
        self._unified = (base / "memory.current").exists()

    @classmethod
    def find(cls, base: Path = Path("/sys/fs/cgroup")) -> "OwnCgroup | None":
        """Return the cgroup of the container that we run in; None on a whole machine."""
        v1 = base / "memory"
        nested_v1 = (v1 / "memory.usage_in_bytes").exists() and not (v1 / "release_agent").exists()
        return cls(base) if nested_v1 or (base / "memory.current").exists() else None

    def memory(self) -> CgroupMemory:
        """Read the counters; the working set is the use less inactive files, as the kubelet's."""
        if self._unified:
            limit = self._read_number("memory.max")
            usage = self._read_number("memory.current")
            stat = "memory.stat"
            names = ["inactive_file", "anon", "pgfault", "pgmajfault"]
        else:
            limit = self._read_number("memory/memory.limit_in_bytes")
            usage = self._read_number("memory/memory.usage_in_bytes")
            stat = "memory/memory.stat"
            names = ["total_inactive_file", "total_rss", "total_pgfault", "total_pgmajfault"]
        text = self._read_text(stat)
        inactive, rss, faults, major = (
            _parse_number_after(text, f"{name} ") or 0 for name in names
        )
        return CgroupMemory(limit, usage or 0, max((usage or 0) - inactive, 0), rss, faults, major)

    def cpu_millicores(self) -> int | None:
        """Return the limit of CPU time; None without one."""
        if self._unified:
            quota = self._read_number("cpu.max")
            period = self._read_number("cpu.max", r"\S+ ")
        else:
            quota, period = (self._read_number(f"cpu/cpu.cfs_{n}_us") for n in ("quota", "period"))
        return quota * 1000 // period if quota and period else None

    def cpu_usage_ns(self) -> int | None:
        if not self._unified:
            return self._read_number("cpuacct/cpuacct.usage")
        used_us = self._read_number("cpu.stat", "usage_usec ")
        return None if used_us is None else used_us * 1000

    def _read_number(self, file: str, before: str = "") -> int | None:
        return _parse_number_after(self._read_text(file), before)

    def _read_text(self, file: str) -> str:
        try:
            return (self._base / file).read_text()
        except OSError:
            return ""


def _parse_number_after(text: str, before: str) -> int | None:
    """Return the number after `before` at the start of a line; None for "max", "-1" or nothing."""
    found = re.search(rf"^{before}(\d+)", text, re.MULTILINE)
    return int(found[1]) if found else None
