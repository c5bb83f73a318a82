"""A node on a real kernel with systemd, provisioned by the Vagrantfile's script.

The tests are one story in this order: each begins with what the one before left, since every new
machine would cost minutes. What they check is in `vmlib.checks`; `scripts/vm check` has more of it.
"""

from vmlib import checks, storage
from vmlib.checks import Cluster


def test_pods_run_and_are_reached(cluster: Cluster) -> None:
    checks.pods_run_on_every_node(cluster)


def test_containers_are_in_systemds_cgroups(cluster: Cluster) -> None:
    checks.cgroup_driver(cluster.machines[0], systemd=True)


def test_pods_outlive_the_agent_and_containerd(cluster: Cluster) -> None:
    checks.a_stopped_agent_costs_no_pod(cluster, cluster.machines[0])
    checks.a_restarted_containerd_costs_no_pod(cluster, cluster.machines[0])


def test_names_resolve_with_systemd_resolved(cluster: Cluster) -> None:
    checks.pods_resolve_outside_names(cluster, cluster.machines[0])


def test_nfs_volume_is_mounted_and_its_data_outlives_the_pod(cluster: Cluster) -> None:
    storage.nfs_is_mounted_and_outlives_its_pod(cluster, cluster.machines[0])


def test_cluster_works_behind_a_firewall_with_the_documented_ports_open(cluster: Cluster) -> None:
    checks.everything_works_behind_a_firewall(cluster, cluster.machines[0])


def test_a_reboot_brings_the_pods_back(cluster: Cluster) -> None:
    checks.pods_survive_a_reboot(cluster, cluster.machines[0])
    checks.outside_names_resolve(cluster, cluster.machines[0])
