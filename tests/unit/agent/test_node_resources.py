"""What a node offers, and what pod-level resources, overhead and huge pages become in cgroups."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from support.objects.agent import pod
from wherry.agent.node.resource_flags import ResourceFlags
from wherry.agent.resources.allocatable import format_quantities
from wherry.agent.resources.cgroups.cgroupfs import LinuxCgroups
from wherry.agent.resources.cgroups.resource_conversion import (
    NodeLimits,
    PodCgroup,
    container_resources,
    oom_score_adj,
    pod_cgroup,
    qos_class_cgroups,
)
from wherry.agent.resources.machine_info import HollowMachine, hugepages
from wherry.agent.runtime.config import CgroupDriver
from wherry.agent.spec.environment import NodeFacts, resource_value
from wherry.agent.stats.kernel import KernelCounters
from wherry.agent.stats.model import CgroupStats
from wherry.api.errors import ConfigError

CGROUPFS = CgroupDriver.CGROUPFS


def test_reservations_thresholds_and_huge_pages_are_not_allocatable(tmp_path: Path) -> None:
    (tmp_path / "hugepages-2048kB").mkdir()
    (tmp_path / "hugepages-2048kB/nr_hugepages").write_text("512\n")
    machine = HollowMachine(4, 8 << 30)
    flags = ResourceFlags(system_reserved="cpu=0.5, memory=1Gi", kube_reserved="cpu=1,pid=304")
    offer = flags.parse_settings().capacity_and_allocatable(
        replace(machine.info(), hugepages=hugepages(tmp_path))
    )
    assert format_quantities(offer.allocatable) == {
        "cpu": "2500m",
        "memory": f"{(6 * 1024 - 100) << 10}Ki",
        "ephemeral-storage": f"{1023 << 20}Ki",
        "hugepages-2Mi": "1Gi",
    }
    top = qos_class_cgroups([], flags.parse_settings().kubepods_limits(machine), "", CGROUPFS)[0]
    assert top == PodCgroup("/kubepods", 2560, 0, 7 << 30, 4_194_000)
    with pytest.raises(ConfigError, match="leave no memory"):
        ResourceFlags(kube_reserved="memory=8Gi").parse_settings().kubepods_limits(machine)


def test_containers_share_the_pods_resources_and_the_overhead_is_added() -> None:
    own = {"cpu": "1", "memory": "100Mi"}
    overhead = {"cpu": "250m", "memory": "20Mi"}
    made = pod({"resources": {"requests": own, "limits": own}, "overhead": overhead})
    assert pod_cgroup(made, "", CGROUPFS) == PodCgroup("/kubepods/podu", 1280, 125_000, 120 << 20)
    [container] = made.spec.containers
    inside = container_resources(made, container, 1 << 30, oom_group=True)
    assert (inside.cpu_quota_us, inside.memory_limit_bytes) == (100_000, 100 << 20)
    assert inside.unified == (("memory.oom.group", "1"),)
    assert resource_value(container, "limits.memory", "1Mi", NodeFacts("n", ""), made) == "100"
    assert pod_cgroup(pod({"overhead": overhead}), "", CGROUPFS).memory_limit_bytes == 0


@pytest.mark.parametrize(
    ("spec", "scores"),
    [
        ({}, [800, 800]),
        ({"resources": {"requests": {"memory": 400}}}, [700, 700]),
        ({"priorityClassName": "system-node-critical"}, [-997, -997]),
    ],
)
def test_sidecar_oom_score_is_not_higher_than_its_apps(
    spec: dict[str, Any], scores: list[int]
) -> None:
    app = {"name": "c", "resources": {"requests": {"memory": 200}}}
    sidecar = {"name": "s", "restartPolicy": "Always"}
    made = pod({"containers": [app], "initContainers": [sidecar], **spec})
    both = (*made.spec.sidecars, *made.spec.containers)
    assert [oom_score_adj(made, c, 1000) for c in both] == scores


@pytest.mark.parametrize(
    ("marker", "file"), [("hugetlb", "limit_in_bytes"), ("cgroup.controllers", "max")]
)
def test_a_pod_gets_only_the_huge_pages_it_asks_for(tmp_path: Path, marker: str, file: str) -> None:
    (tmp_path / marker).mkdir()
    made = pod({"containers": [{"name": "c", "resources": {"limits": {"hugepages-2Mi": "4Mi"}}}]})
    LinuxCgroups(tmp_path).ensure(pod_cgroup(made, "", CGROUPFS, NodeLimits(page_sizes=(1 << 30,))))
    written = {path.name: path.read_text() for path in tmp_path.rglob("podu/hugetlb.*")}
    assert written == {f"hugetlb.2MB.{file}": "4194304", f"hugetlb.1GB.{file}": "0"}


@pytest.mark.parametrize(
    "files",
    [
        {
            "cgroup.controllers": "",
            "memory.swap.current": "7\n",
            "io.stat": "0:0 rbytes=4096 wbytes=512 rios=2 wios=1 dbytes=0 dios=0 cost.vrate=1.50\n",
        },
        {
            "memory/memory.stat": "swap 1\ntotal_swap 7\n",
            "blkio/blkio.throttle.io_serviced_recursive": (
                "0:0 Read 2\n0:0 Write 1\n0:0 Total 3\nTotal 3\n"
            ),
            "blkio/blkio.throttle.io_service_bytes_recursive": "0:0 Read 4096\n0:0 Write 512\n",
        },
    ],
    ids=["v2", "v1"],
)
def test_swap_and_disk_io_are_read_from_the_cgroup(tmp_path: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    kernel = KernelCounters(tmp_path)
    assert kernel.swap_and_disk_io("/") == (7, [("0:0", 2, 4096, 1, 512)])
    assert kernel.swap_and_disk_io("/gone") == (0, [])


def test_cpu_and_memory_stats_are_read_from_cgroup_v2(tmp_path: Path) -> None:
    for name, text in {
        "cgroup.controllers": "",
        "cpu.stat": "usage_usec 7\nnr_periods 5\nnr_throttled 2\nthrottled_usec 3\n",
        "cpu.max": "50000 100000\n",
        "memory.stat": "anon 60\nfile 40\ninactive_file 30\npgfault 9\npgmajfault 8\n",
        "memory.current": "100\n",
        "memory.max": "max\n",
        "memory.events": "oom 2\noom_kill 1\n",
        "pids.current": "4\n",
    }.items():
        (tmp_path / name).write_text(text)
    kernel = KernelCounters(tmp_path)
    cpu = (7000, 5, 2, 3000)
    memory = (100, 70, 60, 40, 9, 8, 1)
    assert kernel.cgroup_stats("/") == CgroupStats("/", *cpu, *memory, threads=4, quota_us=50_000)
    assert kernel.cgroup_stats("/gone") == CgroupStats("/gone")
