"""Reads the counters of cgroups (v1 and v2) and of network interfaces.

A container may end between two reads, and a machine may lack a controller: a missing counter is 0.
"""

from collections import Counter, defaultdict
from pathlib import Path
from typing import Final

from wherry.agent.resources.machine_info import read_text
from wherry.agent.stats.model import CgroupStats, DiskIo, InterfaceStats, SwapAndDiskIo, Traffic

_UNLIMITED: Final = 1 << 62
"""cgroup v1 writes "no limit" as a number above this."""
_V1_IO: Final = {
    "blkio.throttle.io_serviced_recursive": {"Read": "rios", "Write": "wios"},
    "blkio.throttle.io_service_bytes_recursive": {"Read": "rbytes", "Write": "wbytes"},
}
"""Maps the rows of cgroup v1's I/O files to their names in `io.stat` of cgroup v2."""


class KernelCounters:
    """The counters of the cgroups that are mounted at `base`."""

    def __init__(self, base: Path = Path("/sys/fs/cgroup")) -> None:
        self._base = base
        self.unified = (base / "cgroup.controllers").exists()

    def cgroup_stats(self, path: str) -> CgroupStats:
        """Return the counters of the cgroup `path`.

        Its working set is its memory usage without inactive page cache.
        """
        cpu = self._read_counters(path, "cpu.stat")
        memory = self._read_counters(path, "memory.stat")
        if self.unified:
            usage = self._read_number(path, "memory.current")
            own = {
                "cpu_ns": cpu.get("usage_usec", 0) * 1000,
                "throttled_ns": cpu.get("throttled_usec", 0) * 1000,
                "rss_bytes": memory.get("anon", 0),
                "cache_bytes": memory.get("file", 0),
                "oom_kills": self._read_counters(path, "memory.events").get("oom_kill", 0),
                "limit_bytes": self._read_number(path, "memory.max"),
                "quota_us": self._read_number(path, "cpu.max"),
            }
        else:
            usage = self._read_number(path, "memory.usage_in_bytes")
            memory = {name: memory.get(f"total_{name}", 0) for name in memory}
            own = {
                "cpu_ns": self._read_number(path, "cpuacct.usage"),
                "throttled_ns": cpu.get("throttled_time", 0),
                "rss_bytes": memory.get("rss", 0),
                "cache_bytes": memory.get("cache", 0),
                "oom_kills": self._read_counters(path, "memory.oom_control").get("oom_kill", 0),
                "limit_bytes": self._read_number(path, "memory.limit_in_bytes"),
                "quota_us": self._read_number(path, "cpu.cfs_quota_us"),
            }
        return CgroupStats(
            path,
            periods=cpu.get("nr_periods", 0),
            throttled_periods=cpu.get("nr_throttled", 0),
            usage_bytes=usage,
            working_set_bytes=max(usage - memory.get("inactive_file", 0), 0),
            page_faults=memory.get("pgfault", 0),
            major_page_faults=memory.get("pgmajfault", 0),
            threads=self._read_number(path, "pids.current"),
            **own,
        )

    def swap_and_disk_io(self, path: str) -> SwapAndDiskIo:
        """Return a cgroup's swap, and its reads and writes by device."""
        counts = defaultdict[str, Counter[str]](Counter)
        if self.unified:
            swap = self._read_number(path, "memory.swap.current")
            for device, *pairs in self._read_rows(path, "io.stat"):  # 8:0 rbytes=4096 wbytes=0 ...
                for name, _, value in (pair.partition("=") for pair in pairs):
                    counts[device][name] = int(value) if value.isdecimal() else 0
        else:
            swap = self._read_counters(path, "memory.stat").get("total_swap", 0)
            for file, names in _V1_IO.items():
                for row in self._read_rows(path, file):  # 8:0 Read 4096
                    if len(row) == 3 and row[1] in names:
                        counts[row[0]][names[row[1]]] = int(row[2])
        io = [
            DiskIo(_device_path(number), n["rios"], n["rbytes"], n["wios"], n["wbytes"])
            for number, n in counts.items()
        ]
        return SwapAndDiskIo(swap, io)

    def container_cgroup(self, path: str, container_id: str) -> str:
        """Return the cgroup of a container or sandbox below its pod's, "" if there is none."""
        names = (container_id, f"cri-containerd-{container_id}.scope")
        found = (n for n in names if Path(self._directory(path, "memory"), n).exists())
        return next((f"{path}/{name}" for name in found), "")

    def network_stats(self, path: str) -> list[InterfaceStats]:
        """Return the counters of the network interfaces that the cgroup's processes see."""
        pids = read_text(f"{self._directory(path, 'memory')}/cgroup.procs").split()
        return interface_counters(pids[0]) if pids else []

    def _directory(self, path: str, controller: str) -> str:
        return f"{self._base}{path}" if self.unified else f"{self._base}/{controller}{path}"

    def _read_text(self, path: str, file: str) -> str:
        return read_text(f"{self._directory(path, file.partition('.')[0])}/{file}")

    def _read_words(self, path: str, file: str) -> list[str]:
        return self._read_text(path, file).split()

    def _read_rows(self, path: str, file: str) -> list[list[str]]:
        return [line.split() for line in self._read_text(path, file).splitlines() if line]

    def _read_counters(self, path: str, file: str) -> dict[str, int]:
        words = self._read_words(path, file)
        return dict(zip(words[::2], map(int, words[1::2]), strict=False))

    def _read_number(self, path: str, file: str) -> int:
        word = next(iter(self._read_words(path, file)), "")
        return int(word) if word.isdecimal() and int(word) < _UNLIMITED else 0


def _device_path(number: str) -> str:
    """Return `/dev/sda` for `8:0`; a device that is gone keeps its number."""
    try:
        return f"/dev/{Path('/sys/dev/block', number).readlink().name}"
    except OSError:
        return number


def interface_counters(pid: str = "self") -> list[InterfaceStats]:
    """Return the counters of the network interfaces that `pid` sees, except `lo` and `veth*`."""
    found = []
    for line in read_text(f"/proc/{pid}/net/dev").splitlines()[2:]:
        name, _, rest = line.strip().rpartition(":")
        if name != "lo" and not name.startswith("veth"):
            counts = [int(word) for word in rest.split()]
            found.append(InterfaceStats(name, Traffic(*counts[:4]), Traffic(*counts[8:12])))
    return found
