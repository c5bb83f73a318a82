"""Parses and applies the DNS settings in the ConfigMap kube-system/kube-dns. Pure.

    stubDomains: '{"corp.example": ["192.0.2.53", "[fd00::53]:5353"]}'
    upstreamNameservers: '["192.0.2.1"]'
    rewrites: '{"db.example.com": "db.shop.svc.cluster.local",
                "*.test": "*.test.svc.cluster.local"}'
    hosts: 192.0.2.10 nas.home.example nas

The first two keys are those of kube-dns. Of several domains or rewrites, the longest match counts.
These settings go before the blocks of the ConfigMap coredns-custom (`corefile.py`).
"""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

import msgspec

from wherry.api.families import IpAddress
from wherry.dns.address import Server, format_server, parse_address, parse_server
from wherry.dns.answer import DnsAnswer, Name, split_labels
from wherry.dns.corefile_server_block import (
    HOSTS_TTL_S,
    Hosts,
    ServerBlock,
    address_answer,
    hosts_answer,
)

_DOMAIN: Final = re.compile(r"(?=.{1,254}$)[\w-]{1,63}(\.[\w-]{1,63})*\.?", re.ASCII)


@dataclass(frozen=True, slots=True)
class QueryRoute:
    """How the DNS settings handle a query: the rewritten name, and an answer or servers.

    Attributes:
        name: The name whose records answer it.
        answer: The answer, if the settings have one.
        servers: The upstream servers for a name outside the cluster. An empty tuple means those of
            the node; with None, the resolver answers SERVFAIL.
    """

    name: Name
    answer: DnsAnswer | None = None
    servers: tuple[Server, ...] | None = ()


@dataclass(frozen=True, slots=True)
class DnsSettings:
    """The DNS settings from the ConfigMaps kube-dns and coredns-custom.

    `servers` and `blocks` are keyed by domain, where the root `()` stands for all other names.
    """

    servers: Mapping[Name, tuple[Server, ...]] = field(default_factory=dict)
    rewrites: Mapping[Name, Name | IpAddress] = field(default_factory=dict)
    hosts: Hosts = field(default_factory=dict)
    blocks: Mapping[Name, ServerBlock] = field(default_factory=dict)

    def route(self, name: Name, wanted: int) -> QueryRoute:
        """Apply hosts, rewrites and stub domains to a query for `name` of the type `wanted`."""
        if found := hosts_answer(self.hosts, name, wanted):
            return QueryRoute(name, found)
        target = self._apply_rewrites(name)
        if not isinstance(target, tuple):
            return QueryRoute(name, address_answer(name, wanted, [target], HOSTS_TTL_S))
        block = next((self.blocks[d] for d in _enclosing_domains(target) if d in self.blocks), None)
        if block is not None:
            target = block.apply_rewrites(target)
        found = hosts_answer(self.hosts, target, wanted)
        if found is None and block is not None:
            found = block.answer(target, wanted)
        stub = next(
            (self.servers[d] for d in _enclosing_domains(target) if d and d in self.servers), ()
        )
        servers = stub or (block.forward_servers(target) if block else ())
        return QueryRoute(target, found, self.servers.get((), ()) if servers == () else servers)

    def _apply_rewrites(self, name: Name) -> Name | IpAddress:
        if name in self.rewrites:
            return self.rewrites[name]
        for at in range(1, len(name)):
            if target := self.rewrites.get(("*", *name[at:])):
                if isinstance(target, tuple) and target[0] == "*":
                    return (*name[:at], *target[1:])
                return target
        return name


def _enclosing_domains(name: Name) -> list[Name]:
    """Return the name and all domains above it, the longest first."""
    return [name[at:] for at in range(len(name) + 1)]


def parse_settings(data: Mapping[str, str], zone: Name, own: Collection[Server]) -> DnsSettings:
    """Parse the data of the ConfigMap kube-dns.

    `zone` is the cluster domain and `own` this server's addresses; neither may be forwarded to.

    Raises:
        ValueError: the message begins with the key that is wrong.
    """
    settings = DnsSettings()
    for key, value in data.items():
        if text := value.removeprefix("\ufeff").strip():
            try:
                settings = _apply_config_key(settings, key, text, zone, own)
            except (ValueError, msgspec.DecodeError) as error:
                raise ValueError(f"{key}: {error}") from error
    return settings


def _apply_config_key(
    old: DnsSettings, key: str, text: str, zone: Name, own: Collection[Server]
) -> DnsSettings:
    servers = dict(old.servers)
    match key:
        case "stubDomains":
            for domain, given in msgspec.json.decode(text, type=dict[str, list[str]]).items():
                if parse_name(domain)[-len(zone) :] == zone:
                    raise ValueError(f"{domain!r} is in the cluster's own domain")
                if not given:
                    raise ValueError(f"{domain!r} has no server")
                servers[parse_name(domain)] = _parse_servers(given, own)
        case "upstreamNameservers":
            servers[()] = _parse_servers(msgspec.json.decode(text, type=list[str]), own)
        case "rewrites":
            pairs = msgspec.json.decode(text, type=dict[str, str]).items()
            return replace(old, rewrites=dict(_parse_rewrite(*pair) for pair in pairs))
        case "hosts":
            hosts: Hosts = {}
            for line in text.splitlines():
                if words := line.partition("#")[0].split():
                    add_hosts(hosts, words)
            return replace(old, hosts=hosts)
        case _:
            raise ValueError("the keys are stubDomains, upstreamNameservers, rewrites and hosts")
    return replace(old, servers=servers)


def add_hosts(hosts: Hosts, words: Sequence[str]) -> None:
    """Add one line of a hosts file, split into `words` (address, then names), to `hosts`.

    Raises:
        ValueError: the line has another form.
    """
    address = parse_address(words[0])
    if address is None or len(words) < 2:
        raise ValueError(f"{' '.join(words)!r} is not ADDRESS NAME...")
    for name in [parse_name(word) for word in words[1:]]:
        hosts[name] = tuple(dict.fromkeys((*hosts.get(name, ()), address)))


def parse_name(text: str, *, wildcard: bool = False) -> Name:
    """Read a domain name, which with `wildcard` may begin with `*.`.

    Raises:
        ValueError: the text is not a domain name.
    """
    if not _DOMAIN.fullmatch(text.removeprefix("*.") if wildcard else text):
        raise ValueError(f"{text!r} is not a domain name")
    return split_labels(text)


def _parse_rewrite(source: str, target: str) -> tuple[Name, Name | IpAddress]:
    to = parse_address(target) or parse_name(target, wildcard=source.startswith("*."))
    return parse_name(source, wildcard=True), to


def _parse_servers(given: Iterable[str], own: Collection[Server]) -> tuple[Server, ...]:
    servers = tuple(map(parse_server, given))
    for server in servers:
        if server in own:
            raise ValueError(f"{format_server(server)} is the cluster's DNS itself")
    return servers
