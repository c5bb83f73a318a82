"""The iptables rules of the cluster's DNS address. Pure.

The address is on the host itself, so queries from pods pass the chain INPUT, where ufw and other
firewalls drop them. NodeLocal DNSCache adds rules that accept them, too.

The redirect of port 53 stands first in its chains. The rules of a `hostPort`, and those of Docker's
`-p 53:53`, are appended, and take the port on every local address, which would include this one.
"""

from collections.abc import Iterable
from typing import Final

from wherry.dns.address import Server
from wherry.host.dns_port import DNS_PORT, REDIRECTED_PORT
from wherry.host.ruleset import Chain, Jump, RuleSet

_CHAIN: Final = "WHERRY-DNS"
OWNED_CHAINS: Final = (_CHAIN,)
_JUMP: Final = f'-m comment --comment "cluster DNS" -j {_CHAIN}'


def render(listening: Iterable[Server], redirected: Iterable[str]) -> RuleSet:
    """Return rules that accept queries to `listening`, and redirect port 53 of `redirected`."""
    accepts = [f"{match} -j ACCEPT" for server in listening for match in _matches(*server)]
    redirects = [
        f"{match} -j DNAT --to-destination {address}:{REDIRECTED_PORT}"
        for address in redirected
        for match in _matches(address, DNS_PORT)
    ]
    chains = {Chain("filter", _CHAIN): tuple(accepts)}
    hooks = [Chain("filter", "INPUT")]
    if redirects:
        chains[Chain("nat", _CHAIN)] = tuple(redirects)
        hooks += [Chain("nat", "PREROUTING"), Chain("nat", "OUTPUT")]
    return RuleSet(chains, tuple(Jump(hook, _JUMP, first=True) for hook in hooks))


def _matches(address: str, port: int) -> list[str]:
    return [f"-d {address}/32 -p {proto} -m {proto} --dport {port}" for proto in ("udp", "tcp")]
