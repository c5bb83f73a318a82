"""What the ConfigMap kube-system/kube-dns says. Pure.

    stubDomains: '{"corp.example": ["192.0.2.53", "[fd00::53]:5353"]}'
    upstreamNameservers: '["192.0.2.1"]'
    rewrites: '{"db.example.com": "db.shop.svc.cluster.local", "*.test": "*.test.svc.cluster.local"}'

The first two keys are those of kube-dns. Of several domains or rewrites, the longest match counts.
"""

import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

import msgspec

from wherry.dns.address import Server, format_server, parse_server
from wherry.dns.answer import Name, name_of

_DOMAIN: Final = re.compile(r"(?=.{1,254}$)[\w-]{1,63}(\.[\w-]{1,63})*\.?", re.ASCII)


@dataclass(frozen=True, slots=True)
class Settings:
    """Servers by domain, where the root `()` stands for all other names, and rewrites."""

    servers: Mapping[Name, tuple[Server, ...]] = field(default_factory=dict)
    rewrites: Mapping[Name, Name] = field(default_factory=dict)

    def servers_of(self, name: Name) -> tuple[Server, ...]:
        """Return the servers to ask for a name; none means those of the node."""
        domains = (name[at:] for at in range(len(name) + 1))
        return next((self.servers[each] for each in domains if each in self.servers), ())

    def rewritten(self, name: Name) -> Name:
        """Return the name whose records answer a query for `name`."""
        if name in self.rewrites:
            return self.rewrites[name]
        for at in range(1, len(name)):
            if target := self.rewrites.get(("*", *name[at:])):
                return (*name[:at], *target[1:]) if target[0] == "*" else target
        return name


def parse_settings(data: Mapping[str, str], zone: Name, own: Collection[Server]) -> Settings:
    """Read the ConfigMap's data, for the server of `zone` that listens at `own`.

    Raises:
        ValueError: the message begins with the key that is wrong.
    """
    settings = Settings()
    for key, value in data.items():
        if text := value.removeprefix("\ufeff").strip():
            try:
                settings = _with_key(settings, key, text, zone, own)
            except (ValueError, msgspec.DecodeError) as error:
                raise ValueError(f"{key}: {error}") from error
    return settings


def _with_key(old: Settings, key: str, text: str, zone: Name, own: Collection[Server]) -> Settings:
    servers = dict(old.servers)
    match key:
        case "stubDomains":
            for domain, given in msgspec.json.decode(text, type=dict[str, list[str]]).items():
                if _name(domain)[-len(zone) :] == zone:
                    raise ValueError(f"{domain!r} is in the cluster's own domain")
                if not given:
                    raise ValueError(f"{domain!r} has no server")
                servers[_name(domain)] = _servers(given, own)
        case "upstreamNameservers":
            servers[()] = _servers(msgspec.json.decode(text, type=list[str]), own)
        case "rewrites":
            pairs = msgspec.json.decode(text, type=dict[str, str]).items()
            return replace(old, rewrites=dict(_rewrite(*pair) for pair in pairs))
        case _:
            raise ValueError("the keys are stubDomains, upstreamNameservers and rewrites")
    return replace(old, servers=servers)


def _name(text: str, *, wildcard: bool = False) -> Name:
    if not _DOMAIN.fullmatch(text.removeprefix("*.") if wildcard else text):
        raise ValueError(f"{text!r} is not a domain name")
    return name_of(text)


def _rewrite(source: str, target: str) -> tuple[Name, Name]:
    return _name(source, wildcard=True), _name(target, wildcard=source.startswith("*."))


def _servers(given: Iterable[str], own: Collection[Server]) -> tuple[Server, ...]:
    servers = tuple(map(parse_server, given))
    for server in servers:
        if server in own:
            raise ValueError(f"{format_server(server)} is the cluster's DNS itself")
    return servers
