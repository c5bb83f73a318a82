"""The cgroups of pods, named and made for either cgroup driver."""

import asyncio
import json
import logging
from collections.abc import Sequence
from pathlib import Path

import pytest

from support import virtual_loop
from support.agent.node_storage import FakeMounter, node_storage
from support.objects.agent import pod
from wherry.agent.node.orphans import OrphanCleaner
from wherry.agent.pod.checkpoint import DiskCheckpoint
from wherry.agent.resources.cgroups.cgroupfs import LinuxCgroups, can_limit_swap
from wherry.agent.resources.cgroups.hierarchy import NodeCgroups
from wherry.agent.resources.cgroups.resource_conversion import (
    NodeLimits,
    PodCgroup,
    candidate_cgroup_paths,
    container_resources,
    driver_path,
    pod_cgroup,
    qos_class_cgroups,
)
from wherry.agent.resources.cgroups.systemd import SystemdError
from wherry.agent.runtime.config import CgroupDriver
from wherry.agent.runtime.cri.values import ContainerdConfig, cgroup_driver, configuration, features
from wherry.agent.runtime.hollow.runtime import HollowRuntime
from wherry.agent.runtime.interface import RuntimeVersion
from wherry.agent.runtime.log_files import LogFiles
from wherry.agent.spec.views import Pod
from wherry.wire.cri import runtime_pb2 as pb
from wherry.wire.cri.runtime_pb2 import StatusResponse

SYSTEMD = CgroupDriver.SYSTEMD
CGROUPFS = CgroupDriver.CGROUPFS
NAME = "kubepods-burstable-podu_1.slice"
PATH = f"/kubepods.slice/kubepods-burstable.slice/{NAME}"
LIMITED = PodCgroup(PATH, cpu_shares=512, cpu_quota_us=50_500, memory_limit_bytes=64 << 20)


class FakeSystemd:
    """Remembers what it is asked, and makes and removes the directories of slices."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.calls: list[Sequence[str]] = []
        self.slices: set[str] = set()

    def __call__(self, arguments: Sequence[str]) -> None:
        self.calls.append(arguments)
        method, _, name = arguments[:3]
        if (name in self.slices) is (method == "StartTransientUnit"):
            raise SystemdError(f"Call failed: {method} {name}")
        if method == "StopUnit":
            self.slices.remove(name)
        else:
            self.slices.add(name)
            (self.root / PATH.lstrip("/")).mkdir(parents=True, exist_ok=True)

    def methods(self) -> list[str]:
        return [call[0] for call in self.calls]


@pytest.fixture
def unified(tmp_path: Path) -> Path:
    (tmp_path / "cgroup.controllers").write_text("cpu memory pids")
    return tmp_path


@pytest.mark.parametrize(
    ("path", "slices"),
    [
        ("/kubepods", "/kubepods.slice"),
        ("/kubepods/burstable/podu-1", PATH),
        ("/lab-a/kubepods", "/lab_a.slice/lab_a-kubepods.slice"),
    ],
)
def test_cgroup_path_converts_to_nested_systemd_slice_names(path: str, slices: str) -> None:
    assert driver_path(path, SYSTEMD) == slices
    assert driver_path(path, CGROUPFS) == path


def test_pod_cgroup_is_found_under_both_drivers_names() -> None:
    made = pod(metadata={"uid": "a-b"})
    for driver in CgroupDriver:
        assert pod_cgroup(made, "", driver).path in candidate_cgroup_paths("a-b", "")


def test_qos_class_cpu_shares_are_the_sum_of_its_pods_requests() -> None:
    def asking(cpu: str, memory: str = "1Mi", **status: str) -> Pod:
        amounts = {"cpu": cpu, "memory": memory}
        container = {"name": "c", "image": "i:1", "resources": {"requests": amounts}}
        return pod({"containers": [container]}, status=status)

    pods = [asking("1500m"), asking("500m"), asking("4", phase="Succeeded"), pod()]
    made = qos_class_cgroups(pods, NodeLimits(4000), "", CGROUPFS)
    assert [(c.path, c.cpu_shares) for c in made] == [
        ("/kubepods", 4096),
        ("/kubepods/burstable", 2048),
        ("/kubepods/besteffort", 2),
    ]
    idle = qos_class_cgroups([], NodeLimits(4000), "", SYSTEMD)
    assert (idle[1].path, idle[1].cpu_shares) == (
        "/kubepods.slice/kubepods-burstable.slice",
        2,
    )


def test_the_driver_is_read_from_the_runtime() -> None:
    def of(driver: "pb.CgroupDriver.ValueType") -> pb.RuntimeConfigResponse:
        linux = pb.LinuxRuntimeConfiguration(cgroup_driver=driver)
        return pb.RuntimeConfigResponse(linux=linux)

    assert cgroup_driver(of(pb.SYSTEMD)) is SYSTEMD
    assert cgroup_driver(of(pb.CGROUPFS)) is CGROUPFS
    assert cgroup_driver(pb.RuntimeConfigResponse()) is CGROUPFS


@pytest.mark.parametrize(
    ("options", "driver"),
    [
        ({"SystemdCgroup": True, "BinaryName": "runc"}, SYSTEMD),
        ({"SystemdCgroup": False}, CGROUPFS),
        ({}, CGROUPFS),
        (None, CGROUPFS),
    ],
)
def test_the_driver_is_read_from_containerd_1s_configuration(
    options: dict[str, object] | None, driver: CgroupDriver
) -> None:
    runtimes = {"runc": {"options": options}, "other": {"options": {"SystemdCgroup": True}}}
    containerd = {"defaultRuntimeName": "runc", "runtimes": runtimes}
    config = {"containerd": containerd, "sandboxImage": "pause:3.9", "cni": {}}
    assert configuration(json.dumps(config)) == ContainerdConfig(driver, "pause:3.9")


@pytest.mark.parametrize("text", ["", "{}", "not json", '{"containerd": 1}'])
def test_runtime_without_visible_configuration_defaults_to_cgroupfs(text: str) -> None:
    assert configuration(text) == ContainerdConfig(CGROUPFS, "")


def test_systemd_is_given_a_pods_limits(unified: Path) -> None:
    systemd = FakeSystemd(unified)
    cgroups = LinuxCgroups(unified, systemd)
    cgroups.ensure(LIMITED)
    [call] = systemd.calls
    assert call[:5] == ["StartTransientUnit", "ssa(sv)a(sa(sv))", NAME, "replace", "8"]
    text = " ".join(call)
    assert "CPUWeight t 20 " in text
    assert f"MemoryMax t {64 << 20} " in text
    assert "CPUQuotaPerSecUSec t 510000 0" in text  # 50.5 %, in the whole percents of systemd

    cgroups.ensure(LIMITED)
    assert systemd.methods() == ["StartTransientUnit"]  # nothing has changed: nothing is asked

    cgroups.ensure(PodCgroup(PATH, cpu_shares=2, cpu_quota_us=0, memory_limit_bytes=0))
    assert systemd.methods()[1:] == ["StartTransientUnit", "SetUnitProperties"]
    infinity = 2**64 - 1
    assert systemd.calls[-1][2:] == [
        *(NAME, "true", "3", "CPUWeight", "t", "1"),
        *("MemoryMax", "t", str(infinity), "CPUQuotaPerSecUSec", "t", str(infinity)),
    ]


def test_a_slice_that_was_stopped_meanwhile_is_made_again(unified: Path) -> None:
    systemd = FakeSystemd(unified)
    cgroups = LinuxCgroups(unified, systemd)
    cgroups.ensure(LIMITED)
    systemd.slices.clear()
    (unified / PATH.lstrip("/")).rmdir()
    cgroups.ensure(LIMITED)
    assert systemd.slices == {NAME}


def test_pod_slice_is_stopped_only_where_it_exists(unified: Path) -> None:
    systemd = FakeSystemd(unified)
    cgroups = LinuxCgroups(unified, systemd)
    cgroups.ensure(LIMITED)
    for path in candidate_cgroup_paths("u-1", ""):
        cgroups.remove(path)
    assert systemd.methods() == ["StartTransientUnit", "StopUnit"]
    assert not (unified / PATH.lstrip("/")).exists()


def test_cgroup_v1_has_other_names_for_limits(tmp_path: Path) -> None:
    systemd = FakeSystemd(tmp_path)
    LinuxCgroups(tmp_path, systemd).ensure(LIMITED)
    text = " ".join(systemd.calls[0])
    assert "CPUShares t 512 " in text
    assert f"MemoryLimit t {64 << 20} " in text


@pytest.mark.parametrize(
    ("there", "enabled"), [("cpu io memory pids", "+cpu +memory +pids"), ("cpu pids", "+cpu +pids")]
)
def test_missing_cgroup_controller_does_not_disable_the_others(
    unified: Path, there: str, enabled: str
) -> None:
    (unified / "cgroup.controllers").write_text(there)
    LinuxCgroups(unified).ensure(PodCgroup("/kubepods/podu", 1024, 50_000, 1 << 20))
    assert (unified / "kubepods/cgroup.subtree_control").read_text() == enabled


def test_plain_cgroups_are_written_and_removed_by_the_agent(unified: Path) -> None:
    systemd = FakeSystemd(unified)
    cgroups = LinuxCgroups(unified, systemd)
    cgroups.ensure(PodCgroup("/kubepods/podu", 1024, 50_000, 1 << 20))
    made = unified / "kubepods/podu"
    written = {file.name: file.read_text() for file in made.iterdir()}
    assert written == {
        "cpu.weight": "39",
        "cpu.max": "50000 100000",
        "memory.max": "1048576",
        "pids.max": "max",
    }
    for file in made.iterdir():
        file.unlink()  # the kernel's files go with their directory
    (made / "of-a-container").mkdir()
    cgroups.remove("/kubepods/podu")
    assert not made.exists()
    assert not systemd.calls


def test_cgroups_of_pods_that_are_gone_are_swept(unified: Path) -> None:
    systemd = FakeSystemd(unified)
    kernel = LinuxCgroups(unified, systemd)
    kernel.ensure(LIMITED)
    for name in ("podgone", "podhere", "burstable/podgone-too", "besteffort"):
        (unified / "kubepods" / name).mkdir(parents=True)

    async def main() -> None:
        cgroups = NodeCgroups(
            kernel, HollowRuntime(virtual_loop.VirtualClock()).cgroup_driver, list
        )
        await cgroups.sweep(lambda: ["here", "u-1"])
        assert systemd.slices == {NAME}
        await cgroups.sweep(lambda: ["here"])

    virtual_loop.run(main())
    assert not systemd.slices
    left = {str(p.relative_to(unified / "kubepods")) for p in (unified / "kubepods").rglob("*/")}
    assert left == {"podhere", "burstable", "besteffort"}


def test_systemd_error_is_logged_once_and_is_not_fatal(
    unified: Path, caplog: pytest.LogCaptureFixture
) -> None:
    def refuse(arguments: Sequence[str]) -> None:
        raise SystemdError(f"systemd: {arguments[0]} {arguments[2]}: Access denied")

    cgroups = LinuxCgroups(unified, refuse)
    with caplog.at_level(logging.INFO):
        cgroups.ensure(LIMITED)
        cgroups.ensure(LIMITED)
    [record] = caplog.records
    assert record.getMessage() == (
        f"cgroup not set up fully: systemd: SetUnitProperties {NAME}: Access denied"
    )
    assert record.exc_info is None


def test_failure_to_set_a_cgroup_limit_is_returned_as_a_message(unified: Path) -> None:
    cgroups = LinuxCgroups(unified)
    limited = PodCgroup("/kubepods/podu", 2, 0, 1 << 20)
    (unified / "kubepods/podu/memory.max").mkdir(parents=True)
    assert cgroups.ensure(limited).endswith("podu/memory.max: Is a directory")
    assert cgroups.ensure(PodCgroup(limited.path, 2)) == ""
    (unified / "kubepods/podu/memory.max").rmdir()
    assert cgroups.ensure(limited) == ""


@pytest.mark.parametrize(
    ("version", "shown", "has_cdi"),
    [("1.6.20", "{}", False), ("v2.1.9", '{"enableCDI": false}', False), ("v2.4.0", "{}", True)],
)
def test_cdi_support_follows_from_containerd_version_and_config(
    version: str, shown: str, has_cdi: bool
) -> None:
    found = features(StatusResponse(), configuration(shown), RuntimeVersion("containerd", version))
    assert found.cdi is has_cdi


def test_a_pod_keeps_its_directory_while_it_is_known_even_without_containers(
    unified: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    root = tmp_path_factory.mktemp("agent")
    for uid in ("gone", "known"):
        (root / "pods" / uid / "volumes").mkdir(parents=True)

    async def main() -> None:
        runtime = HollowRuntime(virtual_loop.VirtualClock())
        kernel = LinuxCgroups(unified, FakeSystemd(unified))
        await OrphanCleaner(
            runtime,
            node_storage(root).volumes,
            LogFiles(root / "logs"),
            NodeCgroups(kernel, runtime.cgroup_driver, list),
            DiskCheckpoint(root, FakeMounter()),
            lambda: {"known": pod({})},
            asyncio.Event(),
        ).sweep()

    asyncio.run(main())
    assert [each.name for each in (root / "pods").iterdir()] == ["known"]


def test_huge_page_limit_also_holds_for_reservations(unified: Path) -> None:
    made = unified / "kubepods/podu"
    made.mkdir(parents=True)
    (made / "hugetlb.2MB.rsvd.max").write_text("max")
    limits = (("2MB", 0), ("1GB", 1 << 30))
    assert (
        LinuxCgroups(unified).ensure(PodCgroup("/kubepods/podu", 2, hugepage_limits=limits)) == ""
    )
    assert {file.name: file.read_text() for file in made.glob("hugetlb.*")} == {
        "hugetlb.2MB.max": "0",
        "hugetlb.2MB.rsvd.max": "0",
        "hugetlb.1GB.max": str(1 << 30),  # as under a kernel that counts no reservations
    }


def test_memory_limit_is_not_lowered_below_the_working_set(unified: Path) -> None:
    cgroups = LinuxCgroups(unified)
    made = unified / "kubepods/podu"
    cgroups.ensure(PodCgroup("/kubepods/podu", 2, memory_limit_bytes=512))
    (made / "memory.current").write_text("428")
    smaller = PodCgroup("/kubepods/podu", 2, 5000, memory_limit_bytes=160)
    assert "not lowered to 160 bytes" in cgroups.ensure(smaller)
    assert (made / "memory.max").read_text() == "512"
    assert (made / "cpu.max").read_text() == "5000 100000"
    (made / "memory.stat").write_text("anon 128\ninactive_file 300\n")
    assert cgroups.ensure(smaller) == ""
    assert (made / "memory.max").read_text() == "160"


REQUEST = {"requests": {"memory": "1Gi"}}


@pytest.mark.parametrize(
    ("resources", "spec", "swap_bytes", "expected"),
    [
        (REQUEST, {}, None, None),
        (REQUEST, {}, 0, "0"),
        ({}, {}, 0, "0"),
        (REQUEST, {}, 2 << 30, str(512 << 20)),
        (REQUEST | {"limits": {"memory": "2Gi"}}, {}, 2 << 30, str(512 << 20)),
        (REQUEST | {"limits": {"memory": "1Gi"}}, {}, 2 << 30, "0"),
        (REQUEST, {"priority": 2_000_000_000}, 2 << 30, "0"),
        ({"requests": {"cpu": "1"}}, {}, 2 << 30, "0"),
        ({}, {}, 2 << 30, "0"),
    ],
)
def test_only_burstable_containers_swap_and_only_with_limited_swap(
    resources, spec, swap_bytes, expected
) -> None:
    made = pod({"containers": [{"name": "c", "resources": resources}], **spec})
    given = container_resources(made, made.spec.containers[0], 4 << 30, swap_bytes=swap_bytes)
    assert dict(given.unified).get("memory.swap.max") == expected


def test_swap_is_limited_only_where_the_kernel_has_the_file(unified: Path) -> None:
    (unified / "init.scope").mkdir()
    assert not can_limit_swap(unified)
    (unified / "init.scope/memory.swap.max").touch()
    assert can_limit_swap(unified)
