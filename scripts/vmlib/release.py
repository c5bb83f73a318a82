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
    """Start a master as `scripts/vm up` does, add a node, and try all of `checks`.

    Only the master's services are disturbed, because `tests/vm/agent` does the same to a node.

    Raises:
        LabError: something does not hold; the machines stay, to be looked at.
    """
    bringup.up(layout, 0, steps, outside=False, proof=True)
    master, node = (bringup.machine(layout, guest) for guest in (MASTER, *nodes(1)))
    with steps.step("a node joins; its owner chooses plain cgroups"):
        _join_with_plain_cgroups(layout, node, steps)
    on = Cluster(layout, [master, node])
    with steps.step("one pod on each node: addresses, Service, names, logs, exec"):
        checks.pods_run_on_every_node(on)
    with steps.step("systemd makes the cgroups of the master's containers, and not the node's"):
        checks.cgroup_driver(master, systemd=True)
        checks.cgroup_driver(node, systemd=False)
    with steps.step("systemctl stop and start wherry on master"):
        checks.a_stopped_agent_costs_no_pod(on, master)
    with steps.step("systemctl restart wherry-containerd on master"):
        checks.a_restarted_containerd_costs_no_pod(on, master)
    with steps.step("systemd-resolved on master"):
        checks.pods_resolve_outside_names(on, master)
    with steps.step("a firewall on master that drops INPUT"):
        checks.everything_works_behind_a_firewall(on, master)
    with steps.step("reboot master"):
        checks.pods_survive_a_reboot(on, master)
        checks.outside_names_resolve(on, master)
    with steps.step("power loss of node"):
        checks.pods_survive_a_power_loss(on, node)
    with steps.step("no log has a traceback"):
        for machine in on.machines:
            checks.no_log_has_a_traceback(machine)


def _join_with_plain_cgroups(layout: Layout, node: Machine, steps: Steps) -> None:
    bringup.boot(layout, [node.guest], steps)
    bringup.join(layout, [node.guest], steps, outside=False)
    node.run("sh", "-ec", _PLAIN)
    node.run("wherry", "install", f"--timeout={cluster.READY_S}", timeout_s=PROVISION_S)
    cluster.wait_for_nodes(layout, [node.guest.name])
