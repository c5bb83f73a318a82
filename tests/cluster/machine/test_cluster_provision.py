"""`wherry install`, by the Vagrantfile's provisioning scripts, and `wherry uninstall`, run
for real on two namespace machines.

Each machine has its own files where provisioning writes, its own processes and network, and
no systemd, which the command finds out by itself. Images come from a lab's registry.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest

from lablib import bringup, cgroups, network, ranges, state, teardown
from lablib.kubectl import debian_build, has_condition
from lablib.layout import Layout
from lablib.names import Host, Role, Runtime
from lablib.processes import Processes
from support import ROOT
from support.clusters.lab import Kubectl, new_lab_name
from support.clusters.lab_machine import Machine, running_machine
from support.search import RELEASE
from support.waiting import until

LAB = new_lab_name()


@pytest.fixture(scope="module")
def layout() -> Iterator[Layout]:
    """The cables and the registry of a lab, and nothing else of it."""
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


def provision(machine: Machine, layout: Layout, host: Host, script: str, **settings: str) -> str:
    done = machine.run(
        ROOT / "scripts" / "provision" / script,
        # The machines share one tree of cgroups.
        f"--kubelet-arg=cgroup-root=/wherry/{LAB}/{host.name}",
        env={
            "WHERRY_NAME": host.name,
            "WHERRY_ADDRESS": str(layout.address(host)),
            "WHERRY_MIRROR": layout.registry,
            **settings,
        },
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def output(machine: Machine, script: str) -> str:
    done = machine.run("sh", "-ec", script)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


OWNER = """
mkdir -p /etc/containerd/certs.d/registry.example.test /opt/cni/bin
echo 'root = "/srv/containerd"' > /etc/containerd/config.toml
echo key > /etc/containerd/certs.d/registry.example.test/client.key
echo theirs > /opt/cni/bin/vlan
iptables -P FORWARD DROP; iptables -N DOCKER-USER; iptables -A FORWARD -j DOCKER-USER
"""
"""A machine with settings of its own, and with the FORWARD policy that Docker sets."""
STATE = """
cat /etc/containerd/config.toml /etc/containerd/certs.d/*/client.key /opt/cni/bin/vlan
ip -br -4 address; ip route; nft --stateless list ruleset; cat /proc/sys/net/ipv4/ip_forward
"""
HELD = "cut -d' ' -f2 /proc/mounts; ps -eo comm="
"""May only shrink: a machine is born with the mounts of other labs, which end when they like."""


def install_again(machine: Machine) -> None:
    """A run of the installed command keeps the settings and the containers."""
    tasks = "ctr -a /run/wherry-containerd/containerd.sock -n k8s.io tasks list | sort"
    running = output(machine, tasks)
    assert "copy Wherry" not in output(machine, "wherry install --kubelet-arg max-pods=50")
    assert output(machine, tasks) == running
    settings = machine.path("/etc/wherry/config.yaml").read_text()
    assert "cgroup-root" in settings
    assert "max-pods=50" in settings


def test_install_forms_a_cluster_and_uninstall_leaves_no_trace(
    layout: Layout, tmp_path: Path
) -> None:
    (master,) = layout.of(Role.MASTER)
    (node,) = layout.of(Role.NODE)
    with (
        running_machine(layout.netns(master), tmp_path / "master") as first,
        running_machine(layout.netns(node), tmp_path / "node") as second,
    ):
        before = {}
        for machine in (first, second):
            output(machine, OWNER)
            before[machine] = (output(machine, STATE), output(machine, HELD), machine.own_files())
        assert "ready" in provision(first, layout, master, "master.sh")
        token = first.path("/var/lib/wherry/join.token").read_text().strip()
        joining = {"WHERRY_MASTER": str(layout.address(master)), "WHERRY_TOKEN": token}
        provision(second, layout, node, "node.sh", **joining)
        kubectl = Kubectl(
            debian_build(), str(first.path("/var/lib/wherry/admin.kubeconfig")), "default"
        )
        until(lambda: ready(kubectl) == {"master-1", "node-1"}, "two Ready nodes")
        kubectl("create", "deployment", "web", "--image=nginx", "--replicas=2")
        kubectl("rollout", "status", "deployment/web", "--timeout=280s")
        pods = kubectl.json("pods")["items"]
        assert {pod["spec"]["nodeName"] for pod in pods} == {"master-1", "node-1"}
        for pod in pods:
            output(second, f"curl -sS --noproxy '*' --max-time 60 http://{pod['status']['podIP']}/")

        if RELEASE:
            install_again(second)

        for machine in (second, first):
            output(machine, "wherry uninstall --purge --yes")
            shown, held, files = before[machine]
            assert machine.own_files() == files
            assert output(machine, STATE).splitlines() == shown.splitlines()
            assert set(output(machine, HELD).split()) <= set(held.split())
        assert not [path for top in cgroups.tops(LAB) for path in top.glob("*/kubepods")]


def ready(kubectl: Kubectl) -> set[str]:
    """Who is Ready, and not tainted any more for not being it: pods spread over these."""
    return {
        node["metadata"]["name"]
        for node in kubectl.json("nodes")["items"]
        if has_condition(node, "Ready") and not node["spec"].get("taints")
    }


def test_node_provisioning_without_wherry_master_fails_with_a_hint(
    layout: Layout, tmp_path: Path
) -> None:
    (node,) = layout.of(Role.NODE)
    with running_machine(layout.netns(node), tmp_path / "node") as machine:
        done = machine.run(ROOT / "scripts" / "provision" / "node.sh")
        assert done.returncode != 0
        assert "set WHERRY_MASTER" in done.stderr
