"""`wherry proxy`: creates the component from flags."""

import asyncio
import shutil
from contextlib import closing, suppress
from dataclasses import dataclass
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Annotated, Literal

import click

from wherry.api.errors import ConfigError
from wherry.api.families import DNS_ENDPOINT, family_of, parse_ranges
from wherry.client.grpc_channel import NODE_PING_S
from wherry.host.file import DiskFile
from wherry.host.former_pods_socket import report_former_pods
from wherry.host.left_out_socket import OVERLAY_STATE_DIR, follow_left_out
from wherry.host.netlink import NetlinkEvents
from wherry.host.netns_thread import HostError, HostThread
from wherry.host.nft import NftCommand, delete_table_script
from wherry.process.api_client_flags import ClientFlags
from wherry.process.command import process_command
from wherry.process.flags import DIRECTORY, Duration, Flag
from wherry.process.health import Health
from wherry.process.run import ProcessOptions, ProcessRuntime, run
from wherry.process.sync_report import report_sync
from wherry.proxy.balancer.component import announce
from wherry.proxy.config import PRIMARY, ProxyConfig
from wherry.proxy.conntrack import NetlinkConntrack
from wherry.proxy.conntrack_limits import ConntrackLimits
from wherry.proxy.host_network import NetlinkNodeHost
from wherry.proxy.link_gateway_toggle import run_gateway_while_enabled
from wherry.proxy.modes import (
    PROGRAMS,
    create_proxiers,
    remove_other_modes,
    remove_services_unless_taken_over,
    rule_deletions,
)
from wherry.proxy.policy.component import enforce_policies, remove_policy_rules
from wherry.proxy.policy.enforcer import PolicyConfig
from wherry.proxy.policy.render import TABLE as POLICY_TABLE
from wherry.proxy.proxy import Proxy

_HEALTH_PORT = 10256
_STATUS_PORT = 10249


def _cleanup(_context: click.Context, _parameter: click.Parameter, enabled: bool) -> None:
    """Handle `--cleanup`: remove the proxy's rules, routes and tunnels, then exit.

    Click calls this before it checks for missing required flags.
    """

    async def main(_runtime: ProcessRuntime) -> None:
        from wherry.proxy.link.wireguard import remove_all  # a proxy without links never loads it

        with closing(HostThread()) as host:
            try:
                await remove_all(host)
                await remove_services_unless_taken_over(host)
                if shutil.which("nft"):
                    await NftCommand(host).apply(delete_table_script(POLICY_TABLE))
                await NetlinkNodeHost(host).cleanup()
            except HostError as error:
                raise ConfigError(f"--cleanup: {error}") from error

    if enabled:
        run(main, ProcessOptions("proxy"))


@dataclass(frozen=True, slots=True, kw_only=True)
class ProxyFlags:
    """The flags of `wherry proxy`."""

    client: ClientFlags
    node_name: Annotated[str, "Name of this node's Node object."]
    proxy_mode: Annotated[
        Literal["iptables", "nftables"],
        "How Services are programmed; the other's rules are removed.",
    ] = "iptables"
    cluster_cidr: Annotated[str, "The pod network; for dual stack IPV4,IPV6."] = "10.244.0.0/16"
    service_cidr: Annotated[str, "Where cluster IPs come from; for dual stack IPV4,IPV6."] = (
        "10.96.0.0/12"
    )
    cluster_dns: Annotated[
        tuple[str, ...],
        (
            "Address that `wherry dns` answers on this node itself: no rules are made for it. "
            "Empty: none."
        ),
    ] = ("10.96.0.10",)
    iface: Annotated[str, "Interface to the other hosts; default: the first."] = ""
    iptables: Annotated[
        Literal["auto", "nft", "legacy"],
        ("Which iptables programs; auto takes what the host calls `iptables`."),
    ] = "auto"
    nodeport_addresses: Annotated[
        tuple[str, ...],
        (
            "Ranges of the addresses on which node ports answer, or `primary` for those of the "
            "Node. Default: all with iptables, primary with nftables."
        ),
    ] = ()
    route_localnet: Annotated[
        bool,
        "Let node ports answer on 127.0.0.1 too; only with iptables.",
        Flag(
            "--route-localnet/--no-route-localnet",
            "--iptables-localhost-nodeports/--no-iptables-localhost-nodeports",
        ),
    ] = True
    network_policy: Annotated[
        bool,
        "Enforce NetworkPolicies; without it, the rules of earlier policies are removed.",
        Flag("--network-policy/--no-network-policy"),
    ] = True
    limits: ConntrackLimits
    state_dir: Annotated[Path, DIRECTORY, "For checkpoints, and the agent's socket."] = Path(
        "/var/lib/wherry/proxy"
    )
    overlay_state_dir: Annotated[
        Path, DIRECTORY, "The overlay's --state-dir, in which it tells which peers are silent."
    ] = OVERLAY_STATE_DIR
    resync: Annotated[float, Duration(min_s=1), "Time between repairs."] = 30.0
    rehearsal: Annotated[
        bool, "Announce no load balancer's address, and link no other cluster."
    ] = False
    cleanup: Annotated[
        bool,
        "Remove the proxy's rules and routes from this host, and exit.",
        Flag(callback=_cleanup),
    ] = False


@process_command("proxy", health_port=_HEALTH_PORT)
def command(process: ProcessOptions, flags: ProxyFlags) -> None:
    """Make Services reachable from this node, and enforce NetworkPolicies."""

    async def main(runtime: ProcessRuntime) -> None:
        config = _config_from_flags(flags)
        mode = flags.proxy_mode
        if mode == "nftables" and shutil.which(PROGRAMS[mode]) is None:
            raise ConfigError("--proxy-mode nftables needs the program nft: install nftables")
        variant = "" if flags.iptables == "auto" else flags.iptables
        api = flags.client.connect(runtime.rng, ping_s=NODE_PING_S)
        host = HostThread()
        events = NetlinkEvents(host)
        proxy = Proxy(
            config,
            api,
            create_proxiers(host, mode, map(family_of, config.service_cidrs), variant),
            NetlinkConntrack(host),
            NetlinkNodeHost(host, flags.iface, flags.limits),
            events,
            DiskFile(flags.state_dir / "services.json"),
            runtime.clock,
            runtime.rng,
        )
        runtime.health.add_check("rules", proxy.not_ready_reason)
        runtime.health.add_problem("service-rules", proxy.problem)
        runtime.health.add_problem("checkpoint-at-risk", proxy.saving_problem)
        report_sync(runtime.health, lambda: proxy.services.is_current and proxy.slices.is_current)
        runtime.health.pages["/healthz"] = proxy.healthz
        runtime.health.pages["/proxyMode"] = lambda: (200, "text/plain", mode.encode())
        # A sidecar translates the Service's address itself.
        dns = config.cluster_dns | {DNS_ENDPOINT} if config.cluster_dns else config.cluster_dns
        ranges = (*config.cluster_cidrs, *config.service_cidrs)
        policy = PolicyConfig(config.node, dns, config.resync_s, ranges)
        state = flags.state_dir
        clock = runtime.clock
        try:
            async with asyncio.TaskGroup() as tasks:
                deletions = rule_deletions(host, mode).follow(proxy.rules_deleted)
                tasks.create_task(deletions, name="deletions")
                tasks.create_task(proxy.run(), name="proxy")
                peers = follow_left_out(flags.overlay_state_dir, proxy.leave_out)
                tasks.create_task(peers, name="left-out")
                former = report_former_pods(flags.overlay_state_dir, proxy.former_pods_are_gone)
                tasks.create_task(former, name="former-pods")
                if process.health_port == _HEALTH_PORT:
                    tasks.create_task(_serve_status(runtime.health), name="status")
                if flags.network_policy:
                    policies = enforce_policies(
                        policy, state, api, runtime.health, clock, runtime.rng
                    )
                else:
                    policies = remove_policy_rules(host, state, runtime.health)
                tasks.create_task(policies, name="policy")
                if not flags.rehearsal:
                    node = config.node
                    pods = config.cluster_cidrs[0]
                    rng = runtime.rng
                    announcer = announce(node, state, proxy, runtime.health, clock)
                    tasks.create_task(announcer, name="balancer")
                    links = run_gateway_while_enabled(
                        proxy.services, node, pods, state, api, clock, rng
                    )
                    tasks.create_task(links, name="links")
                await proxy.synced.wait()  # until then the rules of another mode serve
                await remove_other_modes(host, mode)
        finally:
            events.close()
            host.close()
            await api.close()

    run(main, process)


async def _serve_status(health: Health) -> None:
    """Also serve `/metrics` and `/proxyMode` on kube-proxy's port 10249, if that is free."""
    with suppress(OSError):
        async with await health.serve(_STATUS_PORT):
            await asyncio.Event().wait()


def _config_from_flags(flags: ProxyFlags) -> ProxyConfig:
    iptables = flags.proxy_mode == "iptables"
    return ProxyConfig(
        node=flags.node_name,
        cluster_cidrs=tuple(map(str, parse_ranges(flags.cluster_cidr, "--cluster-cidr"))),
        service_cidrs=tuple(map(str, parse_ranges(flags.service_cidr, "--service-cidr"))),
        cluster_dns=frozenset(map(_parse_dns_address, filter(None, flags.cluster_dns))),
        node_port_addresses=_node_port_addresses(flags) or (() if iptables else (PRIMARY,)),
        localnet=flags.route_localnet and iptables,
        resync_s=flags.resync,
    )


def _node_port_addresses(flags: ProxyFlags) -> tuple[str, ...]:
    given = tuple(" ".join(flags.nodeport_addresses).replace(",", " ").split())
    try:
        return given if given == (PRIMARY,) else tuple(str(ip_network(text)) for text in given)
    except ValueError as error:
        raise ConfigError(f"--nodeport-addresses: {error}; give ranges, or {PRIMARY}") from error


def _parse_dns_address(text: str) -> str:
    try:
        return str(ip_address(text))
    except ValueError as error:
        raise ConfigError(f"--cluster-dns: {error}") from error
