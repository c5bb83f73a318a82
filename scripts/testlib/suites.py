"""The suites of `scripts/test --release`, in the order in which they run.

A test file belongs to the suite with the longest prefix of its path. A suite must end within 30
minutes on two cores, unless its name begins with `vm` or `soak`. Suites run one after the other.
"""

import functools
import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

LIMIT_S: Final = 30 * 60


@dataclass(frozen=True, slots=True)
class Suite:
    """The test files below `tests/` that begin with one of `prefixes`, or a soak's `command`.

    A soak is repeated after a change of its module in `tests/support/soak`, of a module that this
    imports, or of its `packages`. A suite with `repeats` runs the files of other suites again,
    with containerd 2 and etcd 3.5 first on the PATH.
    """

    name: str
    prefixes: tuple[str, ...] = ()
    command: tuple[str, ...] = ()
    packages: tuple[str, ...] = ()
    repeats: tuple[str, ...] = ()

    @property
    def may_be_long(self) -> bool:
        return self.name.startswith(("vm", "soak"))


def _tests(name: str, *prefixes: str) -> Suite:
    return Suite(name, prefixes=prefixes)


def _soak(name: str, *flags: str, packages: tuple[str, ...] = ()) -> Suite:
    return Suite(f"soak-{name}", command=("scripts/soak", name, *flags), packages=packages)


def _on_later_programs(name: str, *prefixes: str) -> Suite:
    return Suite(name, repeats=prefixes)


_MACHINE: Final = "netns/machine/test_"
_MASTER: Final = ("store", "apiserver", "controllers", "machine")
SUITES: Final = (
    _tests("one-process", "unit/", "arch/"),
    _tests("store-simulated", "unit/store/"),
    _tests("contracts", "contract/"),
    _tests("kubectl-and-libraries", "clients/"),
    _tests("loopback", "integration/"),
    _tests("loopback-addons", "integration/addons/"),
    _tests("loopback-agent", "integration/agent/"),
    _tests("loopback-apiserver", "integration/apiserver/"),
    _tests("loopback-compare", "integration/apiserver/test_compare"),
    _tests("loopback-controllers", "integration/controllers/"),
    _tests("loopback-machine", "integration/machine/", "integration/pki/"),
    _tests("loopback-undo", "integration/undo/"),
    _tests("loopback-store", "integration/store/"),
    _tests("loopback-testing", "integration/testing/"),
    _tests("loopback-sweep", "integration/testing/test_testing_sweep"),
    _tests("loopback-faults", "integration/testing/test_testing_faults"),
    _tests("kubebuilder", "integration/testing/test_kubebuilder"),
    _tests("hosts", "netns/"),
    _tests("hosts-store", "netns/store/"),
    _tests("hosts-masters", "netns/machine/"),
    _tests("hosts-api-address", f"{_MACHINE}api_address"),
    _tests("hosts-rotation", f"{_MACHINE}rotation", f"{_MACHINE}retired"),
    _tests("hosts-status", f"{_MACHINE}status"),
    _tests("hosts-aged", f"{_MACHINE}aged"),  # alone, or its leaders lose their Leases
    _tests("installed-upgrade", f"{_MACHINE}upgrade_installed", f"{_MACHINE}installed_reboot"),
    _tests("installed-releases", f"{_MACHINE}installed_releases"),
    _tests("installed-backups", f"{_MACHINE}installed_backup_locations"),
    _tests("installed-settings", f"{_MACHINE}installed_"),
    _tests("installed-step-back", f"{_MACHINE}step_back_installed"),
    _tests("installed-host-changes", f"{_MACHINE}host_changes"),
    _tests("installed-pages", f"{_MACHINE}owner_pages"),
    _tests("installed-masters", f"{_MACHINE}owner_pages_masters"),
    _tests("installed-restore", f"{_MACHINE}owner_pages_restore"),
    _tests("installed-recovery", f"{_MACHINE}recovery_drill"),
    _tests("installed-databases", f"{_MACHINE}recovery_databases"),
    _tests("installed-vagrant", "netns/lab/test_vagrant"),
    _tests("local-install", "integration/local/"),
    _tests("local-podman", "netns/local/"),
    _tests("local-docker", "netns/local/test_local_docker"),
    _tests("lab-tasks", "cluster/"),
    _tests("lab-why", "cluster/explain/", "cluster/dashboard/"),
    _tests("lab-itself", "cluster/lab/"),
    _tests("lab-chaos", "cluster/lab/test_cluster_chaos"),
    _tests("lab-sabotage", "cluster/lab/test_cluster_sabotage"),
    # Alone, or its watchers miss their time limits.
    _tests("lab-lost-masters", "cluster/lab/test_cluster_lost_masters"),
    _tests("lab-agent", "cluster/agent/"),
    _tests("lab-machine", "cluster/machine/"),
    _tests("lab-rotation", "cluster/machine/test_cluster_rotation"),
    _tests("lab-etcd", "cluster/machine/test_cluster_etcd"),
    _tests("lab-volumes", "cluster/cli/test_cluster_volume"),
    _tests("lab-undo", "cluster/undo/"),
    _tests("lab-addons", "cluster/addons/"),
    _tests("lab-backup", "cluster/addons/backup/"),
    _tests("lab-backup-kills", "cluster/addons/backup/test_cluster_backup_kills"),
    _tests("lab-backup-trust", "cluster/addons/backup/test_cluster_backup_trust"),
    _tests("lab-helm", "cluster/addons/helm/"),
    _tests("lab-helm-kills", "cluster/addons/helm/test_cluster_helm_kills"),
    _tests("lab-mesh", "cluster/addons/mesh/"),
    _tests("lab-multicluster", "cluster/addons/multicluster/"),
    _on_later_programs("containerd-2-agent", "integration/agent/containerd/", "contract/agent/"),
    _on_later_programs("containerd-2-lab", "cluster/agent/"),
    _on_later_programs(
        "containerd-2-upgrade", f"{_MACHINE}upgrade_installed", f"{_MACHINE}installed_reboot"
    ),
    _on_later_programs("containerd-2-settings", f"{_MACHINE}installed_settings"),
    _on_later_programs(
        "etcd-3.5",
        *("contract/store/", "integration/store/test_store_etcd_faults"),
        *("integration/machine/test_on_etcd", "integration/machine/test_restore_plan"),
        "integration/apiserver/test_node_ports_on_etcd",
    ),
    _on_later_programs("etcd-3.5-lab", "cluster/machine/test_cluster_etcd"),
    _tests("soak-alerts", "cluster/alerts/"),
    _tests("soak-extreme-objects", "cluster/controllers/test_cluster_extreme_objects"),
    _soak("world"),
    _soak("store", "--seeds", "1000"),
    _soak("aged", packages=_MASTER),
    _soak("churn", packages=_MASTER),
    _soak("lives", packages=("machine", "cli")),
    _tests("vm-node", "vm/"),
    _tests("vm-install", "vm/machine/"),
    _tests("vm-join", "vm/machine/test_vm_join"),
    _tests("vm-upgrade", "vm/machine/test_vm_upgrade"),
    _tests("vm-docker", "vm/machine/test_vm_docker"),
    _tests("vm-local", "vm/local/"),
)


@functools.cache
def suite_of(file: str) -> Suite | None:
    matches = [
        (len(prefix), suite)
        for suite in SUITES
        for prefix in suite.prefixes
        if file.startswith(f"tests/{prefix}")
    ]
    return max(matches, key=lambda match: match[0])[1] if matches else None


def files_of(suite: Suite, files: Sequence[str]) -> list[str]:
    repeated = tuple(f"tests/{prefix}" for prefix in suite.repeats)
    return [file for file in files if suite_of(file) is suite or file.startswith(repeated)]


if __name__ == "__main__":  # for .github/workflows/release-suites.yml
    print(json.dumps([suite.name for suite in SUITES]))
