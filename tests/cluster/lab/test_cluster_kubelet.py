"""A node with Kubernetes' kubelet and kube-proxy works, and changes nothing on the machine."""

from pathlib import Path

import pytest

from lablib import kubelet, teardown
from lablib.errors import LabError
from support.clusters.lab import call, running_lab
from support.programs import missing

pytestmark = pytest.mark.release

SETTINGS = (
    *(f"/proc/sys/{name}" for name in kubelet.KERNEL_SETTINGS),
    "/proc/sys/net/ipv4/conf/all/route_localnet",
    "/proc/sys/net/netfilter/nf_conntrack_max",
    "/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close_wait",
    "/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_established",
    "/sys/module/nf_conntrack/parameters/hashsize",
)
DEFAULT_PATHS = (
    "/usr/libexec/kubernetes",
    "/var/lib/kubelet/pods",
    "/var/lib/kubelet/pod-resources",
    "/var/lib/kubelet/device-plugins",
    "/var/log/containers",
    "/var/log/pods",
)


def machine() -> dict[str, object]:
    """What the two programs change on a machine of their own."""
    cgroups = Path("/sys/fs/cgroup")
    mounts = [line.split()[4] for line in Path("/proc/self/mountinfo").read_text().splitlines()]
    return {
        **{name: Path(name).read_text() for name in SETTINGS if Path(name).exists()},
        **{name: Path(name).exists() for name in DEFAULT_PATHS},
        "cgroups": sorted([*cgroups.glob("kube*"), *cgroups.glob("*/kube*")]),
        "mounts": [point for point in mounts if point.startswith("/proc/sys") or point == "/run"],
    }


def test_the_kubelet_runs_the_demo_and_the_machine_keeps_its_settings() -> None:
    try:
        kubelet.program("kubelet")
    except LabError:
        missing("kubelet", "run scripts/programs")
    before = machine()
    with running_lab("--masters", "1", "--nodes", "2", "--kubelet", "node-2") as (lab, printed):
        assert "pod to pod, on another host" in printed
        nodes = [line.split() for line in lab("kubectl", "--", "get", "nodes").splitlines()[1:]]
        assert [(node[1], "wherry" in node[-1]) for node in nodes] == [
            ("Ready", True),
            ("Ready", False),
        ]
        rows = [line.split() for line in lab("status").splitlines()]
        pids = [row[2] for row in rows if row[1] in ("kubelet", "kube-proxy")]
        assert len(pids) == 2
        for pid in pids:
            inside = ("nsenter", "--mount", "--target", pid)
            assert call([*inside, "test", "-w", "/proc/sys/vm/swappiness"]).returncode == 1
            assert call([*inside, "ls", "/run/wherry"]).stdout.split() == [lab.name]
        assert machine() == before
    assert machine() == before
    assert teardown.leftovers(lab.name) == []
