"""The inputs of an install plan: the desired installation and the machine's actual state. Pure."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Interface, IPv4Network
from pathlib import Path
from typing import Final

from wherry.machine.data_directory import OF_REAL_NODES
from wherry.machine.install import paths
from wherry.machine.install.file_templates import PAUSE_IMAGE
from wherry.machine.install.firewall import Firewall
from wherry.machine.install.packages import Manager, missing_programs
from wherry.machine.install.record import InstalledNode, Record
from wherry.machine.kubectl.fit import KubectlProgram


@dataclass(frozen=True, slots=True, kw_only=True)
class SmokeTestSettings:
    """The settings of the smoke test after an install, which runs a pod and resolves a DNS name.

    Attributes:
        endpoint: The CRI endpoint of the node's container runtime.
        runs_pod: False if Wherry's pod network is disabled; a pod's failure is then only a warning.
        static_pods: The directory of the agent's static pods.
        dns_address: The cluster DNS address that pods use; "" without Wherry's DNS.
    """

    data_dir: Path
    endpoint: str
    runs_pod: bool
    static_pods: Path
    dns_address: str
    cluster_domain: str


@dataclass(frozen=True, slots=True, kw_only=True)
class DesiredInstallation:
    """The desired state of an installation, from the saved settings and the given flags.

    Attributes:
        settings: The new text of `config.yaml`; None leaves the file alone.
        old_settings: The previous text of `config.yaml`, plus settings moved from `machine.yaml`.
        machine_file: The new text of `machine.yaml`; "" removes the file, None leaves it alone.
        notes: Messages for the user about settings that are moved or dropped.
        trial: The smoke test to run at the end; None to skip it.
        new_ports: The ports of newly enabled add-ons.
        is_address_guessed: `address` is that of the default route, and has not been in use.
        node: None if the machine runs no pods.
        pod_ranges_in_use: A master's `--cluster-cidr` at its last start; empty before the first.
        ranges: The pod and Service CIDRs; empty until a joining machine has learned them.
        listeners: (name, address, port) of all TCP ports.
        overlay: Wherry's own pod network is used.
        routed_from: The ranges of `--allow-routed-from`.
        mirror, daily_backup: None leaves it as it is, "" removes it.
        plain_backup: Goes with a `daily_backup` that is given: its archives are not encrypted.
        firewall: None leaves the choice as it was.
        snapshot: An upgrade saves the store first.
        dns: The command-line arguments of the node's DNS server; empty if it runs none.
    """

    settings: str | None
    old_settings: str = ""
    data_dir: Path
    address: str
    is_address_guessed: bool = False
    master: bool
    node: InstalledNode | None
    pod_ranges: tuple[str, ...] = ()
    pod_ranges_in_use: tuple[str, ...] = ()
    ranges: tuple[str, ...] = ()
    listeners: tuple[tuple[str, str, int], ...] = ()
    overlay: bool = True
    routed_from: tuple[str, ...] = ()
    addons: tuple[str, ...] = ()
    addon_ports: tuple[int, ...] = ()
    new_ports: tuple[int, ...] = ()
    machine_file: str | None = None
    notes: tuple[str, ...] = ()
    trial: SmokeTestSettings | None = None
    mirror: str | None = None
    daily_backup: str | None = None
    plain_backup: bool = False
    firewall: bool | None = None
    snapshot: bool = True
    dns: tuple[str, ...] = ()
    pause_image: str = PAUSE_IMAGE

    @property
    def has_own_runtime(self) -> bool:
        """Tell whether Wherry runs a containerd of its own."""
        return self.node is not None and self.node.endpoint == paths.OWN_ENDPOINT


@dataclass(frozen=True, slots=True)
class InstalledRelease:
    """The version, git revision and data format of an installed copy of Wherry.

    The defaults describe 0.1.0, which did not record them (see `wherry.system.release`).
    """

    version: str = "0.1.0"
    revision: str = ""
    data_format: int = 1
    admits_only_members: bool = field(default=False, compare=False)

    def __str__(self) -> str:
        """Format the version and revision as `wherry version` prints them."""
        return f"{self.version} ({self.revision})" if self.revision else self.version

    def is_before(self, version: str) -> bool:
        """Tell whether this release is older than `version`."""
        return _version_numbers(self.version) < _version_numbers(version)


def _version_numbers(version: str) -> list[int]:
    return [int(part) for part in re.findall(r"\d+", version)[:3]]


NEIGHBOUR: Final = InstalledRelease("0.6.0", "3e837280")
"""The oldest release that may run beside this one in a cluster, and to which a rollback goes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SoftwareEnvironment:
    """The root-owned virtual environment into which the installer copies the running Wherry.

    Attributes:
        directory: The environment's path, named by a hash of its content.
        python: The interpreter; "" if the machine has none that fits.
        distributions: The names of the Python packages to copy from the running environment.
        required: Requirements that pip has to fetch: missing ones, and untested versions.
        extras: The same for the extras; Wherry also runs without them.
        complete: The directory has been made already.
    """

    directory: Path
    python: str
    release: InstalledRelease = InstalledRelease()
    distributions: tuple[str, ...] = ()
    required: tuple[str, ...] = ()
    extras: tuple[str, ...] = ()
    complete: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Installed:
    """The files and services found at the paths that a Wherry installation uses.

    Attributes:
        record: None before the first installation.
        files: The digest of each existing file that `paths.FILES` or the record lists.
        present: The existing directories among `paths.DIRECTORIES` and the data directory.
        data: The names in the data directory.
        on_etcd: Whether it is that of a master whose objects are in etcd.
        own_files, others: Wherry's files and the administrator's, in folders that both may use.
        environments: The virtual environments in `paths.LIB`.
        releases: The Wherry release in each virtual environment.
        unit: The text of `wherry.service`.
        overrides: The drop-ins of that unit which set ExecStart.
        running: Whether `wherry.service` is running.
        other_kubelet: The name of a running kubelet or k3s.
    """

    record: Record | None = None
    files: Mapping[Path, str] = field(default_factory=dict)
    present: frozenset[Path] = frozenset()
    data: frozenset[str] = frozenset()
    on_etcd: bool = False
    own_files: tuple[Path, ...] = ()
    others: tuple[Path, ...] = ()
    environments: tuple[Path, ...] = ()
    releases: Mapping[Path, InstalledRelease] = field(default_factory=dict)
    unit: str = ""
    overrides: tuple[Path, ...] = ()
    systemd: bool = True
    running: bool = False
    other_kubelet: str = ""

    def release_of(self, environment: Path) -> InstalledRelease:
        """Return the Wherry release in the virtual environment `environment`; 0.1.0 if unknown."""
        return self.releases.get(environment, InstalledRelease())

    @property
    def has_run_pods(self) -> bool:
        """Tell whether a node with real containers has used the data directory."""
        return bool(self.data & OF_REAL_NODES)


@dataclass(frozen=True, slots=True, kw_only=True)
class MachineFacts:
    """The observed state of the machine before an installation, for the checks and the plan.

    Attributes:
        system: The Linux distribution's `ID` in /etc/os-release.
        programs: The path of each of `packages.PROGRAMS` that is there.
        missing_modules: Kernel modules that are neither loaded nor installed.
        knows_modules: /lib/modules has the running kernel's modules; False in a container.
        may_lower_oom: Root has CAP_SYS_RESOURCE, without which runc cannot lower oom_score_adj.
        swaps_secrets: There is swap on a disk, and the kernel cannot keep a tmpfs out of it.
        now: Seconds since the epoch.
        synchronised: Whether NTP has synchronised the clock; None if timedatectl does not say.
        space: (free, total) bytes at the data directory and at `paths.LIB`.
        addresses, routes: Pairs of a network device's name and an IPv4 address or route.
        taken: Why a port of `DesiredInstallation.listeners` cannot be used.
        holder: Who has locked the data directory.
        no_runtime: Why a container runtime that is not Wherry's does not answer.
        cni_files: The CNI configurations, without those that delegate to the overlay's.
        nftables: The names of the existing nftables tables and chains.
        drop_ins: The files of `paths.DROP_INS`.
        runtime_config: The text of `containerd.toml`; "" if there is none.
        is_containerd_current: Wherry's containerd works, with the program and settings on disk.
        kubectl: What `kubectl` runs on a master; None if there is none.
        cluster_notes: What an upgrade closes or moves among the cluster's objects.
    """

    installed: Installed = Installed()
    software: SoftwareEnvironment
    system: str = "debian"
    manager: Manager | None = "apt"
    programs: Mapping[str, str] = field(default_factory=dict)
    no_memory_cgroup: str = ""
    cgroup_v2: bool = True
    missing_modules: tuple[str, ...] = ()
    knows_modules: bool = True
    may_lower_oom: bool = True
    swaps_secrets: bool = False
    now: float
    synchronised: bool | None = None
    space: Mapping[Path, tuple[int, int]] = field(default_factory=dict)
    devices: frozenset[str] = frozenset()
    addresses: tuple[tuple[str, IPv4Interface], ...] = ()
    routes: tuple[tuple[str, IPv4Network], ...] = ()
    taken: Mapping[int, str] = field(default_factory=dict)
    holder: str = ""
    no_runtime: str = ""
    cni_files: tuple[str, ...] = ()
    firewall: Firewall | None = None
    nftables: tuple[str, ...] = ()
    forwards: bool = False
    drop_ins: Mapping[Path, bytes] = field(default_factory=dict)
    runtime_config: str = ""
    is_containerd_current: bool = False
    kubectl: KubectlProgram | None = None
    cluster_notes: tuple[str, ...] = ()

    def missing_programs(self, wanted: DesiredInstallation) -> list[str]:
        """Return the programs that the installation needs and the machine does not have."""
        return missing_programs(
            self.programs,
            node=wanted.node is not None,
            own_runtime=wanted.has_own_runtime,
            pip=bool(self.software.required or self.software.extras),
            addons=wanted.addons,
        )
