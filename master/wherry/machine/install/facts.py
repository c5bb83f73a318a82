"""What the user asks for, and what the machine is like. Pure."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Interface, IPv4Network
from pathlib import Path

from wherry.machine.data_directory import OF_REAL_NODES
from wherry.machine.install import paths
from wherry.machine.install.firewall import Firewall
from wherry.machine.install.packages import Manager, lacking
from wherry.machine.install.record import Node, Record


@dataclass(frozen=True, slots=True, kw_only=True)
class Trial:
    """What `machine/trial.py` tries on a node.

    Attributes:
        endpoint: Of its container runtime.
        runs_pod: False without Wherry's pod network: the owner installs another afterwards.
        dns_address: The one that pods ask; "" without Wherry's DNS.
    """

    data_dir: Path
    endpoint: str
    runs_pod: bool
    dns_address: str
    cluster_domain: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Wanted:
    """The installation that the settings describe.

    Attributes:
        settings: The new text of `config.yaml`; None leaves the file alone.
        old_settings: Its text so far, with what is moved into it.
        machine_file: The new text of `machine.yaml`; "" removes the file, None leaves it alone.
        notes: Tell of settings that are moved or lost.
        trial: None if there is nothing to try.
        new_ports: Those of add-ons that did not run so far.
        node: None if the machine runs no pods.
        ranges: Those of pods and Services; empty until a joining machine has learned them.
        listeners: (name, address, port) of all TCP ports.
        overlay: Wherry's own pod network is used.
        mirror, daily_backup: None leaves it as it is, "" removes it.
        firewall: None leaves the choice as it was.
        snapshot: An upgrade saves the store first.
        dns: The arguments of the node's DNS; empty if it runs none.
    """

    settings: str | None
    old_settings: str = ""
    data_dir: Path
    address: str
    master: bool
    node: Node | None
    pod_ranges: tuple[str, ...] = ()
    ranges: tuple[str, ...] = ()
    listeners: tuple[tuple[str, str, int], ...] = ()
    overlay: bool = True
    addons: tuple[str, ...] = ()
    addon_ports: tuple[int, ...] = ()
    new_ports: tuple[int, ...] = ()
    machine_file: str | None = None
    notes: tuple[str, ...] = ()
    trial: Trial | None = None
    mirror: str | None = None
    daily_backup: str | None = None
    firewall: bool | None = None
    snapshot: bool = True
    dns: tuple[str, ...] = ()

    @property
    def own_runtime(self) -> bool:
        """Tell whether Wherry runs a containerd of its own."""
        return self.node is not None and self.node.endpoint == paths.OWN_ENDPOINT


@dataclass(frozen=True, slots=True)
class Release:
    """Which Wherry a copy is (`wherry.system.release`); by default, one that has not recorded it."""

    version: str = "0.1.0"
    revision: str = ""
    data_format: int = 1

    def __str__(self) -> str:
        """Name it as `wherry version` does."""
        return f"{self.version} ({self.revision})" if self.revision else self.version


@dataclass(frozen=True, slots=True, kw_only=True)
class Software:
    """The copy of the running Wherry that root will own.

    Attributes:
        directory: Its virtual environment, named by its content.
        python: The interpreter; "" if the machine has none that fits.
        distributions: Those that are copied from the running environment, by name.
        required: Requirements that pip has to fetch: missing ones, and untested versions.
        extras: The same for the extras; Wherry also runs without them.
        complete: The directory has been made already.
    """

    directory: Path
    python: str
    release: Release = Release()
    distributions: tuple[str, ...] = ()
    required: tuple[str, ...] = ()
    extras: tuple[str, ...] = ()
    complete: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Installed:
    """What is on the machine of an installation, and of others in the same places.

    Attributes:
        record: None before the first installation.
        files: The digest of each file that exists, of `paths.FILES` and of the record.
        present: Those of `paths.DIRECTORIES` and the data directory that exist.
        data: The names in the data directory.
        own_files, others: Wherry's and the owner's files in folders that both may use.
        environments: The virtual environments in `paths.LIB`.
        releases: Which Wherry each of them has.
        unit: The text of `wherry.service`.
        overrides: The drop-ins of that unit which set ExecStart.
        running: That service runs.
        other_kubelet: The name of a running kubelet or k3s.
    """

    record: Record | None = None
    files: Mapping[Path, str] = field(default_factory=dict)
    present: frozenset[Path] = frozenset()
    data: frozenset[str] = frozenset()
    own_files: tuple[Path, ...] = ()
    others: tuple[Path, ...] = ()
    environments: tuple[Path, ...] = ()
    releases: Mapping[Path, Release] = field(default_factory=dict)
    unit: str = ""
    overrides: tuple[Path, ...] = ()
    systemd: bool = True
    running: bool = False
    other_kubelet: str = ""

    def release_of(self, environment: Path) -> Release:
        """Return which Wherry a virtual environment has."""
        return self.releases.get(environment, Release())

    @property
    def ran_pods(self) -> bool:
        """Tell whether a node with real containers has used the data directory."""
        return bool(self.data & OF_REAL_NODES)


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """The machine before an installation.

    Attributes:
        system: The ID of the distribution.
        programs: The path of each of `packages.PROGRAMS` that is there.
        missing_modules: Kernel modules that are neither loaded nor installed.
        knows_modules: The running kernel's modules are installed, as they are not in a container.
        may_lower_oom: Root has CAP_SYS_RESOURCE, without which runc cannot lower oom_score_adj.
        now: Seconds since the epoch.
        synchronised: None if the machine does not say.
        space: Free and total bytes where the data directory and the copy will be.
        addresses, routes: By the name of their device.
        taken: Why a port of `Wanted.listeners` cannot be used.
        holder: Who has locked the data directory.
        no_runtime: Why a container runtime that is not Wherry's does not answer.
        nftables: Its tables and chains.
        drop_ins: The files of `paths.DROP_INS`.
        runtime_config: The text of `containerd.toml`; "" if there is none.
    """

    installed: Installed = Installed()
    software: Software
    system: str = "debian"
    manager: Manager | None = "apt"
    programs: Mapping[str, str] = field(default_factory=dict)
    no_memory_cgroup: str = ""
    cgroup_v2: bool = True
    missing_modules: tuple[str, ...] = ()
    knows_modules: bool = True
    may_lower_oom: bool = True
    swap: bool = False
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

    def lacks(self, wanted: Wanted) -> list[str]:
        """Return the programs that the installation needs and the machine does not have."""
        return lacking(
            self.programs,
            master=wanted.master,
            node=wanted.node is not None,
            own_runtime=wanted.own_runtime,
            pip=bool(self.software.required or self.software.extras),
            addons=wanted.addons,
        )
