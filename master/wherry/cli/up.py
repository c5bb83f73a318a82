"""`wherry up`: run and supervise all processes of this machine.

wherry up --runtime hollow --nodes 2             a real API with all controllers, no root
wherry up --runtime hollow --ephemeral           the same, nothing kept
wherry up --role master --role node --runtime cri --address 192.168.56.11
wherry up                                        a node or master, where `wherry join` has been
"""

import contextlib
import logging
import os
import shlex
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Annotated, Any, Literal

import click
from click.core import ParameterSource

from wherry.agent.runtime.hollow.flags import HollowFlags
from wherry.api.errors import ConfigError
from wherry.apiserver.history.flags import HistoryFlags
from wherry.client.kubeconfig import user_files
from wherry.machine import addons, preflight
from wherry.machine.directory import own_directory
from wherry.machine.init import SAN_HELP, parse_host, parse_sans
from wherry.machine.install.settings import combine, overridden
from wherry.machine.kubeconfig_file import add_context, file_to_change, remove_context
from wherry.machine.last_exit import record_exit
from wherry.machine.lock import locked
from wherry.machine.machine_file import FILE_NAME
from wherry.machine.parts import PARTS, parse_parts
from wherry.machine.plan import (
    PORTS,
    Machine,
    plan,
    ports_from,
)
from wherry.machine.ranges import CLUSTER_CIDR, CLUSTER_HELP, SERVICE_CIDR, SERVICE_HELP, Ranges
from wherry.machine.up.address import AUTO, choose_address
from wherry.machine.up.api_address import parse_api_address
from wherry.machine.up.preload import preload
from wherry.machine.up.prepare import discard_directory, own_host
from wherry.machine.up.real_node import refuse_default_runtime, refuse_installed
from wherry.machine.up.supervise import supervise
from wherry.process.command import process_command, read_flags
from wherry.process.flags import DIRECTORY, Flag, with_flags
from wherry.process.run import ProcessOptions, run
from wherry.process.spare import fork_spares
from wherry.process.supervisor import STOP_ALL_S
from wherry.store.backup.flags import SnapshotFlags

log = logging.getLogger(__name__)
_FILES = "wherry.up.files"
"""The key in click's `Context.meta` that holds the configuration files read so far."""


def _read_machine(
    context: click.Context, _param: click.Parameter, directory: Path | None
) -> Path | None:
    """Load `machine.yaml` from `directory` as flag defaults; the callback of `--data-dir`."""
    if directory is None and context.params.get("ephemeral"):
        return None  # an ephemeral cluster ignores the default data directory
    path = (directory or own_directory()) / FILE_NAME
    if os.path.exists(path):  # noqa: PTH110  # never raises
        context.default_map = _with_file(context, FILE_NAME, path)
    return directory


def _read_config(_command: click.Command, path: Path) -> dict[str, Any]:
    return _with_file(click.get_current_context(), "config", path)


def _with_file(context: click.Context, which: str, path: Path) -> dict[str, Any]:
    """Read the flag file `path`, and return the flag defaults of all files read so far.

    `which` is "config" or "machine.yaml". click reads the two in command-line order, but `--config`
    always wins.
    """
    files: dict[str, tuple[Path, dict[str, Any]]] = context.meta.setdefault(_FILES, {})
    values = read_flags(context.command, path)
    if which == FILE_NAME:
        for name in sorted(values.keys() & {"data_dir", "ephemeral"}):
            log.warning("%s: %s has no effect in this file", path, name.replace("_", "-"))
            del values[name]
    files[which] = path, values
    if len(files) == 1:
        return values
    (machine, below), (config, above) = files[FILE_NAME], files["config"]
    for lost in overridden(below, above):
        log.warning("%s: %s has no effect, because %s sets it too", machine, lost, config)
    return combine(below, above)


def _names(parse: Callable[[Iterable[str]], tuple[str, ...]]) -> Flag:
    """Return a `Flag` whose values are lists of names, parsed and validated by `parse`."""

    def check(_context: click.Context, _param: click.Parameter, given: Iterable[str]) -> object:
        try:
            return parse(given)
        except ConfigError as error:
            raise click.BadParameter(str(error)) from error

    return Flag(metavar="NAME", callback=check)


def _dashed(arguments: Iterable[str]) -> tuple[str, ...]:
    return tuple(f"--{each.lstrip('-')}" for each in arguments)


@dataclass(frozen=True, slots=True, kw_only=True)
class Flags:
    """The flags of `wherry up`."""

    data_dir: Annotated[
        Path | None,
        DIRECTORY,
        "Certificates, state and logs.  [default: ~/.wherry, /var/lib/wherry for root]",
        Flag(is_eager=True, callback=_read_machine),
    ] = None
    role: Annotated[
        tuple[Literal["master", "node"], ...], "What this machine is; repeat for both."
    ] = ("master", "node")
    runtime: Annotated[
        Literal["hollow", "cri"], "Simulated nodes, or real containers by containerd."
    ] = "hollow"
    nodes: Annotated[int, click.IntRange(1, 5000), "Hollow nodes to run."] = 1
    hollow: HollowFlags
    ephemeral: Annotated[
        bool,
        "Keep all state in memory; one master only.",
        Flag(is_eager=True),  # `_read_machine` asks for it
    ] = False
    name: Annotated[str, "This machine's name.  [default: the host name]"] = ""
    address: Annotated[
        str,
        "The address others reach it at. With auto: that of its last start, or else the one on the "
        "way to the masters or on its default route.",
    ] = "127.0.0.1"
    master: Annotated[
        tuple[str, ...],
        "All masters of the cluster, this one included.  [default: this machine]",
        Flag(metavar="NAME=IP"),
    ] = ()
    apiserver: Annotated[
        tuple[str, ...],
        "gRPC address of a master, for a node; instead of --master.  [default: as joined]",
        Flag(metavar="HOST:PORT"),
    ] = ()
    runtime_endpoint: Annotated[str, "containerd's socket, for --runtime cri."] = (
        "unix:///run/containerd/containerd.sock"
    )
    tls_san: Annotated[tuple[str, ...], SAN_HELP, Flag(metavar="NAME|IP")] = ()
    api_address: Annotated[
        str,
        "One address for all API servers, the same on every master: a free one in their subnet. A "
        "master whose API server is ready announces it by ARP, and admin.kubeconfig names it.",
        Flag(metavar="IP"),
    ] = ""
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
    history: HistoryFlags
    enable: Annotated[
        tuple[str, ...],
        "Add-ons to run, with commas or repeated; on every master. A start without a name removes "
        f"that add-on. There are: {', '.join(addons.installed())}.",
        _names(addons.parse_names),
    ] = ()
    disable: Annotated[
        tuple[str, ...],
        "Built-in parts to leave out, with commas or repeated; the same on every machine: "
        f"{', '.join(PARTS)}.",
        _names(parse_parts),
    ] = ()
    ingress: Annotated[bool, "The same as --enable ingress."] = False
    ingress_image: Annotated[
        str,
        "Image with HAProxy and bash, for the ingress pods.  [default: docker.io/library/haproxy:2.6]",
    ] = ""
    mesh_image: Annotated[
        str,
        "Image with Envoy, for the sidecars of new pods.  [default: docker.io/envoyproxy/envoy, "
        "in the version that this release names]",
    ] = ""
    store_arg: Annotated[
        tuple[str, ...],
        "A flag of 'wherry store', as log-level=debug; repeat for several.",
        Flag(metavar="FLAG=VALUE"),
    ] = ()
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
    kube_scheduler_arg: Annotated[
        tuple[str, ...],
        "A flag of 'wherry scheduler', as config=/etc/scheduler.yaml; repeat for several.",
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
    overlay_arg: Annotated[
        tuple[str, ...],
        "A flag of 'wherry overlay', as iface=eth1; repeat for several.",
        Flag(metavar="FLAG=VALUE"),
    ] = ()
    dns_arg: Annotated[
        tuple[str, ...],
        "A flag of 'wherry dns', as upstream=192.168.1.1; repeat for several.",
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


@process_command("up", read_config=_read_config)
@with_flags(Flags)
def command(process: ProcessOptions, flags: Flags) -> None:
    """Run and supervise all processes of this machine, until told to stop."""
    context = click.get_current_context()
    if flags.data_dir or not flags.ephemeral:
        config, _ = context.meta.get(_FILES, {}).get("config", (None, None))
        refuse_installed((flags.data_dir or own_directory()).absolute(), config)
    host = own_host(flags.name, _address(flags))
    masters = tuple(map(parse_host, flags.master)) or (host,)
    ranges = Ranges.parse(flags.cluster_cidr, flags.service_cidr)
    has_pods = "node" in flags.role and flags.runtime == "cri"
    ipv6 = preflight.ipv6_address(flags.ipv6_address, host, ranges) if has_pods else ""
    enabled = addons.parse_names([*flags.enable, "ingress" if flags.ingress else ""])
    if enabled and "master" not in flags.role:
        flag = "--ingress" if flags.ingress else "--enable"
        raise ConfigError(f"{flag} is a flag of the masters; they start its pods on all nodes")
    hollow = flags.hollow.arguments(has_hollow_nodes="node" in flags.role and not has_pods)
    scratch = flags.ephemeral and flags.data_dir is None
    if flags.ephemeral and len(masters) > 1:
        raise ConfigError("--ephemeral keeps state in one process: it cannot have several masters")
    directory = Path(tempfile.mkdtemp(prefix="wherry-")) if scratch else flags.data_dir
    machine = Machine(
        host=host,
        directory=(directory or own_directory()).absolute(),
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
        history=flags.history.arguments(),
        quota_backend_bytes=flags.quota_backend_bytes,
        store_flags=_dashed(flags.store_arg),
        apiserver_flags=_dashed(flags.kube_apiserver_arg),
        scheduler_flags=_dashed(flags.kube_scheduler_arg),
        manager_flags=_dashed(flags.kube_controller_manager_arg),
        agent_flags=(*hollow, *_dashed(flags.kubelet_arg)),
        proxy_flags=(f"--proxy-mode={flags.proxy_mode}", *_dashed(flags.kube_proxy_arg)),
        overlay_flags=_dashed(flags.overlay_arg),
        dns_flags=_dashed(flags.dns_arg),
        disabled=flags.disable,
        detects_address=flags.address == AUTO,
        sans=parse_sans(flags.tls_san),
        api_address=parse_api_address(flags.api_address),
        addons=addons.find(
            enabled, images={"ingress": flags.ingress_image, "mesh": flags.mesh_image}
        ),
    )
    if "node" in flags.role and context.get_parameter_source("runtime") is ParameterSource.DEFAULT:
        refuse_default_runtime(machine.directory)
    # The supervisor bounds the time itself; what is left is for our own tasks.
    process = replace(process, drain_s=STOP_ALL_S + 10)
    in_kubeconfig = _in_kubeconfig(flags.kubeconfig_context, machine.directory)
    preload(machine)
    spares = fork_spares(len(plan(machine)))  # before the lock, whose file they must not hold
    try:
        with locked(machine.directory, "wherry up") as lock:
            main = partial(
                supervise,
                machine,
                lock,
                name=flags.name,
                spares=spares,
                during=in_kubeconfig,
                on_ready=_greet,
            )
            run(partial(record_exit, main, lock), process)
    finally:
        for spare in spares:
            spare.dismiss()
        if scratch:
            discard_directory(machine.directory)


def _address(flags: Flags) -> str:
    if flags.address != AUTO:
        return flags.address
    if found := choose_address(flags.data_dir or own_directory(), flags.apiserver):
        return found
    raise ConfigError("--address auto: this machine has no default route; give its address")


@contextmanager
def _in_kubeconfig(name: str, directory: Path) -> Iterator[None]:
    """Keep the context `name` in the user's kubeconfig while the cluster runs; "" adds none."""
    if not name:
        yield
        return
    path = file_to_change(user_files(os.environ, Path.home()), name)
    add_context(path, name, directory)
    log.info("kubectl uses context %r of %s now", name, path)
    try:
        yield
    finally:
        try:
            remove_context(path, name)
        except ConfigError as error:
            log.warning("cannot remove the context again: %s", error)


def _greet(machine: Machine) -> None:
    lines = [f"logs are in {machine.directory / 'logs'}"]
    if "master" in machine.roles:
        server = f"https://{machine.api_address or machine.host.address}:{machine.ports['secure']}"
        lines.insert(0, f"the cluster is ready at {server}")
        lines.append(
            f"export KUBECONFIG={shlex.quote(str(machine.directory / 'admin.kubeconfig'))}"
        )
    with contextlib.suppress(OSError):  # our own output may be a file on a full disk
        click.echo("\n".join(lines))
