"""The Vagrantfile's provisioning scripts, run for real on two namespace machines.

Each machine has its own files where provisioning writes, its own processes and network, and
no systemd, which the scripts find out by themselves. Images come from a lab's registry.
"""

import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from lablib import bringup, cgroups, network, ranges, state, teardown
from lablib.kubectl import debian_build, has_condition
from lablib.layout import Layout
from lablib.names import Host, Role, Runtime
from lablib.processes import Processes
from support.clusters.lab import ROOT, Kubectl, call, until
from support.clusters.lab_machine import Machine, running_machine

pytestmark = pytest.mark.cluster

LAB = "provision"


@pytest.fixture(scope="module")
def layout() -> Iterator[Layout]:
    """The cables and the registry of a lab, and nothing else of it."""
    teardown.destroy(LAB)
    with state.exclusive("ranges"):
        made = Layout(LAB, ranges.choose(LAB, network.routed_networks()), 1, 1, Runtime.CRI)
        state.write(made, state.Phase.STARTING)
        network.create(made)
    try:
        made.data.mkdir(parents=True)
        bringup.fill_registry(made)
        bringup.launch(made, Processes(made), made.of(Role.REGISTRY), "registry")
        yield made
    finally:
        teardown.destroy(LAB)


@pytest.fixture
def kubepods() -> Iterator[None]:
    """Remove the cgroup `kubepods`, which the machines share with this one, if the test made it."""
    trees = (cgroups.ROOT, *cgroups.ROOT.glob("*/"))
    new = [top for tree in trees if not (top := tree / "kubepods").exists()]
    yield
    cgroups.remove(new)


def provision(machine: Machine, layout: Layout, host: Host, script: str, **settings: str) -> str:
    done = machine.run(
        ROOT / "scripts" / "provision" / script,
        env={
            "WHERRY_NAME": host.name,
            "WHERRY_ADDRESS": str(layout.address(host)),
            "WHERRY_MIRROR": layout.registry,
            **settings,
        },
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.usefixtures("kubepods")
def test_master_and_node_make_a_cluster(layout: Layout, tmp_path: Path) -> None:
    (master,) = layout.of(Role.MASTER)
    (node,) = layout.of(Role.NODE)
    with (
        running_machine(layout.netns(master), tmp_path / "master") as first,
        running_machine(layout.netns(node), tmp_path / "node") as second,
    ):
        printed = provision(first, layout, master, "master.sh")
        assert "ready" in printed
        assert "runs already" in provision(first, layout, master, "master.sh")
        token = first.path("/var/lib/wherry/join.token").read_text().strip()
        provision(
            second,
            layout,
            node,
            "node.sh",
            WHERRY_MASTER=str(layout.address(master)),
            WHERRY_TOKEN=token,
        )
        kubectl = Kubectl(
            debian_build(), str(first.path("/var/lib/wherry/admin.kubeconfig")), "default"
        )
        until(lambda: ready(kubectl) == {"master-1", "node-1"}, "two Ready nodes")
        kubectl("create", "deployment", "web", "--image=nginx", "--replicas=2")
        kubectl("rollout", "status", "deployment/web", "--timeout=280s")
        pods = kubectl.json("pods")["items"]
        assert {pod["spec"]["nodeName"] for pod in pods} == {"master-1", "node-1"}


def ready(kubectl: Kubectl) -> set[str]:
    """Who is Ready, and not tainted any more for not being it: pods spread over these."""
    return {
        node["metadata"]["name"]
        for node in kubectl.json("nodes")["items"]
        if has_condition(node, "Ready") and not node["spec"].get("taints")
    }


def test_a_node_without_a_master_is_told_what_is_missing(layout: Layout, tmp_path: Path) -> None:
    (node,) = layout.of(Role.NODE)
    with running_machine(layout.netns(node), tmp_path / "node") as machine:
        done = machine.run(ROOT / "scripts" / "provision" / "node.sh")
        assert done.returncode != 0
        assert "set WHERRY_MASTER" in done.stderr


def common(script: str, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
    """Run a script that has the functions of common.sh."""
    source = f"WHERRY_ADDRESS=192.0.2.1; . {ROOT}/scripts/provision/common.sh; {script}"
    return call(["bash", "-c", source, "bash", *arguments])


@pytest.mark.parametrize("kept", ["true", "false"])
def test_a_host_keeps_the_cgroup_driver_that_its_pods_run_with(tmp_path: Path, kept: str) -> None:
    config = tmp_path / "config.toml"
    config.write_text(f'[plugins."runc".options]\n      SystemdCgroup = {kept}\n')
    assert common('has_systemd() { true; }; systemd_cgroup "$1"', config).stdout == f"{kept}\n"


@pytest.mark.parametrize(
    ("config", "private"),
    [
        ("version = 2", "true"),
        ("SystemdCgroup = true", "false"),
        ("netns_mounts_under_state_dir = false\nSystemdCgroup = true", "false"),
        ("netns_mounts_under_state_dir = true\nSystemdCgroup = true", "true"),
    ],
)
def test_a_host_keeps_its_place_for_namespaces(tmp_path: Path, config: str, private: str) -> None:
    (tmp_path / "config.toml").write_text(config)
    assert common('private_netns "$1"', tmp_path / "config.toml").stdout == f"{private}\n"


def test_a_new_host_without_systemd_has_plain_cgroups(tmp_path: Path) -> None:
    done = common('has_systemd() { false; }; systemd_cgroup "$1"', tmp_path / "none")
    assert done.stdout == "false\n", done.stderr


def test_a_deadline_counts_seconds_however_long_each_try_takes() -> None:
    began = time.perf_counter()
    done = common('wait_until 2 "the moon" sh -c "sleep 1; false"')
    assert done.returncode != 0
    assert "the moon did not come up within 2 s" in done.stderr
    assert time.perf_counter() - began < 60
