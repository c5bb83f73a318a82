"""`wherry up`: run and supervise all processes of this machine.

wherry up --runtime hollow --nodes 2             a real API with all controllers, no root
wherry up --runtime hollow --ephemeral           the same, nothing kept
wherry up --role master --role node --runtime cri --address 192.168.56.11
wherry up                                        a node or master, where `wherry join` has been
"""

import asyncio
import contextlib
import ipaddress
import logging
import os
import shlex
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Annotated, Final, Literal

import click

from wherry.api.errors import ConfigError
from wherry.api.kinds import ENDPOINTS
from wherry.cli.ingress import IngressFlags
from wherry.cli.kubeconfig_command import add_context, file_to_change, remove_context, user_files
from wherry.client.grpc_api import GrpcApi
from wherry.client.informer import Informer
from wherry.controllers.views import Endpoints
from wherry.machine import preflight
from wherry.machine.backup import contents
from wherry.machine.certificates.front_proxy import ensure_front_proxy
from wherry.machine.certificates.pairs import Pairs
from wherry.machine.certificates.renewal import Renewal
from wherry.machine.certificates.watch import Peers, issue, keep_issued, why_not_valid
from wherry.machine.directory import default_directory
from wherry.machine.disk import LatestWrite, is_accident, when_writable, why_unwritable
from wherry.machine.init import SAN_HELP, Cluster, parse_host, parse_sans
from wherry.machine.last_start import write_last_start
from wherry.machine.layout import Host
from wherry.machine.lock import Holder, Lock, locked
from wherry.machine.machine_file import FILE_NAME, doors
from wherry.machine.masters.cluster_file import ClusterFile
from wherry.machine.masters.lists import (
    UNFINISHED,
    read_api_servers,
    read_masters,
    write_lists,
    write_masters,
)
from wherry.machine.masters.member import Member
from wherry.machine.masters.membership import known_masters
from wherry.machine.own_name import own_name
from wherry.machine.plan import (
    PORTS,
    Machine,
    Planned,
    agent_identity,
    plan,
    ports_from,
)
from wherry.machine.problems import Problems
from wherry.machine.ranges import CLUSTER_CIDR, CLUSTER_HELP, SERVICE_CIDR, SERVICE_HELP, Ranges
from wherry.pki.certificates import has_key, hosts
from wherry.pki.node import LOCAL_NAMES, node_pairs
from wherry.pki.tls import TlsFiles, client_context
from wherry.process.command import process_command, read_flags
from wherry.process.flags import DIRECTORY, Flag, with_flags
from wherry.process.health import not_ready
from wherry.process.run import ProcessOptions, Runtime, run
from wherry.process.supervisor import STOP_ALL_S, Child, Supervisor
from wherry.store.backup.flags import SnapshotFlags
from wherry.store.rpc.client import StoreClient
from wherry.store.rpc.net import Sockets

log = logging.getLogger(__name__)
_DISPENSABLE: Final = ("overlay", "dns")
"""Processes that take no flag from the user: whatever stops them lies in the machine or in the
cluster, and may need the API server and the agent to be mended."""


def _read_machine(
    context: click.Context, _param: click.Parameter, directory: Path | None
) -> Path | None:
    """Take what `wherry join` wrote as defaults; the command line and --config win."""
    if directory is None and context.params.get("ephemeral"):
        return None  # it keeps nothing, and has nothing to do with what is kept
    path = (directory or default_directory()) / FILE_NAME
    if path.exists():
        context.default_map = {**read_flags(context.command, path), **(context.default_map or {})}
    return directory


@dataclass(frozen=True, slots=True, kw_only=True)
class Flags:
    """What the command line says."""

    data_dir: Annotated[
        Path | None,
        DIRECTORY,
        "Certificates, state and logs.  [default: ~/.wherry, /var/lib/wherry for root]",
        Flag(is_eager=True, callback=_read_machine),
    ] = None
    role: Annotated[
        tuple[Literal["master", "node"], ...], "What this machine is; repeat for both."
    ] = ("master", "node")
    runtime: Literal["hollow", "cri"] = "hollow"
    nodes: Annotated[int, click.IntRange(1, 5000), "Hollow nodes to run."] = 1
    ephemeral: Annotated[
        bool,
        "Keep all state in memory; one master only.",
        Flag(is_eager=True),  # `_read_machine` asks for it
    ] = False
    name: Annotated[str, "This machine's name.  [default: the host name]"] = ""
    address: Annotated[str, "The address others reach it at."] = "127.0.0.1"
    master: Annotated[
        tuple[str, ...],
        "All masters of the cluster, this one included.  [default: this machine]",
        Flag(metavar="NAME=IP"),
    ] = ()
    apiserver: Annotated[
        tuple[str, ...],
        "gRPC door of a master, for a node; instead of --master.  [default: as joined]",
        Flag(metavar="HOST:PORT"),
    ] = ()
    runtime_endpoint: Annotated[str, "containerd's socket, for --runtime cri."] = (
        "unix:///run/containerd/containerd.sock"
    )
    tls_san: Annotated[tuple[str, ...], SAN_HELP, Flag(metavar="NAME|IP")] = ()
    cluster_cidr: Annotated[str, CLUSTER_HELP] = CLUSTER_CIDR
    service_cidr: Annotated[str, SERVICE_HELP] = SERVICE_CIDR
    ipv6_address: Annotated[
        str, "Of a dual-stack node.  [default: the first on the interface of --address]"
    ] = ""
    cluster_signing_duration: Annotated[
        str, "How long certificates of nodes that join last; nodes renew them in time."
    ] = "8760h0m0s"
    quota_backend_bytes: Annotated[
        int | None,
        "Size of the store's data above which it refuses writes; negative: no bound.  "
        "[default: that of 'wherry store']",
    ] = None
    snapshots: SnapshotFlags
    addons: IngressFlags
    kube_apiserver_arg: Annotated[
        tuple[str, ...],
        "A flag of 'wherry apiserver', as audit-log-path=/var/log/audit.log; repeat for several.",
        Flag(metavar="FLAG=VALUE"),
    ] = ()
    kube_controller_manager_arg: Annotated[
        tuple[str, ...],
        "A flag of 'wherry controller-manager', as csi-driver=NAME=SOCKET; repeat for several.",
        Flag(metavar="FLAG=VALUE"),
    ] = ()
    kubelet_arg: Annotated[
        tuple[str, ...],
        "A flag of 'wherry agent', as shutdown-grace-period=30s; repeat for several.",
        Flag(metavar="FLAG=VALUE"),
    ] = ()
    proxy_mode: Annotated[Literal["iptables", "nftables"], "How this node programs Services."] = (
        "iptables"
    )
    kube_proxy_arg: Annotated[
        tuple[str, ...],
        "A flag of 'wherry proxy', as nodeport-addresses=primary; repeat for several.",
        Flag(metavar="FLAG=VALUE"),
    ] = ()
    kubeconfig_context: Annotated[
        str,
        "While it runs, have this context in the kubeconfig that kubectl reads ($KUBECONFIG, "
        "~/.kube/config), as the current one; to keep it there: wherry kubeconfig merge.",
        Flag(metavar="NAME"),
    ] = ""
    ports_from: Annotated[
        int | None,
        click.IntRange(1024, 65000),
        "Use consecutive ports from here instead of the well-known ones.",
    ] = None


@process_command("up")
@with_flags(Flags)
def command(process: ProcessOptions, flags: Flags) -> None:
    """Run and supervise all processes of this machine, until told to stop."""
    host = _host(flags.name, flags.address)
    masters = tuple(map(parse_host, flags.master)) or (host,)
    ranges = Ranges.parse(flags.cluster_cidr, flags.service_cidr)
    has_pods = "node" in flags.role and flags.runtime == "cri"
    ipv6 = preflight.ipv6_address(flags.ipv6_address, host, ranges) if has_pods else ""
    if flags.addons.ingress and "master" not in flags.role:
        raise ConfigError("--ingress is a flag of the masters; they start its pods on all nodes")
    scratch = flags.ephemeral and flags.data_dir is None
    if flags.ephemeral and len(masters) > 1:
        raise ConfigError("--ephemeral keeps state in one process: it cannot have several masters")
    directory = Path(tempfile.mkdtemp(prefix="wherry-")) if scratch else flags.data_dir
    machine = Machine(
        host=host,
        directory=(directory or default_directory()).absolute(),
        ports=dict(PORTS) if flags.ports_from is None else ports_from(flags.ports_from),
        roles=frozenset(flags.role),
        runtime=flags.runtime,
        nodes=flags.nodes,
        ephemeral=flags.ephemeral,
        masters=masters,
        apiservers=() if flags.master or "master" in flags.role else flags.apiserver,
        runtime_endpoint=preflight.parse_endpoint(flags.runtime_endpoint),
        cluster_cidr=ranges.pods,
        service_cidr=ranges.services,
        ipv6_address=ipv6,
        signing_duration=flags.cluster_signing_duration,
        snapshots=flags.snapshots.arguments(),
        quota_backend_bytes=flags.quota_backend_bytes,
        apiserver_flags=tuple(f"--{each.lstrip('-')}" for each in flags.kube_apiserver_arg),
        manager_flags=tuple(f"--{each.lstrip('-')}" for each in flags.kube_controller_manager_arg),
        agent_flags=tuple(f"--{each.lstrip('-')}" for each in flags.kubelet_arg),
        proxy_flags=(
            f"--proxy-mode={flags.proxy_mode}",
            *(f"--{each.lstrip('-')}" for each in flags.kube_proxy_arg),
        ),
        sans=parse_sans(flags.tls_san),
        context=flags.kubeconfig_context,
    )
    # The supervisor bounds the time itself; what is left is for our own tasks.
    process = replace(process, drain_s=STOP_ALL_S + 10)
    try:
        with locked(machine.directory, "wherry up") as lock:
            run(lambda given: _up(machine, flags, lock, given), process)
    finally:
        if scratch:
            _discard(machine.directory)


def _discard(directory: Path) -> None:
    """Remove a data directory, but not the files of volumes that are still mounted in it."""
    from wherry.agent.storage.drivers.built_in import discard
    from wherry.agent.storage.mounts import LinuxMounter  # late: `up` stays small while it runs

    with contextlib.suppress(OSError):
        discard(directory, LinuxMounter())


def _host(name: str, address: str) -> Host:
    """Return this machine.

    Raises:
        ConfigError: one of the two cannot be used; says which flag gives another one.
    """
    try:
        ipaddress.IPv4Address(address)
    except ValueError as error:
        raise ConfigError(
            f"--address {address!r} is no IPv4 address: give the one at which others reach this machine"
        ) from error
    try:
        return parse_host(f"{name or os.uname().nodename.lower()}={address}")
    except ConfigError as error:
        raise ConfigError(f"{error}; choose another --name") from error


async def _up(machine: Machine, flags: Flags, lock: Lock, runtime: Runtime) -> None:
    machine, cluster = await when_writable(
        machine.directory, partial(_prepare, machine, flags, runtime)
    )
    planned = plan(machine)
    supervisor = Supervisor([_child(machine, p, lock) for p in planned], rng=runtime.rng)
    lists = LatestWrite()
    stores = "master" in machine.roles and not machine.ephemeral
    member = _member(machine, lists, runtime) if stores else None
    identity = agent_identity(machine.host) if machine.is_worker else "scheduler"
    peers = Peers(machine, _tls(machine, identity), runtime.clock)
    ports = {each.name: each.health_port for each in planned}
    roles, host = sorted(machine.roles), machine.host
    holder = Holder("wherry up", os.getpid(), host.name, host.address, roles, ports)

    def own_problems() -> dict[str, str]:
        lists.retry()
        clock = why_not_valid(machine, runtime.clock.now(), issues=cluster is not None)
        found = {
            "disk": why_unwritable(machine.directory),
            "clock": clock,
            "masters": None if clock else peers.problem,
            "address": preflight.why_no_address(machine) or _why_not_certified(machine),
            "member": member.problem if member else None,
            **supervisor.failures(),
        }
        standing = {name: why for name, why in found.items() if why}
        lock.describe(replace(holder, problems=standing))
        return standing

    def record(*, ready: bool) -> None:
        if not machine.ephemeral:
            write_last_start(machine.directory, host, ready=ready)

    lock.describe(holder)
    record(ready=False)
    problems = Problems(ports, own_problems)
    with _in_kubeconfig(machine):
        async with asyncio.TaskGroup() as group:
            group.create_task(supervisor.run())
            group.create_task(problems.run())
            group.create_task(peers.run())
            if cluster is not None:
                group.create_task(keep_issued(cluster, runtime.clock))
            if machine.is_worker:
                group.create_task(_keep_node(machine, lists, runtime))
            if member is not None:
                group.create_task(member.run())
            await supervisor.ready(unless_failing=_DISPENSABLE)
            await problems.look()
            record(ready=True)
            _greet(machine)


def _prepare(machine: Machine, flags: Flags, runtime: Runtime) -> tuple[Machine, Cluster | None]:
    """Check the machine and write the files that its processes need; may be repeated.

    Returns:
        The machine as it is to run, and the arguments of `initialise` if it issues certificates.
    """
    if (machine.directory / UNFINISHED).exists():
        raise ConfigError(
            f"'wherry join' did not come to its end in {machine.directory}: run it again, or remove "
            "the directory"
        )
    if (machine.directory / contents.UNFINISHED).exists():
        raise ConfigError(
            f"'wherry restore' did not come to its end in {machine.directory}: run it again"
        )
    machine = _with_own_name(machine, flags.name)
    preflight.check(machine)
    cluster = None
    if "master" in machine.roles and machine.masters == (machine.host,):
        cluster = Cluster(
            machine.directory,
            machine.masters,
            (machine.host,),
            machine.service_cidr,
            machine.ports["secure"],
            hollow="node" in machine.roles and machine.runtime == "hollow",
            sans=machine.sans,
        )
        issue(cluster, runtime.clock.now())
    elif machine.sans:
        raise ConfigError(
            "--tls-san: the certificate is not made here; give it to 'wherry init', which makes "
            "the certificates of several masters"
        )
    machine = replace(_with_masters(machine), signs=(machine.pki / "ca.key").exists())
    if machine.is_worker:
        _settled(machine)
    if "master" in machine.roles:
        machine.manifests.mkdir(mode=0o700, parents=True, exist_ok=True)
        flags.addons.write_manifest(machine.manifests)
        made = ensure_front_proxy(machine.pki, now_s=runtime.clock.now())
        machine = replace(machine, front_proxy=made)
    return machine, cluster


def _with_own_name(machine: Machine, given: str) -> Machine:
    master = "master" in machine.roles
    if machine.ephemeral or not (master or machine.is_worker):
        return machine
    was = machine.host
    host = replace(
        was, name=own_name(machine.directory, given, was.name, was.address, master=master)
    )
    return replace(
        machine, host=host, masters=tuple(host if m == was else m for m in machine.masters)
    )


def _why_not_certified(machine: Machine) -> str | None:
    """Return the problem of a node whose certificate is for another address."""
    if not machine.is_worker or machine.host.address in LOCAL_NAMES:  # the API servers' own
        return None
    with contextlib.suppress(OSError, ValueError):
        if machine.host.address not in hosts(Pairs(machine.pki).read(agent_identity(machine.host))):
            return (
                f"the node's certificate is not for {machine.host.address}, so 'kubectl logs' and "
                f"'exec' fail; run 'wherry join' again with --address {machine.host.address}"
            )
    return None


def _tls(machine: Machine, identity: str) -> TlsFiles:
    pki = machine.pki
    return TlsFiles(pki / f"{identity}.crt", pki / f"{identity}.key", pki / "ca.crt")


@contextmanager
def _in_kubeconfig(machine: Machine) -> Iterator[None]:
    """Have the cluster's context in the user's kubeconfig meanwhile, if that was asked for."""
    name = machine.context
    if not name:
        yield
        return
    path = file_to_change(user_files(os.environ, Path.home()), name)
    add_context(path, name, machine.directory)
    log.info("kubectl uses context %r of %s now", name, path)
    try:
        yield
    finally:
        try:
            remove_context(path, name)
        except ConfigError as error:
            log.warning("cannot remove the context again: %s", error)


def _with_masters(machine: Machine) -> Machine:
    """Add what was learned at earlier starts: masters that came later than the command line."""
    if "master" not in machine.roles:
        write_lists(machine, read_api_servers(machine))
        return machine
    if machine.ephemeral:
        write_lists(machine)
        return machine
    known = known_masters(machine.masters, read_masters(machine.directory).masters)
    _remember(machine, known.masters)
    return replace(machine, masters=known.masters, joins=known.joins)


def _remember(machine: Machine, masters: Sequence[Host]) -> None:
    flags: dict[str, str | int] = {
        **Ranges(pods=machine.cluster_cidr).flags,
        "service-cidr": machine.service_cidr,
        "cluster-signing-duration": machine.signing_duration,
    }
    if machine.ports != PORTS:
        flags["ports-from"] = min(machine.ports.values())
    write_masters(machine.directory, ClusterFile(tuple(masters), flags))
    write_lists(replace(machine, masters=tuple(masters)))


def _member(machine: Machine, lists: LatestWrite, runtime: Runtime) -> Member:
    """Return what makes this machine's store a voter and learns of other masters."""
    tls = _tls(machine, "apiserver")

    def connect(masters: Sequence[Host]) -> StoreClient:
        others = replace(machine, masters=tuple(masters)).other_stores
        network = Sockets(client_tls=client_context(tls))
        return StoreClient(
            [f"unix://{machine.directory}/store.sock", *others], network, runtime.rng
        )

    return Member(
        machine.host,
        machine.ports["peer"],
        machine.masters,
        connect=connect,
        remember=lambda masters: lists.do(partial(_remember, machine, masters)),
        new_disk=lambda: not any((machine.directory / "store").glob("*.wal")),
        rng=runtime.rng,
    )


def _settled(machine: Machine) -> None:
    """Finish what a crash left of the renewal of a node's certificates.

    Raises:
        ConfigError: there are no certificates, or a pair is damaged.
    """
    pairs, subjects = Pairs(machine.pki), node_pairs(machine.host.name, machine.host.address)
    for name in subjects:
        pairs.settle(name)
    missing = [pairs.path(name, "crt") for name in subjects if not pairs.read(name)]
    if missing:
        raise ConfigError(
            f"{missing[0]} is missing: this machine is no node of a cluster yet; "
            "run 'wherry join TOKEN --server https://MASTER:6443' first"
        )
    for name in subjects:
        if not _is_pair(pairs.read(name), pairs.read(name, "key")):
            raise ConfigError(
                f"{pairs.path(name, 'crt')} and {name}.key are damaged or do not belong together: "
                "run 'wherry join' again, which gets new ones"
            )


def _is_pair(certificate: bytes, key: bytes) -> bool:
    try:
        return has_key(certificate, key)
    except ValueError:
        return False


async def _keep_node(machine: Machine, lists: LatestWrite, runtime: Runtime) -> None:
    """Keep a node's certificates valid and its list of API servers current, as that node."""
    pairs, agent = Pairs(machine.pki), agent_identity(machine.host)
    subjects = node_pairs(machine.host.name, machine.host.address)
    api = GrpcApi(
        [f"file://{machine.api_servers}"],
        ca=pairs.path("ca", "crt"),
        cert=pairs.path(agent, "crt"),
        key=pairs.path(agent, "key"),
        rng=runtime.rng,
    )
    renewal = Renewal(
        pairs,
        subjects,
        api,
        requester=subjects[agent].user,
        clock=runtime.clock,
        rng=runtime.rng,
    )

    # Endpoints name the masters that live: a list that a majority wrote has one of every later
    # majority. It stays on disk for a start while the first master is dead.
    masters: Informer[Endpoints] = Informer(
        api,
        ENDPOINTS,
        Endpoints,
        namespace="default",
        fields="metadata.name=kubernetes",
        rng=runtime.rng,
    )
    port = int(machine.doors[0].rpartition(":")[2])

    def changed(_old: Endpoints | None, new: Endpoints | None) -> None:
        subsets = new.subsets if new is not None else ()
        addresses = sorted({address.ip for subset in subsets for address in subset.addresses})
        if addresses:  # a master on loopback publishes none
            lists.do(partial(write_lists, machine, doors(addresses, port, first=addresses[0])))

    masters.add_listener(changed)
    try:
        async with asyncio.TaskGroup() as group:
            group.create_task(renewal.run())
            group.create_task(masters.run())
    finally:
        await api.close()


def _child(machine: Machine, planned: Planned, lock: Lock) -> Child:
    return Child(
        planned.name,
        [sys.executable, "-m", "wherry.cli", *planned.arguments],
        machine.directory / "logs" / f"{planned.name}.log",
        partial(not_ready, planned.health_port),
        planned.after,
        planned.uses,
        retried=lambda said: planned.name in _DISPENSABLE or is_accident(said),
        inherits=(lock.descriptor,),
    )


def _greet(machine: Machine) -> None:
    lines = [f"logs are in {machine.directory / 'logs'}"]
    if "master" in machine.roles:
        server = f"https://{machine.host.address}:{machine.ports['secure']}"
        lines.insert(0, f"the cluster is ready at {server}")
        lines.append(
            f"export KUBECONFIG={shlex.quote(str(machine.directory / 'admin.kubeconfig'))}"
        )
    with contextlib.suppress(OSError):  # our own output may be a file on a full disk
        click.echo("\n".join(lines))
