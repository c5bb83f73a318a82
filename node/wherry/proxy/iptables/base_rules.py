"""The iptables rules that exist without any Service. Pure.

The built-in chains jump to shared chains, to which each portal adds its entries. The filter table
accepts what was marked or belongs to a connection. It also accepts pods' packets to a cluster IP
whose endpoint is this host itself (the API server on a master), which a firewall of the host would
drop.
"""

from collections.abc import Iterable
from typing import Final

from wherry.host.ruleset import Chain, Jump, Rule
from wherry.proxy.config import RuleSettings

MARK: Final = "0x4000"
MARK_MASQ: Final = "KUBE-MARK-MASQ"
SERVICES: Final = Chain("nat", "KUBE-SERVICES")
NODE_PORTS: Final = Chain("nat", "KUBE-NODEPORTS")
REFUSALS: Final = Chain("filter", "KUBE-SERVICES")
EXTERNAL_REFUSALS: Final = Chain("filter", "KUBE-EXTERNAL-SERVICES")
SOURCE_RANGES: Final = Chain("filter", "KUBE-PROXY-FIREWALL")
HEALTH_CHECKS: Final = Chain("filter", "KUBE-NODEPORTS")
SHARED: Final = (SERVICES, NODE_PORTS, REFUSALS, EXTERNAL_REFUSALS, SOURCE_RANGES, HEALTH_CHECKS)
UNORDERED: Final = (SERVICES, NODE_PORTS)
"""Chains whose portal entries come first, in any order, since no two match the same packet."""


def comment_match(text: str) -> str:
    """Return the iptables `-m comment` match for `text`."""
    return f'-m comment --comment "{text}"'


def node_port_destinations(settings: RuleSettings) -> list[str]:
    """Return the iptables `-d` matches for NodePort addresses, each with a trailing space."""
    if settings.node_port_ranges is not None:
        return [f"-d {cidr} " for cidr in settings.node_port_ranges]
    if settings.localnet:
        return [""]  # one rule, which matches every destination
    return [f"! -d {settings.loopback_cidr} "]


def shared_chain_rules(
    chain: Chain, entries: Iterable[Rule], settings: RuleSettings
) -> tuple[Rule, ...]:
    """Return all rules of a shared chain such as KUBE-SERVICES, given the Services' `entries`."""
    if chain == SERVICES:
        note = "kubernetes service nodeports; NOTE: this must be the last rule in this chain"
        last = f"{comment_match(note)} -m addrtype --dst-type LOCAL -j KUBE-NODEPORTS"
        return (*entries, *(to + last for to in node_port_destinations(settings)))
    if chain in (EXTERNAL_REFUSALS, SOURCE_RANGES):
        # A load balancer's address may be a node's, and so also that of a hostNetwork endpoint.
        return ("-m conntrack --ctstate DNAT -j RETURN", *entries)
    return tuple(entries)


def fixed_chains(settings: RuleSettings) -> dict[Chain, tuple[Rule, ...]]:
    """Return the iptables chains that do not depend on Services, such as KUBE-POSTROUTING."""
    # With route_localnet, neighbours could reach what listens on 127.0.0.1 (CVE-2020-8558). The
    # sysctl stays set after `--route-localnet` is turned off, so the rule is always there.
    localnet = (
        f"! -s 127.0.0.0/8 -d 127.0.0.0/8 {comment_match('block incoming localnet connections')} "
        "-m conntrack ! --ctstate RELATED,ESTABLISHED,DNAT -j DROP"
    )
    host_endpoints = tuple(
        f"-s {settings.cluster_cidr} -m conntrack --ctstate DNAT --ctorigdst {cidr} -j ACCEPT"
        for cidr in settings.service_cidrs
    )
    return {
        Chain("nat", MARK_MASQ): (f"-j MARK --set-xmark {MARK}/{MARK}",),
        Chain("nat", "KUBE-POSTROUTING"): (
            f"-m mark ! --mark {MARK}/{MARK} -j RETURN",
            # The mark is removed, so that a packet that passes twice is masqueraded once.
            f"-j MARK --set-xmark {MARK}/0x0",
            (
                f"{comment_match('kubernetes service traffic requiring SNAT')} -j MASQUERADE "
                "--random-fully"
            ),
        ),
        Chain("filter", "KUBE-FORWARD"): (
            "-m conntrack --ctstate INVALID -j DROP",
            (
                f"{comment_match('kubernetes forwarding rules')} -m mark --mark {MARK}/{MARK} -j "
                "ACCEPT"
            ),
            f"{comment_match('kubernetes forwarding conntrack rule')} "
            "-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT",
        ),
        Chain("filter", "KUBE-FIREWALL"): (localnet,) if settings.is_ipv4 else (),
        Chain("filter", "KUBE-HOST-ENDPOINTS"): host_endpoints if settings.cluster_cidr else (),
    }


def builtin_chain_jumps() -> tuple[Jump, ...]:
    """Return the jumps from the built-in iptables chains to the KUBE-* chains.

    A later one is inserted above an earlier one.
    """
    portals = comment_match("kubernetes service portals")
    external = comment_match("kubernetes externally-visible service portals")
    firewall = comment_match("kubernetes load balancer firewall")
    host = comment_match("kubernetes service endpoints on this host")
    health = comment_match("kubernetes health check service ports")
    new = "-m conntrack --ctstate NEW"
    hooks = ("INPUT", "FORWARD", "OUTPUT")
    wanted = [
        ("nat", "PREROUTING", f"{portals} -j KUBE-SERVICES"),
        ("nat", "OUTPUT", f"{portals} -j KUBE-SERVICES"),
        (
            "nat",
            "POSTROUTING",
            f"{comment_match('kubernetes postrouting rules')} -j KUBE-POSTROUTING",
        ),
        *(("filter", hook, f"{new} {external} -j KUBE-EXTERNAL-SERVICES") for hook in hooks),
        ("filter", "FORWARD", f"{new} {portals} -j KUBE-SERVICES"),
        ("filter", "FORWARD", f"{comment_match('kubernetes forwarding rules')} -j KUBE-FORWARD"),
        ("filter", "OUTPUT", f"{new} {portals} -j KUBE-SERVICES"),
        ("filter", "INPUT", f"{host} -j KUBE-HOST-ENDPOINTS"),
        ("filter", "INPUT", f"{health} -j KUBE-NODEPORTS"),
        *(("filter", hook, f"{new} {firewall} -j KUBE-PROXY-FIREWALL") for hook in hooks),
        ("filter", "INPUT", "-j KUBE-FIREWALL"),
    ]
    return tuple(Jump(Chain(table, name), rule, first=True) for table, name, rule in wanted)
