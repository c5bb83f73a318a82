"""What the agent reads of its machine where the top of /sys/fs/cgroup is a container's cgroup."""

import json
import os
import sys
from pathlib import Path

import pytest

from lablib.shell import run

MIB = 1 << 20
V2 = {
    "cgroup.controllers": "cpu memory",
    "memory.max": 1500 * MIB,
    "memory.current": 500 * MIB,
    "memory.stat": f"anon {300 * MIB}\nanon_thp 5\ninactive_file {100 * MIB}\npgfault 7\n",
    "cpu.max": "50000 100000",
    "cpu.stat": "usage_usec 42\nuser_usec 40\n",
}
V1 = {
    "memory/memory.limit_in_bytes": 1500 * MIB,
    "memory/memory.usage_in_bytes": 500 * MIB,
    "memory/memory.stat": f"rss 1\ntotal_rss {300 * MIB}\ntotal_inactive_file {100 * MIB}\n",
    "cpu/cpu.cfs_quota_us": 50000,
    "cpu/cpu.cfs_period_us": 100000,
    "cpuacct/cpuacct.usage": 42000,
}
READ = """
import json, pathlib
from wherry.agent.resources.machine_info import LinuxMachine
machine = LinuxMachine(pathlib.Path("/"))
info, memory = machine.info(), machine.memory()
print(json.dumps({
    "cpu": info.cpu_millicores, "memory": info.memory_bytes, "cpu_ns": machine.cpu_usage_ns(),
    "used": memory.capacity - memory.available, "rss": machine.memory_use().rss_bytes,
}))
"""
USE = {"used": 400 * MIB, "rss": 300 * MIB, "cpu_ns": 42000}
HOST_BYTES = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def seen(folder: Path, files: dict[str, object]) -> dict[str, int]:
    for name, content in files.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(f"{content}\n")
    script = 'mount --bind "$0" /sys/fs/cgroup && exec "$@"'
    command = ["unshare", "--mount", "sh", "-c", script, str(folder), sys.executable, "-c", READ]
    return json.loads(run(command))


@pytest.mark.parametrize("files", [V1, V2], ids=["v1", "v2"])
def test_node_capacity_and_usage_come_from_the_containers_cgroup(
    tmp_path: Path, files: dict[str, object]
) -> None:
    assert seen(tmp_path, files) == {"cpu": 500, "memory": 1500 * MIB, **USE}


@pytest.mark.parametrize(
    "files",
    [
        V1 | {"memory/memory.limit_in_bytes": 2**63 - 4096, "cpu/cpu.cfs_quota_us": -1},
        V2 | {"memory.max": "max", "cpu.max": "max 100000"},
    ],
    ids=["v1", "v2"],
)
def test_without_cgroup_limits_node_capacity_is_the_hosts(
    tmp_path: Path, files: dict[str, object]
) -> None:
    cpu = len(os.sched_getaffinity(0)) * 1000
    assert seen(tmp_path, files) == {"cpu": cpu, "memory": HOST_BYTES, **USE}


def test_cgroup_v1_root_is_not_mistaken_for_a_container(tmp_path: Path) -> None:
    assert seen(tmp_path, V1 | {"memory/release_agent": ""})["memory"] == HOST_BYTES
