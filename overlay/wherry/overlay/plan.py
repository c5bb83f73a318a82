"""Plans the host's network: tunnel, bridge, routes, and the CNI file that gives pods addresses.

Pure.

    underlay eth0 192.168.77.1/24 mtu 1500, own lease 10.244.1.0/24
      -> flannel.1  10.244.1.0/32 mtu 1450     the tunnel (vxlan backend)
         cni0       10.244.1.1/24 mtu 1450     the pods' bridge, made before the CNI plugin needs it
         tables     one route (and neighbour, FDB entry) for each peer
         iptables   masquerade what leaves the pod network
                    accept the pods' packets, and tunnel packets from the peers
                    drop packets that a pod sends to the VXLAN port
         10-wherry.conflist, subnet.env

With dual stack, each family has its own tunnel, tables and rules, over the underlay of that family.

The bridge is made here with a fixed hardware address because a bridge that loses its last
port, or whose first ADD failed, has the address 00:00:00:00:00:00, after which every ADD of
the plugin fails. Its MTU is the tunnel's, because larger packets are dropped without an error.
"""

from base64 import b64encode
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from ipaddress import ip_interface, summarize_address_range
from itertools import groupby
from typing import Any

import msgspec

from wherry.api.errors import ConfigError
from wherry.api.families import IpAddress, IpNetwork
from wherry.host.ruleset import Chain, Jump, RuleSet
from wherry.overlay.devices import Bridge, MacAddress, Tunnel, Underlay, Vxlan, Wireguard, vtep_mac
from wherry.overlay.diff import ForwardingTables, desired_tables, wireguard_tables
from wherry.overlay.lease import SubnetLease
from wherry.overlay.network import HOST_GW, VXLAN, WIREGUARD, BackendConfig, PodNetwork
from wherry.overlay.peers import OverlayPeer, find_peers

_OVERHEAD = {VXLAN: {4: 50, 6: 70}, WIREGUARD: {4: 80, 6: 80}, HOST_GW: {4: 0, 6: 0}}
"""Bytes of headers by IP version.

VXLAN: IP 20 or 40, UDP 8, VXLAN 8, inner Ethernet 14.
WireGuard: IPv6 40, UDP 8, WireGuard 32. IPv4 would need only 60, but flannel takes 80 for both.
"""
_NO_PRESHARED_KEY = b64encode(bytes(32)).decode()
"""A key of 32 zero bytes, which tells wg(8) to remove a peer's preshared key."""
_LEAST_MTU = {4: 68, 6: 1280}
_LARGEST_PACKET = 65535
_MULTICAST = {4: "224.0.0.0/4", 6: "ff00::/8"}
_EVERYWHERE = {4: "0.0.0.0/0", 6: "::/0"}
PROBE_PORT = 9
"""Discard (RFC 863), where the probe's datagrams go."""
BRIDGE = "cni0"
CNI_FILE = "10-wherry.conflist"
CNI_PLUGINS = ("bridge", "host-local", "loopback", "portmap")
TUNNEL_CHAIN = "WHERRY-TUNNEL"
"""The overlay's chain for tunnel traffic.

Its name does not begin with FLANNEL-, for the sake of a downgrade. A version from before this chain
tries to delete every FLANNEL- chain that it does not know. That fails while INPUT jumps to the
chain, and that version would then never write its rules again.
"""
_PROBE_CHAIN = f"{TUNNEL_CHAIN}-PROBE"
_GUARD_CHAIN = f"{TUNNEL_CHAIN}-GUARD"
OWNED_CHAINS = ("FLANNEL-", TUNNEL_CHAIN)
"""Prefixes of the names of our chains. Such a chain is deleted if the plan does not have it."""


@dataclass(frozen=True, slots=True)
class HostOptions:
    """The flags of `wherry overlay` that affect the CNI configuration and iptables rules.

    Attributes:
        cni_data_dir: Where the CNI plugin host-local keeps the addresses that are in use.
        masquerade: Whether traffic that leaves the pod network gets the host's address.
        forward_rules: Whether the FORWARD chain gets rules that accept the pods' traffic.
    """

    cni_data_dir: str = "/var/lib/cni/networks"
    masquerade: bool = True
    forward_rules: bool = True


@dataclass(frozen=True, slots=True)
class FamilyPlan:
    """The desired tunnel, peers, routes and iptables rules of this host for one IP family."""

    network: IpNetwork
    subnet: IpNetwork
    underlay: Underlay
    tunnel: Tunnel | None
    overhead: int
    peers: Sequence[OverlayPeer]
    tables: ForwardingTables
    rules: RuleSet


@dataclass(frozen=True, slots=True)
class HostNetworkPlan:
    """The desired network state of this host; `refused` says why leases were left out."""

    families: Sequence[FamilyPlan]
    bridge: Bridge
    cni: bytes
    subnet_env: bytes
    refused: Sequence[str]


def plan_host_network(
    network: PodNetwork,
    subnets: Sequence[IpNetwork],
    leases: Collection[SubnetLease],
    underlays: Sequence[Underlay],
    options: HostOptions,
    private_key: str = "",
) -> HostNetworkPlan:
    """Compute everything that the host needs to take part in the pod network.

    Args:
        network: The pod network.
        subnets: Those leased to this node, one for each family.
        leases: All leases.
        underlays: Facts of the host, for each family.
        options: From flags.
        private_key: For the wireguard backend.

    Raises:
        ConfigError: the lease or the underlay's MTU does not fit the network.
    """
    if len(subnets) != len(network.ranges):
        raise ConfigError(
            "this node's SubnetLease has different IP families than the cluster: delete it"
        )
    backend = network.backend
    mac = vtep_mac(underlays[0].public_ip)
    mtu = _pod_mtu(backend, underlays)
    families = list[FamilyPlan]()
    refused = list[str]()
    for pods, subnet, underlay in zip(network.ranges, subnets, underlays, strict=True):
        peers, refusals = find_peers(leases, pods, subnet, underlay, backend)
        refused.extend(refusals.keys())
        tunnel: Tunnel | None
        if backend.type == WIREGUARD:
            tunnel = _wireguard_device(backend, subnet, mtu, peers, private_key)
            tables = wireguard_tables(pods.cidr)
        else:
            tunnel = (
                _vxlan_device(backend, subnet, mtu, underlay, mac)
                if backend.type == VXLAN
                else None
            )
            tables = desired_tables(peers)
        senders = [peer.public_ip for peer in peers if peer.is_tunnelled]
        rules = host_rules(pods.cidr, subnet, backend.udp_port(subnet.version), senders, options)
        guard = vxlan_guard_rules(pods.cidr, tunnel)
        rules = RuleSet({**rules.chains, **guard.chains}, rules.jumps + guard.jumps)
        overhead = _OVERHEAD[backend.type][subnet.version]
        families.append(
            FamilyPlan(pods.cidr, subnet, underlay, tunnel, overhead, peers, tables, rules)
        )
    gateways = tuple(ip_interface(f"{subnet[1]}/{subnet.prefixlen}") for subnet in subnets)
    return HostNetworkPlan(
        families=families,
        # The scheme of the CNI plugins for a hardware address: 0a:58 and the IPv4 address.
        bridge=Bridge(BRIDGE, MacAddress(f"0a:58:{gateways[0].packed.hex(':')}"), gateways, mtu),
        cni=cni_config(subnets, mtu, options.cni_data_dir),
        subnet_env=subnet_env(families, mtu, masquerade=options.masquerade),
        refused=refused,
    )


def _pod_mtu(backend: BackendConfig, underlays: Sequence[Underlay]) -> int:
    """Return the pods' MTU, which must fit the tunnel of every family: a pod has one interface."""
    most = backend.mtu if backend.mtu > 0 else _LARGEST_PACKET
    mtu = min(min(u.mtu, most) - _OVERHEAD[backend.type][u.address.version] for u in underlays)
    # With dual stack, the minimum of IPv6 applies, because it is the higher one.
    version = max(underlay.address.version for underlay in underlays)
    if mtu < _LEAST_MTU[version]:
        raise ConfigError(
            f"pods would have an MTU of {mtu}; IPv{version} needs {_LEAST_MTU[version]}"
        )
    return mtu


def _vxlan_device(
    backend: BackendConfig, subnet: IpNetwork, mtu: int, underlay: Underlay, mac: MacAddress
) -> Vxlan:
    return Vxlan(
        name=f"flannel.{backend.vni}" if subnet.version == 4 else f"flannel-v6.{backend.vni}",
        address=subnet.network_address,
        mtu=mtu,
        port=backend.udp_port(subnet.version),
        vni=backend.vni,
        mac=mac,
        underlay=underlay.interface,
        local=underlay.address.ip,
        gbp=backend.gbp,
        learning=backend.learning,
    )


def _wireguard_device(
    backend: BackendConfig,
    subnet: IpNetwork,
    mtu: int,
    peers: Iterable[OverlayPeer],
    private_key: str,
) -> Wireguard:
    ipv4 = subnet.version == 4
    port = backend.udp_port(subnet.version)
    by_key = defaultdict[str, list[OverlayPeer]](list)  # a renamed node has two leases for a while
    for peer in peers:
        by_key[peer.identity].append(peer)
    lines = ["[Interface]", f"PrivateKey = {private_key}", f"ListenPort = {port}"]
    for key, same in by_key.items():
        host = str(same[0].public_ip) if ipv4 else f"[{same[0].public_ip}]"
        lines += [
            "[Peer]",
            f"PublicKey = {key}",
            # Without this line, wg would keep a preshared key that was configured earlier.
            f"PresharedKey = {backend.psk or _NO_PRESHARED_KEY}",
            f"Endpoint = {host}:{same[0].port}",
            f"AllowedIPs = {', '.join(str(peer.subnet) for peer in same)}",
            f"PersistentKeepalive = {backend.keepalive_s}",
        ]
    name = "flannel-wg" if ipv4 else "flannel-wg-v6"
    return Wireguard(name, subnet.network_address, mtu, port, "\n".join(lines) + "\n")


def host_rules(
    network: IpNetwork,
    own_subnet: IpNetwork,
    port: int,
    peers: Iterable[IpAddress],
    options: HostOptions,
) -> RuleSet:
    """Return iptables rules that accept pods' packets, and masquerade those to other networks.

    Packets that the service proxy has marked (0x4000) are left to it. Traffic from elsewhere into a
    pod subnet on another host is masqueraded, so that the answer comes back this way.

    A firewall of the host may drop unknown traffic, so three kinds of packets are accepted:

    * The pods' traffic that the host forwards.
    * Tunnel packets from `peers`. The port is not opened to others, because whoever can send VXLAN
      packets can reach every pod. Their packets are not dropped here, but left to the firewall.
    * Datagrams from the pod network to `PROBE_PORT`. The probe of another node waits for the
      kernel's answer "port unreachable", which a dropped datagram does not get.

    Args:
        network: The pod network.
        own_subnet: The subnet of this host.
        port: The tunnel's UDP port.
        peers: The other ends of the tunnel.
        options: Which rules are wanted.
    """
    # The FLANNEL- chains and the comments of their rules have the names that flanneld gives them.
    masq_comment = '-m comment --comment "flanneld masq"'
    forward_comment = '-m comment --comment "flanneld forward"'
    udp = "-p udp -m udp --dport"
    multicast = _MULTICAST[network.version]
    masquerade = (
        f"-m mark --mark 0x4000/0x4000 {masq_comment} -j RETURN",
        f"-s {network} -d {network} {masq_comment} -j RETURN",
        f"-s {network} ! -d {multicast} {masq_comment} -j MASQUERADE --random-fully",
        f"! -s {network} -d {own_subnet} {masq_comment} -j RETURN",
        f"! -s {network} -d {network} {masq_comment} -j MASQUERADE --random-fully",
    )
    accept = (
        f"-s {network} {forward_comment} -j ACCEPT",
        f"-d {network} {forward_comment} -j ACCEPT",
    )
    return RuleSet(
        chains={
            Chain("nat", "FLANNEL-POSTRTG"): masquerade if options.masquerade else (),
            Chain("filter", "FLANNEL-FWD"): accept if options.forward_rules else (),
            Chain("filter", TUNNEL_CHAIN): tuple(
                f"-s {s} -j ACCEPT" for s in _collapse_addresses(peers)
            ),
            Chain("filter", _PROBE_CHAIN): (f"-s {network} -j ACCEPT",),
        },
        jumps=(
            Jump(Chain("nat", "POSTROUTING"), f"{masq_comment} -j FLANNEL-POSTRTG"),
            Jump(Chain("filter", "FORWARD"), f"{forward_comment} -j FLANNEL-FWD"),
            Jump(Chain("filter", "INPUT"), f"{udp} {PROBE_PORT} -j {_PROBE_CHAIN}", first=True),
            Jump(Chain("filter", "INPUT"), f"{udp} {port} -j {TUNNEL_CHAIN}", first=True),
        ),
    )


def vxlan_guard_rules(network: IpNetwork, tunnel: Tunnel | None) -> RuleSet:
    """Return iptables rules that keep pods from the VXLAN port of every node.

    The kernel unwraps whatever arrives there, at any address of the host, and NetworkPolicies
    believe the inner source address. A pod on node 1 has three ways to such a port:

        10.244.1.1     its own node                      INPUT of node 1
        10.244.2.1     node 2, through the pod network   INPUT of node 2
        192.168.77.2   node 2, masqueraded as node 1     FORWARD of node 1

    A node does not know all addresses of its peers, so the port is closed for every destination
    outside the pod network.

    The chain is in the table mangle, whose INPUT and FORWARD run after DNAT and before the table
    filter. It therefore sees the endpoint to which a Service's address was translated. And no
    ACCEPT of the proxy or of a firewall can let a packet pass before it.

    WireGuard authenticates its peers, so it needs no such rules.
    """
    chain = Chain("mangle", _GUARD_CHAIN)
    if not isinstance(tunnel, Vxlan):
        return RuleSet({chain: ()})
    rules = (
        f"-p udp -m udp ! --dport {tunnel.port} -j RETURN",
        "-m conntrack --ctdir REPLY -j RETURN",  # a pod's client may have this source port
        f"-s {network} -j DROP",
        f"-i {BRIDGE} -j DROP",  # with NET_RAW, a pod chooses its source address
        f"-i {tunnel.name} -j DROP",
    )
    jump = f"-p udp -j {_GUARD_CHAIN}"
    return RuleSet(
        {chain: rules},
        (
            Jump(Chain("mangle", "INPUT"), jump, first=True),
            Jump(Chain("mangle", "FORWARD"), f"! -d {network} {jump}", first=True),
        ),
    )


def _collapse_addresses(addresses: Iterable[IpAddress]) -> list[IpNetwork]:
    """Return the fewest ranges that hold exactly these addresses."""
    found: list[IpNetwork] = []
    ordered = enumerate(sorted(set(addresses), key=int))
    for _, consecutive in groupby(ordered, key=lambda each: int(each[1]) - each[0]):
        run = [address for _, address in consecutive]
        found += summarize_address_range(run[0], run[-1])
    return found


def cni_config(subnets: Sequence[IpNetwork], mtu: int, data_dir: str) -> bytes:
    """Return the CNI conflist (bridge, host-local, portmap) for the node's pod `subnets`.

    The default route comes from `routes`, not from `isDefaultGateway`: both together fail with
    "file exists". `ipMasq` is off because the overlay does the masquerading.
    """
    conflist = {
        "cniVersion": "0.4.0",
        "name": "wherry",
        "plugins": [
            {
                "type": "bridge",
                "bridge": BRIDGE,
                "isGateway": True,
                "ipMasq": False,
                "hairpinMode": True,
                "mtu": mtu,
                "ipam": {
                    "type": "host-local",
                    "dataDir": data_dir,
                    "ranges": [[{"subnet": str(subnet)}] for subnet in subnets],
                    "routes": [{"dst": _EVERYWHERE[subnet.version]} for subnet in subnets],
                },
            },
            {"type": "portmap", "capabilities": {"portMappings": True}, "snat": True},
        ],
    }
    return _format_conflist(conflist)


def with_chained_plugins(ours: bytes, found: bytes | None) -> bytes:
    """Return the CNI conflist `ours`, plus the plugins that add-ons chained into `found`.

    Istio and Linkerd append an entry to the list and watch the file. Such entries keep their
    places. A file with the right content is returned byte for byte, whatever its layout. Otherwise
    the overlay and the add-on would answer each other's writes without end.

        found   bridge (mtu 1450), portmap, istio-cni
        result  bridge (mtu 1420), portmap, istio-cni
    """
    if found is None:
        return ours
    try:
        found_conflist = msgspec.json.decode(found, type=dict[str, Any])
        found_plugins = msgspec.convert(found_conflist.get("plugins"), list[dict[str, Any]])
    except msgspec.MsgspecError:
        return ours
    conflist = msgspec.json.decode(ours)
    conflist["plugins"] = _merge_plugins(conflist["plugins"], found_plugins)
    return found if conflist == found_conflist else _format_conflist(conflist)


def _merge_plugins(ours: list[dict[str, Any]], found: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return our CNI plugins together with the foreign ones in `found`."""
    ours_by_type = {plugin["type"]: plugin for plugin in ours}
    valid = [plugin for plugin in found if isinstance(plugin.get("type"), str)]
    our_types_found = [plugin["type"] for plugin in valid if plugin["type"] in ours_by_type]
    if our_types_found == list(ours_by_type):
        # Each of our plugins is there once, and in the right order. It is updated in its place.
        return [ours_by_type.get(plugin["type"], plugin) for plugin in valid]
    foreign = [plugin for plugin in valid if plugin["type"] not in ours_by_type]
    return ours + foreign


def _format_conflist(conflist: object) -> bytes:
    return msgspec.json.format(msgspec.json.encode(conflist), indent=2) + b"\n"


def preferred_cni_file(names: Iterable[str]) -> str:
    """Return the file of the CNI directory that containerd takes: the first by name."""
    return min([CNI_FILE, *(n for n in names if n.endswith((".conf", ".conflist", ".json")))])


def delegates_to_overlay(config: str) -> bool:
    """Tell whether another CNI configuration names our file or holds our network, as Multus' do."""
    return CNI_FILE in config or '"name":"wherry"' in "".join(config.split())


def subnet_env(families: Iterable[FamilyPlan], mtu: int, *, masquerade: bool) -> bytes:
    """Return the content of flannel's subnet.env, with each subnet as gateway/prefix."""
    text = ""
    for family in families:
        name = "FLANNEL" if family.subnet.version == 4 else "FLANNEL_IPV6"
        text += f"{name}_NETWORK={family.network}\n"
        text += f"{name}_SUBNET={family.subnet[1]}/{family.subnet.prefixlen}\n"
    return f"{text}FLANNEL_MTU={mtu}\nFLANNEL_IPMASQ={str(masquerade).lower()}\n".encode()
