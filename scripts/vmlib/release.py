"""`scripts/vm check`: everything that must hold on real machines, in one run."""

from lablib.steps import Steps
from vmlib import bringup, checks, cluster
from vmlib.checks import Cluster
from vmlib.layout import MASTER, Layout, nodes
from vmlib.machine import PROVISION_S, Machine

_PLAIN = """
mkdir /etc/wherry/containerd.toml.d
cat > /etc/wherry/containerd.toml.d/cgroups.toml << END
plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options.SystemdCgroup = false
END
"""


def check(layout: Layout, steps: Steps) -> None:
    """Start master and node as `scripts/vm up` does, add a third machine, and try all of `checks`.

    Raises:
        LabError: something does not hold; the machines stay, to be looked at.
    """
    bringup.up(layout, 1, steps, outside=False, proof=True)
    master, node, third = (bringup.machine(layout, guest) for guest in (MASTER, *nodes(2)))
    two = Cluster(layout, [master, node])
    with steps.step("one pod on each node: addresses, Service, names, logs, exec"):
        checks.pods_run_on_every_node(two)
    with steps.step("new machines have systemd make their containers' cgroups"):
        for machine in (master, node):
            checks.cgroup_driver(machine, systemd=True)
    with steps.step("a third machine joins; its owner chooses plain cgroups"):
        _join_with_plain_cgroups(layout, third, steps)
    on = Cluster(layout, [master, node, third])
    with steps.step("its pod answers the others"):
        checks.pods_run_on_every_node(on)
        checks.cgroup_driver(third, systemd=False)
    for machine in (node, master):
        name = machine.guest.name
        with steps.step(f"systemctl stop and start wherry on {name}"):
            checks.a_stopped_agent_costs_no_pod(on, machine)
        with steps.step(f"systemctl restart wherry-containerd on {name}"):
            checks.a_restarted_containerd_costs_no_pod(on, machine)
        with steps.step(f"systemd-resolved on {name}"):
            checks.pods_resolve_outside_names(on, machine)
        with steps.step(f"a firewall on {name} that drops INPUT"):
            checks.everything_works_behind_a_firewall(on, machine)
    for machine in (node, third, master):
        with steps.step(f"reboot {machine.guest.name}"):
            checks.pods_survive_a_reboot(on, machine)
    with steps.step("names of the network after the reboots"):
        for machine in (node, master):
            checks.outside_names_resolve(on, machine)
    with steps.step("power loss of node"):
        checks.pods_survive_a_power_loss(on, node)
    with steps.step("no log has a traceback"):
        for machine in on.machines:
            checks.no_log_has_a_traceback(machine)


def _join_with_plain_cgroups(layout: Layout, third: Machine, steps: Steps) -> None:
    bringup.boot(layout, [third.guest], steps)
    bringup.join(layout, [third.guest], steps, outside=False)
    third.run("sh", "-ec", _PLAIN)
    third.run("wherry", "install", f"--timeout={cluster.READY_S}", timeout_s=PROVISION_S)
    cluster.wait_for_nodes(layout, [third.guest.name])
