"""`wherry agent`: creates a real node or hollow ones from flags."""

import asyncio
import gc
import ipaddress
import ssl
from collections.abc import Awaitable, Callable
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Annotated, Literal

import click
from prometheus_client import REGISTRY

from wherry.agent.hollow_fleet import FleetConfig, HollowFleet
from wherry.agent.images.node_registries import RegistryFlags
from wherry.agent.network.host_port_keeper import HostPortKeeper
from wherry.agent.network.link_keeper import PodLinkKeeper
from wherry.agent.node.node_and_lease import NodeIdentity
from wherry.agent.node.resource_flags import ResourceFlags
from wherry.agent.node.shutdown.graceful import ShutdownFlags
from wherry.agent.plugins.sidecar import PilotEndpoints
from wherry.agent.pod.isolation.sysctls import parse_allowed
from wherry.agent.real_node import ANY_ADDRESS, NodeAgent, NodeConfig
from wherry.agent.runtime.config import CgroupDriver
from wherry.agent.runtime.cri.client import CriRuntime
from wherry.agent.runtime.cri.leaked_address_cleanup import LeakedAddressCleaner
from wherry.agent.runtime.cri.leaked_netns_cleanup import LeakedNetnsCleaner
from wherry.agent.runtime.cri.leaked_shim_cleanup import LeakedShimCleaner
from wherry.agent.runtime.hollow.flags import HollowFlags
from wherry.agent.runtime.hollow.rules_file import RulesFile
from wherry.agent.stats.certificate_lifetimes import CertificateLifetimes
from wherry.agent.storage.mounts import LinuxMounter
from wherry.agent.storage.node_storage import StorageFlags
from wherry.api.errors import ConfigError
from wherry.client.clock import SystemClock
from wherry.client.grpc_channel import NODE_PING_S
from wherry.host.netns_thread import HostThread
from wherry.pki.tls import TlsFiles, server_context
from wherry.process.api_client_flags import ClientFlags
from wherry.process.certificate_reload import TlsContextReloader
from wherry.process.command import process_command
from wherry.process.flags import PORT, Flag, split_commas
from wherry.process.health import Health
from wherry.process.metrics.proxy import NeighbourFlags
from wherry.process.run import ProcessOptions, ProcessRuntime, run
from wherry.process.task_restart import keep_running
from wherry.system.memory import collect_regularly


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentFlags:
    """The flags of `wherry agent`."""

    client: ClientFlags
    storage: StorageFlags
    registries: RegistryFlags
    shutdown: ShutdownFlags
    resources: ResourceFlags
    hollow: HollowFlags
    neighbours: NeighbourFlags
    node_name: Annotated[str, "Name of the Node object.", Flag("--node-name", "--name")] = ""
    node_ip: Annotated[
        str, "Address that the API server reaches this node at; for dual stack IPV4,IPV6."
    ] = "127.0.0.1"
    runtime: Annotated[Literal["cri", "hollow"], "Real containers, or simulated ones."] = "cri"
    runtime_endpoint: Annotated[str, "The socket of the CRI runtime."] = (
        "unix:///run/containerd/containerd.sock"
    )
    root_dir: Annotated[Path, "The agent's state, and the volumes of pods."] = Path(
        "/var/lib/wherry/agent"
    )
    log_dir: Annotated[Path, "Logs of pods; links are in ../containers."] = Path("/var/log/pods")
    cluster_dns: Annotated[tuple[str, ...], "A name server of pods; repeat for several."] = (
        "10.96.0.10",
    )
    cluster_domain: Annotated[str, "The domain in the search list of pods."] = "cluster.local"
    rehearsal: Annotated[
        bool, "Start only the pods of the namespaces in the Node's wherry.io/rehearse."
    ] = False
    proxy_state_dir: Annotated[
        Path | None,
        "The proxy's --state-dir. With it, a new pod starts only when its NetworkPolicies are "
        "enforced.",
    ] = None
    resolv_conf: Annotated[
        Path | None,
        "resolv.conf for pods with dnsPolicy Default; default: the node's, or systemd-resolved's.",
    ] = None
    cgroup_root: Annotated[str, "Prefix of /kubepods, one for each host of a lab."] = ""
    cgroup_driver: Annotated[
        str | None,
        click.Choice([str(driver) for driver in CgroupDriver]),
        "Must match the runtime's; default: ask the runtime.",
    ] = None
    seccomp_default: Annotated[str, "Seccomp profile of pods that name none."] = "RuntimeDefault"
    allowed_unsafe_sysctls: Annotated[
        tuple[str, ...], "More sysctls that pods may set, as kernel.msg*,net.core.somaxconn."
    ] = ()
    pod_manifest_path: Annotated[
        Path | None, "Directory of static pods; default: ROOT-DIR/pod-manifests."
    ] = None
    address: Annotated[str, "Where to listen; default: 0.0.0.0, hollow: NODE-IP."] = ""
    port: Annotated[int, PORT, "HTTPS port; 0 on hollow nodes: none."] = 10250
    tls_cert_file: Annotated[Path | None, "Serving certificate; default: --cert-file."] = None
    tls_key_file: Annotated[Path | None, "Key of --tls-cert-file."] = None
    node_label: Annotated[
        tuple[str, ...],
        "Labels of the Node.",
        Flag("--node-label", "--node-labels", metavar="KEY=VALUE,..."),
    ] = ()
    node_role: Annotated[tuple[str, ...], "Adds node-role.kubernetes.io/ROLE."] = ()
    taint: Annotated[
        tuple[str, ...],
        "Taints at registration.",
        Flag("--taint", "--register-with-taints", metavar="KEY=VALUE:EFFECT,..."),
    ] = ()
    max_pods: Annotated[int, click.IntRange(min=1), "How many pods the node admits."] = 110
    nodes: Annotated[int, click.IntRange(min=1), "Hollow: number of nodes."] = 1
    name_prefix: Annotated[str, "Hollow: names are PREFIX0, PREFIX1 ..."] = ""
    quiet: Annotated[bool, "Hollow: write no Normal events of pods.", Flag("--quiet/--events")] = (
        True
    )


@process_command("agent", health_port=10248)
def command(process: ProcessOptions, flags: AgentFlags) -> None:
    """Run the pods that are bound to this node."""
    labels = dict(
        _parse_key_value("--node-label", text) for text in _split_commas(flags.node_label)
    )
    labels |= {f"node-role.kubernetes.io/{role}": "" for role in flags.node_role}

    flags.hollow.agent_arguments(has_hollow_nodes=flags.runtime == "hollow")
    sysctls = parse_allowed(flags.allowed_unsafe_sysctls)
    taints = tuple(_parse_taint(text) for text in _split_commas(flags.taint))
    ip, *additional_ips = _parse_addresses(flags.node_ip)

    def node_identity(name: str) -> NodeIdentity:
        return NodeIdentity(
            name,
            ip,
            flags.port,
            flags.max_pods,
            labels,
            taints,
            additional_ips=tuple(additional_ips),
        )

    client = flags.client
    resources = flags.resources.parse_settings()
    files = TlsFiles(
        flags.tls_cert_file or client.cert_file,
        flags.tls_key_file or client.key_file,
        client.ca_file,
    )
    REGISTRY.register(
        CertificateLifetimes(SystemClock(), client=client.cert_file, server=files.cert)
    )
    serves = flags.port or flags.runtime == "cri"
    context = server_context(files, require_client=False) if serves else None

    async def run_hollow_nodes(runtime: ProcessRuntime) -> None:
        fleet = HollowFleet(
            FleetConfig(
                nodes=tuple(
                    map(
                        node_identity,
                        _hollow_node_names(flags.node_name, flags.name_prefix, flags.nodes),
                    )
                ),
                quiet=flags.quiet,
                allowed_unsafe_sysctls=sysctls,
                host=flags.address or ip,
                port=flags.port,
                tls=context,
                rules=flags.hollow.rules(),
                local_path_dir=flags.storage.local_path_dir,
                keep_deleted_s=flags.storage.keep_deleted_volumes,
            ),
            client.connect(runtime.rng),
            runtime.clock,
            runtime.rng,
        )
        runtime.health.add_problem("node", fleet.health_problem)
        async with asyncio.TaskGroup() as tasks:
            if flags.hollow.hollow_rules is not None:
                file = RulesFile(flags.hollow.rules, fleet.rules, fleet.set_rules)
                runtime.health.add_problem("hollow-rules", file.problem)
                tasks.create_task(file.run())
            runtime.health.mark_started()
            await _run_with_tls_reload(fleet.run, context, files)

    async def run_real_node(runtime: ProcessRuntime) -> None:
        if not flags.node_name:
            raise ConfigError("--node-name is needed")
        _make_root_dir(flags.root_dir)
        config = NodeConfig(
            identity=node_identity(flags.node_name),
            root=flags.root_dir,
            log_root=flags.log_dir.absolute(),
            resources=resources,
            cluster_dns=split_commas(",".join(flags.cluster_dns)),
            cluster_domain=flags.cluster_domain,
            cgroup_root=flags.cgroup_root,
            seccomp_default=flags.seccomp_default,
            tls=context,
            host=flags.address or ANY_ADDRESS,
            resolv_conf=flags.resolv_conf,
            rehearsal=flags.rehearsal,
            proxy_state_dir=flags.proxy_state_dir,
            storage=flags.storage,
            registries=flags.registries,
            masters=PilotEndpoints(
                client.apiserver, (client.ca_file, client.key_file, client.cert_file)
            ),
            shutdown=flags.shutdown,
            allowed_unsafe_sysctls=sysctls,
            pod_manifest_path=flags.pod_manifest_path,
            neighbours=flags.neighbours.ports(),
            supervisor_file=flags.neighbours.supervisor_file,
        )
        driver = CgroupDriver(flags.cgroup_driver) if flags.cgroup_driver else None
        async with CriRuntime(flags.runtime_endpoint, driver) as cri:
            api = client.connect(runtime.rng, ping_s=NODE_PING_S)
            agent = NodeAgent(config, api, cri, runtime.clock, runtime.rng)
            agent.register_health_checks(runtime.health)
            async with asyncio.TaskGroup() as tasks:
                sweep = partial(LeakedShimCleaner(flags.runtime_endpoint).run, cri)
                shims = tasks.create_task(keep_running(sweep))
                netns = tasks.create_task(
                    keep_running(LeakedNetnsCleaner(cri, LinuxMounter().unmount).run)
                )
                addresses = tasks.create_task(keep_running(LeakedAddressCleaner(cri).run))
                network = tasks.create_task(_keep_pod_networks(cri, agent, runtime.health))
                await _run_with_tls_reload(agent.run, context, files)
                network.cancel()
                shims.cancel()
                netns.cancel()
                addresses.cancel()

    gc.collect()
    gc.freeze()  # garbage collections skip the imported modules
    run(run_real_node if flags.runtime == "cri" else run_hollow_nodes, process)


async def _keep_pod_networks(cri: CriRuntime, node: NodeAgent, health: Health) -> None:
    """Repair the links and host ports of running pods, until cancelled."""
    with closing(HostThread()) as host:
        links = PodLinkKeeper(cri, node.agent.workers, host)
        ports = HostPortKeeper(cri, node.agent.workers, host)
        node.agent.plugins.append(ports)
        health.add_problem("pod-links", links.problem)
        health.add_problem("host-ports", ports.problem)
        await node.agent.started.wait()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(keep_running(links.run), name="pod-links")
            tasks.create_task(keep_running(ports.run), name="host-ports")


async def _run_with_tls_reload(
    run: Callable[[], Awaitable[None]], context: ssl.SSLContext | None, files: TlsFiles
) -> None:
    """Run the agent by calling `run`, and reload the TLS `context` when its `files` change."""
    collect_regularly()
    async with asyncio.TaskGroup() as tasks:
        reload = None if context is None else TlsContextReloader(context, files)
        reloading = None if reload is None else tasks.create_task(reload.run())
        try:
            await run()
        finally:
            if reloading is not None:
                reloading.cancel()


def _hollow_node_names(node_name: str, prefix: str, count: int) -> list[str]:
    """Return the names of hollow nodes: numbered after a prefix, or the name of a single node."""
    if prefix:
        return [f"{prefix}{number}" for number in range(count)]
    if count == 1 and node_name:
        return [node_name]
    return [f"{node_name or 'hollow'}-{number}" for number in range(count)]


def _split_commas(values: tuple[str, ...]) -> list[str]:
    return [item for value in values for item in value.split(",")]


def _parse_key_value(flag: str, text: str) -> tuple[str, str]:
    key, equals, value = text.partition("=")
    if not equals or not key:
        raise click.BadParameter(f"{flag}: expected KEY=VALUE, got {text!r}")
    return key, value


def _parse_taint(text: str) -> dict[str, str]:
    head, colon, effect = text.rpartition(":")
    key, _, value = head.partition("=")
    if not colon or not key or effect not in ("NoSchedule", "PreferNoSchedule", "NoExecute"):
        raise click.BadParameter(f"--taint: expected KEY=VALUE:EFFECT, got {text!r}")
    return {"key": key, "effect": effect, **({"value": value} if value else {})}


def _parse_addresses(text: str) -> list[str]:
    try:
        found = [ipaddress.ip_address(part.strip()) for part in text.split(",")]
    except ValueError as error:
        raise click.BadParameter(f"--node-ip: {error}") from error
    if len({address.version for address in found}) < len(found):
        raise click.BadParameter("--node-ip: give at most one address of each family")
    return list(map(str, found))


def _make_root_dir(path: Path) -> None:
    try:
        path.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise ConfigError(
            f"cannot make {path}: {error.strerror}; choose another --root-dir"
        ) from error
