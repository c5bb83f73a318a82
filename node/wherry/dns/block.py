"""A server block of a Corefile: the rules for the names of one domain. Pure.

CoreDNS runs its plugins in a fixed order, whatever the order in the file: `rewrite`, `template`,
`hosts`, `kubernetes`, `forward`. A name that none of them answers gets SERVFAIL.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from wherry.api.families import IpAddress
from wherry.dns.address import Server, from_reverse
from wherry.dns.answer import Answer, Name, Rcode, Record, Type, name_of

Hosts = dict[Name, tuple[IpAddress, ...]]
HOSTS_TTL_S: Final = 30
_ALL_TYPES: Final = Type.ANY


def within(name: Name, domain: Name) -> bool:
    """Tell whether a name is the domain, or below it; every name is within the root `()`."""
    return not domain or name[-len(domain) :] == domain


def hosts_answer(hosts: Hosts, name: Name, wanted: int) -> Answer | None:
    """Answer from host entries, also reverse lookups; None if they do not know the name."""
    if name in hosts:
        return address_answer(name, wanted, hosts[name], HOSTS_TTL_S)
    address = from_reverse(name) if hosts and wanted == Type.PTR else None
    names = [host for host, addresses in hosts.items() if address in addresses] if address else []
    records = tuple(Record(name, Type.PTR, HOSTS_TTL_S, host) for host in names)
    return Answer(records=records) if records else None


def address_answer(name: Name, wanted: int, addresses: Sequence[IpAddress], ttl_s: int) -> Answer:
    """Return those of the addresses that have the wanted type, which may be none."""
    records = (Record(name, Type.A if a.version == 4 else Type.AAAA, ttl_s, a) for a in addresses)
    return Answer(records=tuple(r for r in records if wanted in (r.type, _ALL_TYPES)))


@dataclass(frozen=True, slots=True)
class Rewrite:
    """`rewrite name`; `{1}` in the target is the pattern's first group, and `stop` ends the list."""

    pattern: Any
    target: str
    stop: bool = True

    def apply(self, name: Name) -> Name | None:
        """Return the new name, None if the pattern does not match."""
        found = self.pattern.search(_dotted(name))
        if found is None:
            return None
        target = self.target
        for number, group in enumerate((found.group(0), *found.groups())):
            target = target.replace(f"{{{number}}}", group or "")
        return name_of(target)


@dataclass(frozen=True, slots=True)
class Template:
    """`template` with constant answers: addresses, an alias, or only a response code."""

    type: int
    domains: Sequence[Name]
    patterns: Sequence[Any] = ()
    addresses: Sequence[IpAddress] = ()
    alias: Name | None = None
    ttl_s: int = HOSTS_TTL_S
    rcode: Rcode = Rcode.NOERROR
    fallthrough: bool = False

    def answer(self, name: Name, wanted: int) -> Answer | None:
        """Return the answer, None if the query is for the next rule."""
        if self.type not in (wanted, _ALL_TYPES) or not any(within(name, d) for d in self.domains):
            return None
        if self.patterns and not any(each.search(_dotted(name)) for each in self.patterns):
            return None if self.fallthrough else Answer(Rcode.SERVFAIL)
        if self.alias is not None:
            chase = self.alias if wanted in (Type.A, Type.AAAA) else None
            return Answer(records=(Record(name, Type.CNAME, self.ttl_s, self.alias),), chase=chase)
        return Answer(self.rcode, address_answer(name, wanted, self.addresses, self.ttl_s).records)


@dataclass(frozen=True, slots=True)
class Forward:
    """`forward`; no servers stand for the usual ones, and None for servers that cannot be asked."""

    domain: Name
    servers: tuple[Server, ...] | None
    excepted: Sequence[Name] = ()


@dataclass(slots=True)
class Block:
    """The rules of one domain. In `closed` domains, `hosts` has no `fallthrough`."""

    rewrites: list[Rewrite] = field(default_factory=list)
    templates: list[Template] = field(default_factory=list)
    hosts: Hosts = field(default_factory=dict)
    closed: list[Name] = field(default_factory=list)
    forwards: list[Forward] = field(default_factory=list)

    def rewritten(self, name: Name) -> Name:
        """Return the name whose records answer a query for `name`."""
        for rule in self.rewrites:
            if (new := rule.apply(name)) is not None:
                name = new
                if rule.stop:
                    break
        return name

    def answer(self, name: Name, wanted: int) -> Answer | None:
        """Answer from templates and host entries; None if they leave the query to others."""
        for template in self.templates:
            if found := template.answer(name, wanted):
                return found
        return hosts_answer(self.hosts, name, wanted)

    def servers_of(self, name: Name) -> tuple[Server, ...] | None:
        """Return the servers of the first `forward` that fits; None if no server may be asked."""
        if not any(within(name, domain) for domain in self.closed):
            for each in self.forwards:
                if within(name, each.domain) and not any(within(name, d) for d in each.excepted):
                    return each.servers
        return None


def _dotted(name: Name) -> str:
    return ".".join(name) + "."
