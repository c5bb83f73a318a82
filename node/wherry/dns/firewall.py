"""Firewall rules that accept queries on hosts that drop by default. Pure.

The cluster's DNS address is on the host itself, so queries from pods pass the chain INPUT, where
ufw and other firewalls drop them. NodeLocal DNSCache adds such rules, too.
"""

from collections.abc import Iterable
from typing import Final

from wherry.host.ruleset import Chain, Jump, RuleSet

OWNED_CHAINS: Final = ("WHERRY-DNS",)
_NOTE: Final = '-m comment --comment "cluster DNS"'


def input_rules(addresses: Iterable[tuple[str, int]]) -> RuleSet:
    """Return the iptables INPUT rules that accept DNS over UDP and TCP on `addresses`."""
    return RuleSet(
        chains={
            Chain("filter", "WHERRY-DNS"): tuple(
                f"-d {address}/32 -p {proto} -m {proto} --dport {port} -j ACCEPT"
                for address, port in addresses
                for proto in ("udp", "tcp")
            )
        },
        jumps=(Jump(Chain("filter", "INPUT"), f"{_NOTE} -j WHERRY-DNS", first=True),),
    )
