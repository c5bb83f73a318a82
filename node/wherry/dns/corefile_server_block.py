"""A server block of a Corefile: the rules for the names of one domain. Pure.

CoreDNS runs its plugins in a fixed order, whatever the order in the file: `rewrite`, `template`,
`hosts`, `kubernetes`, `forward`. A name that none of them answers gets SERVFAIL.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from wherry.api.families import IpAddress
from wherry.dns.address import Server, parse_reverse_name
from wherry.dns.answer import DnsAnswer, Name, Rcode, RecordType, ResourceRecord, split_labels

Hosts = dict[Name, tuple[IpAddress, ...]]
HOSTS_TTL_S: Final = 30
_ALL_TYPES: Final = RecordType.ANY


def is_in_domain(name: Name, domain: Name) -> bool:
    """Tell whether a name is the domain, or below it; every name is within the root `()`."""
    return not domain or name[-len(domain) :] == domain


def hosts_answer(hosts: Hosts, name: Name, wanted: int) -> DnsAnswer | None:
    """Answer a forward or reverse query from `hosts`; None if they do not have the name."""
    if name in hosts:
        return address_answer(name, wanted, hosts[name], HOSTS_TTL_S)
    address = parse_reverse_name(name) if hosts and wanted == RecordType.PTR else None
    names = [host for host, addresses in hosts.items() if address in addresses] if address else []
    records = tuple(ResourceRecord(name, RecordType.PTR, HOSTS_TTL_S, host) for host in names)
    return DnsAnswer(records=records) if records else None


def address_answer(
    name: Name, wanted: int, addresses: Sequence[IpAddress], ttl_s: int
) -> DnsAnswer:
    """Return an answer with those `addresses` that fit the query type `wanted`, A or AAAA.

    The answer may have no records.
    """
    records = (
        ResourceRecord(name, RecordType.A if a.version == 4 else RecordType.AAAA, ttl_s, a)
        for a in addresses
    )
    return DnsAnswer(records=tuple(r for r in records if wanted in (r.type, _ALL_TYPES)))


@dataclass(frozen=True, slots=True)
class RewriteRule:
    """A Corefile `rewrite name` rule.

    `{1}` in `target` is the pattern's first group; with `stop`, a match skips later rules.
    """

    pattern: Any
    target: str
    stop: bool = True

    def apply(self, name: Name) -> Name | None:
        """Return the rewritten `name`; None if the rule's pattern does not match."""
        found = self.pattern.search(_format_fqdn(name))
        if found is None:
            return None
        target = self.target
        for number, group in enumerate((found.group(0), *found.groups())):
            target = target.replace(f"{{{number}}}", group or "")
        return split_labels(target)


@dataclass(frozen=True, slots=True)
class Template:
    """A Corefile `template` with a constant answer: addresses, a CNAME, or a response code."""

    type: int
    domains: Sequence[Name]
    patterns: Sequence[Any] = ()
    addresses: Sequence[IpAddress] = ()
    alias: Name | None = None
    ttl_s: int = HOSTS_TTL_S
    rcode: Rcode = Rcode.NOERROR
    fallthrough: bool = False

    def answer(self, name: Name, wanted: int) -> DnsAnswer | None:
        """Return the template's answer to a query; None if the next rule is to handle it."""
        if self.type not in (wanted, _ALL_TYPES) or not any(
            is_in_domain(name, d) for d in self.domains
        ):
            return None
        if self.patterns and not any(each.search(_format_fqdn(name)) for each in self.patterns):
            return None if self.fallthrough else DnsAnswer(Rcode.SERVFAIL)
        if self.alias is not None:
            chase = self.alias if wanted in (RecordType.A, RecordType.AAAA) else None
            return DnsAnswer(
                records=(ResourceRecord(name, RecordType.CNAME, self.ttl_s, self.alias),),
                chase=chase,
            )
        return DnsAnswer(
            self.rcode, address_answer(name, wanted, self.addresses, self.ttl_s).records
        )


@dataclass(frozen=True, slots=True)
class ForwardRule:
    """A Corefile `forward` directive for `domain`.

    Empty `servers` means the default upstream servers; None means unusable ones, and SERVFAIL.
    """

    domain: Name
    servers: tuple[Server, ...] | None
    excepted: Sequence[Name] = ()


@dataclass(slots=True)
class ServerBlock:
    """The rules of one Corefile server block.

    `closed` lists the domains whose `hosts` has no `fallthrough`, so that they are not forwarded.
    """

    rewrites: list[RewriteRule] = field(default_factory=list)
    templates: list[Template] = field(default_factory=list)
    hosts: Hosts = field(default_factory=dict)
    closed: list[Name] = field(default_factory=list)
    forwards: list[ForwardRule] = field(default_factory=list)

    def apply_rewrites(self, name: Name) -> Name:
        """Return `name` after the block's `rewrite` rules were applied to it."""
        for rule in self.rewrites:
            if (new := rule.apply(name)) is not None:
                name = new
                if rule.stop:
                    break
        return name

    def answer(self, name: Name, wanted: int) -> DnsAnswer | None:
        """Answer a query from the block's `template` and `hosts` rules; None if none applies."""
        for template in self.templates:
            if found := template.answer(name, wanted):
                return found
        return hosts_answer(self.hosts, name, wanted)

    def forward_servers(self, name: Name) -> tuple[Server, ...] | None:
        """Return the servers of the first `forward` that fits; None if no server may be asked."""
        if not any(is_in_domain(name, domain) for domain in self.closed):
            for each in self.forwards:
                if is_in_domain(name, each.domain) and not any(
                    is_in_domain(name, d) for d in each.excepted
                ):
                    return each.servers
        return None


def _format_fqdn(name: Name) -> str:
    return ".".join(name) + "."
