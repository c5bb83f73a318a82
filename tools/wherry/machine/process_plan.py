"""Which processes one machine runs, and with which flags. Pure.

    master    store, apiserver, scheduler, controller-manager; addon-NAME for add-ons that have one
    node      overlay, agent, proxy, dns           (with the cri runtime)
    node      agent, standing for many nodes       (with the hollow runtime)

Each process waits for its servers by itself. Scheduler, controllers, add-ons and hollow nodes are
held back until the API server beside them has answered once (`after`): they could do nothing yet,
and would only take the cores that store and API server start on. The processes of a real node
start at once from their last known state, because pods need them also while every master is dead.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from wherry.api.families import join_host_port
from wherry.machine.datastore.flags import Datastore
from wherry.machine.disabled_parts import controller_flags
from wherry.machine.pki_layout import ClusterHost, addon_identity
from wherry.machine.ports import TCP, ListenPort
from wherry.machine.ranges import CLUSTER_CIDR, SERVICE_CIDR, dns_addresses
from wherry.machine.settings.flag_merging import argument_values, last_argument_value

PORTS: Final = {port.name: port.number for port in TCP}
"""The well-known ports, by name."""
_ADDON_HEALTH: Final = 10270
"""The /readyz port of the first add-on's process; further add-ons use the following ports."""
_NODE: Final = ("overlay", "agent", "proxy", "dns")
_DISPENSABLE: Final = ("overlay", "dns")
"""The processes whose failure does not end `wherry up`: its cause may need the API server and
the agent to be mended."""


def ports_from(first: int) -> dict[str, int]:
    """Return consecutive ports from `first` by name, so that clusters can share a machine."""
    return {name: first + offset for offset, name in enumerate(PORTS)}


@dataclass(frozen=True, slots=True)
class Addon:
    """An add-on that is switched on (`wherry.machine.addons`)."""

    name: str
    folder: Path
    image: str
    """The container image that replaces `$image` in the add-on's manifests."""
    has_process: bool
    """Whether the add-on runs a process on the masters: its folder has a `master.py`."""
    ports: tuple[ListenPort, ...] = ()
    """The TCP ports of the add-on's process that other machines connect to."""


@dataclass(frozen=True, slots=True)
class MachineConfig:
    """The settings of `wherry up` for this machine and its cluster."""

    host: ClusterHost
    directory: Path
    ports: dict[str, int]
    roles: frozenset[str]
    runtime: str = "hollow"
    nodes: int = 1
    ephemeral: bool = False
    masters: tuple[ClusterHost, ...] = ()
    apiservers: tuple[str, ...] = ()
    """The API servers' gRPC addresses on a node that has joined; if set, `masters` is ignored."""
    joins: bool = False
    """Whether the store joins existing members when its disk is empty, and founds no cluster."""
    signs: bool = True
    """Whether this master has the CA's key, so its controller manager signs nodes' certificates."""
    front_proxy: bool = False
    """Whether this master has the front-proxy client certificate for aggregated API servers."""
    signing_duration: str = "8760h0m0s"
    """The lifetime of the certificates that the controller manager signs."""
    runtime_endpoint: str = "unix:///run/containerd/containerd.sock"
    cluster_cidr: str = CLUSTER_CIDR
    service_cidr: str = SERVICE_CIDR
    ipv6_address: str = ""
    """The IPv6 address of a node in a dual-stack cluster."""
    detects_address: bool = False
    """Whether the machine runs with `--address auto`."""
    sans: tuple[str, ...] = ()
    """Further subject alternative names for the API server's certificate, on a single master."""
    api_address: str = ""
    """The virtual IP address shared by all API servers, which the masters announce by ARP."""
    extra_addresses: tuple[str, ...] = ()
    """Further addresses of this machine at which its API server listens."""
    yields_address: bool = False
    """Whether that address leads to the cluster that this restored master has left."""
    arguments: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """Further flags of each process, by its name; they come last, so they win."""
    datastore: Datastore = field(default_factory=Datastore)
    """The etcd that stands in the place of the masters' own store, if there is one."""
    datastore_id: str = ""
    """The id of the cluster that this etcd must hold."""
    disabled: tuple[str, ...] = ()
    """The built-in parts that `--disable` turns off (see `wherry.machine.disabled_parts`)."""
    addons: tuple[Addon, ...] = ()

    def extra_flags_for(self, process: str) -> tuple[str, ...]:
        """Return the further flags of a process."""
        return self.arguments.get(process, ())

    @property
    def own_api_address(self) -> str:
        """Return the `api_address` if it leads to this cluster, and "" otherwise."""
        return "" if self.yields_address else self.api_address

    @property
    def pki_directory(self) -> Path:
        """Return the directory of the certificates and keys."""
        return self.directory / "pki"

    @property
    def manifests_directory(self) -> Path:
        """Return the directory of manifests that a master applies to the cluster automatically."""
        return self.directory / "manifests"

    @property
    def has_store(self) -> bool:
        """Tell whether this machine runs a member of Wherry's own store."""
        return "master" in self.roles and not (self.ephemeral or self.datastore)

    @property
    def is_worker(self) -> bool:
        """Tell whether this machine is a single node and no master, as after `wherry join`."""
        one = self.runtime == "cri" or bool(self.apiservers)
        return "master" not in self.roles and one

    @property
    def grpc_endpoints(self) -> list[str]:
        """Return the API servers' gRPC addresses as HOST:PORT; a master's own comes first."""
        masters = sorted(self.masters, key=lambda m: m != self.host)
        return list(self.apiservers) or [
            join_host_port(m.address, self.ports["grpc"]) for m in masters
        ]

    @property
    def other_store_endpoints(self) -> list[str]:
        """Return HOST:PORT of the other masters' stores, used while the local store is down."""
        port = self.ports["store-rpc"]
        return [join_host_port(m.address, port) for m in self.masters if m != self.host]

    @property
    def stores_file(self) -> Path:
        """Return the file that lists the other masters' stores; `wherry up` keeps it current."""
        return self.directory / "stores"

    @property
    def masters_file(self) -> Path:
        """Return the file of the masters' names, this master first; `wherry up` updates it."""
        return self.directory / "masters"

    @property
    def api_servers_file(self) -> Path:
        """Return the file of the API servers' gRPC addresses; `wherry up` keeps it current."""
        return self.directory / "apiservers"


@dataclass(frozen=True, slots=True)
class PlannedProcess:
    """A process for `wherry up` to run as `python -m MODULE ARGUMENTS`.

    `health_port` is the loopback port of its /readyz.
    """

    name: str
    arguments: tuple[str, ...]
    health_port: int
    after: tuple[str, ...] = ()
    uses: tuple[str, ...] = ()
    """The processes that must be stopped after this process, besides those in `after`."""
    module: str = "wherry.cli"
    dispensable: bool = False
    """Whether `wherry up` counts as started, and keeps running, while this process fails."""


def plan_processes(machine: MachineConfig) -> list[PlannedProcess]:
    """Return the processes of this machine, in the order to start them."""
    master: list[PlannedProcess] = []
    node: list[PlannedProcess] = []
    if "master" in machine.roles:
        master += [_plan_store(machine)] if machine.has_store else []
        master += [
            _plan_apiserver(machine),
            *_plan_scheduler_and_controllers(machine),
            *_plan_addons(machine),
        ]
    if "node" in machine.roles:
        node += (
            [_plan_hollow_agent(machine)]
            if machine.runtime == "hollow"
            else _plan_node_processes(machine)
        )
    master, node = ([p for p in role if p.name not in machine.disabled] for role in (master, node))
    supervisor = [f"--supervisor-file={machine.directory / 'lock'}"]
    return [
        *_with_neighbours(master, "apiserver", supervisor),
        *_with_neighbours(node, "agent", () if master else supervisor),
    ]


def _with_neighbours(
    planned: list[PlannedProcess], server: str, further: Sequence[str]
) -> list[PlannedProcess]:
    """Let the process `server` also pass on the metrics and the problems of the others."""
    flags = [f"--metrics-of={p.name}={p.health_port}" for p in planned if p.name != server]
    flags += further
    return [
        replace(p, arguments=(p.name, *flags, *p.arguments[1:])) if p.name == server else p
        for p in planned
    ]


def _plan_process(
    machine: MachineConfig, name: str, flags: Sequence[str | int | Path]
) -> PlannedProcess:
    port = machine.ports[f"{name}-health"]
    arguments = (name, *map(str, flags), *machine.extra_flags_for(name), "--health-port", str(port))
    after: tuple[str, ...] = ()
    uses: tuple[str, ...] = ()
    if name == "apiserver" and machine.has_store:
        uses = ("store",)
    elif "master" in machine.roles and name not in ("store", "apiserver"):
        if name in _NODE and machine.runtime != "hollow":
            uses = ("apiserver",)
        else:
            after = ("apiserver",)
    return PlannedProcess(name, arguments, port, after, uses, dispensable=name in _DISPENSABLE)


def _tls_flags(machine: MachineConfig, identity: str) -> list[str | Path]:
    pki = machine.pki_directory
    return [
        *("--ca-file", pki / "ca.crt"),
        *("--cert-file", pki / f"{identity}.crt"),
        *("--key-file", pki / f"{identity}.key"),
    ]


def _client_flags(machine: MachineConfig, identity: str) -> list[str | Path]:
    """Return the flags with which a process connects to the API servers as `identity`.

    The addresses are read from a file, which changes as masters come and go.
    """
    return ["--apiserver", f"file://{machine.api_servers_file}", *_tls_flags(machine, identity)]


def _master_client_flags(machine: MachineConfig, identity: str) -> list[str | Path]:
    """Return the client flags of a process that holds a Lease, and so prefers its own master."""
    own = join_host_port(machine.host.address, machine.ports["grpc"])
    return [*_client_flags(machine, identity), "--preferred-apiserver", own]


def _plan_store(machine: MachineConfig) -> PlannedProcess:
    ports = machine.ports
    name = machine.host.name
    address = machine.host.address
    cluster = ",".join(
        f"{m.name}={join_host_port(m.address, ports['peer'])}" for m in machine.masters
    )
    return _plan_process(
        machine,
        "store",
        [
            *("--name", name),
            *("--data-dir", machine.directory / "store"),
            *("--socket", machine.directory / "store.sock"),
            *("--initial-cluster", cluster),
            *(("--initial-cluster-state", "existing") if machine.joins else ()),
            *("--listen-peer", f"{address}:{ports['peer']}"),
            *("--listen-client-rpc", f"{address}:{ports['store-rpc']}"),
            *("--listen-etcd", f"{address}:{ports['etcd']}"),
            *_tls_flags(machine, f"store-{name}"),
        ],
    )


def _plan_apiserver(machine: MachineConfig) -> PlannedProcess:
    pki = machine.pki_directory
    ports = machine.ports
    own = f"unix://{machine.directory / 'store.sock'},file://{machine.stores_file}"
    stores = ["--store", "memory://" if machine.ephemeral else own]
    if machine.datastore:
        stores = [*machine.datastore.apiserver_arguments(), f"--etcd-holds={machine.datastore_id}"]
    front_proxy: list[str | Path] = [
        *("--proxy-client-cert-file", pki / "front-proxy-client.crt"),
        *("--proxy-client-key-file", pki / "front-proxy-client.key"),
        *("--requestheader-client-ca-file", pki / "front-proxy-ca.crt"),
    ]
    if not argument_values(machine.extra_flags_for("apiserver"), "requestheader-allowed-names"):
        front_proxy += ["--requestheader-allowed-names", "front-proxy-client"]
    return _plan_process(
        machine,
        "apiserver",
        [
            *("--advertise-address", machine.host.address),
            *("--master-name", machine.host.name),
            *("--bind-address", machine.host.address),
            *(("--floating-address", machine.api_address) if machine.api_address else ()),
            *(f"--floating-address={address}" for address in machine.extra_addresses),
            *("--secure-port", ports["secure"]),
            *("--grpc-port", ports["grpc"]),
            *stores,
            *("--history-dir", "memory://" if machine.ephemeral else machine.directory / "history"),
            *(() if machine.ephemeral else ("--refuse-retired-credentials",)),
            *("--service-cluster-ip-range", machine.service_cidr),
            *("--cluster-cidr", machine.cluster_cidr),
            *("--tls-cert-file", pki / "apiserver.crt"),
            *("--tls-private-key-file", pki / "apiserver.key"),
            *("--client-ca-file", pki / "ca.crt"),
            *("--kubelet-client-certificate", pki / "apiserver-kubelet-client.crt"),
            *("--kubelet-client-key", pki / "apiserver-kubelet-client.key"),
            *("--token-auth-file", machine.directory / "tokens.csv"),
            *("--service-account-signing-key-file", pki / "sa.key"),
            *(front_proxy if machine.front_proxy else ()),
            *(("--no-dns-service",) if "dns" in machine.disabled else ()),
        ],
    )


def _plan_scheduler_and_controllers(machine: MachineConfig) -> list[PlannedProcess]:
    moved = sorted(set(machine.ports.values()) - set(PORTS.values()))
    further = [port.number for addon in machine.addons for port in addon.ports]
    signing: list[str | Path] = [
        *("--cluster-signing-cert-file", machine.pki_directory / "ca.crt"),
        *("--cluster-signing-key-file", machine.pki_directory / "ca.key"),
        *("--cluster-signing-duration", machine.signing_duration),
    ]
    # The API server must accept the tokens that the controller manager writes into Secrets.
    token_key = last_argument_value(
        machine.extra_flags_for("apiserver"), "service-account-signing-key-file"
    ) or str(machine.pki_directory / "sa.key")
    election = ("--leader-elect-masters", machine.masters_file, *_election_lock_flags(machine))
    return [
        _plan_process(
            machine,
            "scheduler",
            [*_master_client_flags(machine, "scheduler"), *election],
        ),
        _plan_process(
            machine,
            "controller-manager",
            [
                *_master_client_flags(machine, "controller-manager"),
                *election,
                *("--kube-root-ca-file", machine.pki_directory / "ca.crt"),
                *("--service-account-private-key-file", token_key),
                *("--manifests", machine.manifests_directory),
                *("--manifests-masters", machine.masters_file),
                *(f"--service-lb-reserved-port={port}" for port in (*moved, *further)),
                *(f"--service-lb-reserved-address={one}" for one in [machine.api_address] if one),
                *(signing if machine.signs else ()),
                *controller_flags(
                    machine.disabled,
                    machine.cluster_cidr,
                    machine.extra_flags_for("controller-manager"),
                ),
            ],
        ),
    ]


def _election_lock_flags(machine: MachineConfig) -> list[str | Path]:
    """Return the flags by which a candidate recognises the Lease of its dead predecessor."""
    flags: list[str | Path] = ["--leader-elect-lock-dir", machine.directory]
    if machine.has_store:
        flags += ["--leader-elect-store-address", machine.host.address]
    return flags


def _plan_addons(machine: MachineConfig) -> Iterator[PlannedProcess]:
    first = _ADDON_HEALTH if machine.ports == PORTS else max(machine.ports.values()) + 1
    for port, addon in enumerate((each for each in machine.addons if each.has_process), first):
        name = addon_identity(addon.name)
        flags = (
            *("--name", addon.name, "--bind-address", machine.host.address),
            *("--master-name", machine.host.name, "--data-dir", machine.directory),
            *("--secure-port", machine.ports["secure"], "--masters", machine.masters_file),
            *_election_lock_flags(machine),
            *("--tls-cert-file", machine.pki_directory / "apiserver.crt"),
            *("--tls-private-key-file", machine.pki_directory / "apiserver.key"),
            *(*_master_client_flags(machine, name), "--health-port", port),
        )
        yield PlannedProcess(
            name,
            tuple(map(str, flags)),
            port,
            ("apiserver",),
            module="wherry.machine.addon_process",
            dispensable=True,
        )


def _plan_hollow_agent(machine: MachineConfig) -> PlannedProcess:
    return _plan_process(
        machine,
        "agent",
        [
            *("--runtime", "hollow"),
            *("--nodes", machine.nodes),
            *("--node-name", machine.host.name),
            *("--node-ip", machine.host.address),
            *("--port", machine.ports["agent"]),
            *("--root-dir", machine.directory / "agent"),
            *_client_flags(machine, _hollow_identity(machine)),
        ],
    )


def _hollow_identity(machine: MachineConfig) -> str:
    """Return the base name of the hollow agent's certificate file.

    Hollow nodes share the certificate `hollow`, unless the machine has joined a cluster.
    """
    return agent_identity(machine.host) if machine.apiservers else "hollow"


def agent_identity(host: ClusterHost) -> str:
    """Return the base name, `agent-NAME`, of the certificate and key files of a node's agent."""
    return f"agent-{host.name}"


def required_listen_ports(machine: MachineConfig) -> list[tuple[str, str, int]]:
    """Return (name, address, port) of the TCP ports without which a process does not start."""
    found: list[tuple[str, str, int]] = []
    for planned in plan_processes(machine):
        own = (port.name for port in TCP if port.process == planned.name)
        names = [name for name in own if not name.endswith("-health")]
        found += [(name, machine.host.address, machine.ports[name]) for name in names]
        found.append((f"{planned.name}-health", "127.0.0.1", planned.health_port))
    return found


def _plan_node_processes(machine: MachineConfig) -> list[PlannedProcess]:
    name = machine.host.name
    directory = machine.directory
    addresses = filter(None, (machine.host.address, machine.ipv6_address))
    dns = dns_addresses(machine.service_cidr)
    # Another DNS server runs in pods, so its Service needs rules like any other.
    answered_here = [""] if "dns" in machine.disabled else dns
    enforces = {"proxy", "network-policy"}.isdisjoint(machine.disabled)
    gate = ("--proxy-state-dir", directory / "proxy") if enforces else ()
    domain = [
        flag for flag in machine.extra_flags_for("agent") if flag.startswith("--cluster-domain=")
    ]
    return [
        _plan_process(
            machine,
            "overlay",
            [
                *("--node-name", name),
                *("--public-ip", machine.host.address),
                *(("--public-ipv6", machine.ipv6_address) if machine.ipv6_address else ()),
                *("--state-dir", directory / "overlay"),
                *_client_flags(machine, agent_identity(machine.host)),
            ],
        ),
        _plan_process(
            machine,
            "agent",
            [
                *("--runtime", "cri"),
                *gate,
                *("--runtime-endpoint", machine.runtime_endpoint),
                *("--node-name", name),
                *("--node-ip", ",".join(addresses)),
                *(f"--cluster-dns={address}" for address in dns),
                *("--port", machine.ports["agent"]),
                *("--root-dir", directory / "agent"),
                *(("--store-dir", directory / "store") if "master" in machine.roles else ()),
                *_client_flags(machine, agent_identity(machine.host)),
            ],
        ),
        _plan_process(
            machine,
            "proxy",
            [
                *("--node-name", name),
                *("--cluster-cidr", machine.cluster_cidr),
                *("--service-cidr", machine.service_cidr),
                *("--state-dir", directory / "proxy"),
                *("--overlay-state-dir", directory / "overlay"),
                *(f"--cluster-dns={address}" for address in answered_here),
                *(() if enforces else ("--no-network-policy",)),
                *_client_flags(machine, "proxy"),
            ],
        ),
        _plan_process(
            machine,
            "dns",
            [
                *("--state-dir", directory / "dns"),
                *("--overlay-state-dir", directory / "overlay"),
                *(f"--listen={address}" for address in dns),
                *_client_flags(machine, "dns"),
                *domain,
            ],
        ),
    ]
