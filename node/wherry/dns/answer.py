"""Answers queries by the Kubernetes DNS specification 1.1.0. Pure.

    web.default.svc.cluster.local              A      cluster IP, or all endpoints (headless)
                                               CNAME  ExternalName
    web-0.web.default.svc.cluster.local        A      the endpoint with that hostname
    10-244-1-3.web.default.svc.cluster.local   A      an endpoint without hostname
    _http._tcp.web.default.svc.cluster.local   SRV    port and target; per endpoint if headless
    10-244-1-3.default.pod.cluster.local       A      the address that the name spells
    dns-version.cluster.local                  TXT    1.1.0
    3.1.244.10.in-addr.arpa                    PTR    the service or endpoint of that address
    web.default.svc.clusterset.local           A      ClusterSet IP of a ServiceImport; SRV likewise

While there is no ServiceImport, `clusterset.local` is forwarded like any foreign name.

IPv6 addresses have AAAA records, labels such as `fd00--3`, and PTR records in `ip6.arpa`.

A name that exists without the wanted type is answered with nothing (NODATA), which is not
"no such name" (NXDOMAIN): resolvers that ask for AAAA first give up on the latter. Both carry
the SOA, whose last number says how long the "no" may be remembered.

Names are tuples of lower-case labels, most specific first, without the root.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from enum import IntEnum
from ipaddress import IPv4Address, ip_address

from wherry.api.families import IpAddress
from wherry.dns.address import from_dashed, from_reverse
from wherry.dns.zone import EndpointRecord, PortRecord, ServiceRecord, Zone

Name = tuple[str, ...]
SPEC_VERSION = "1.1.0"
CLUSTERSET: Name = ("clusterset", "local")


class Type(IntEnum):
    """Record types that the zone has, and others that clients ask for."""

    A = 1
    NS = 2
    CNAME = 5
    SOA = 6
    PTR = 12
    TXT = 16
    AAAA = 28
    SRV = 33
    ANY = 255


class Rcode(IntEnum):
    """Outcome of a query (RFC 1035, 4.1.1)."""

    NOERROR = 0
    FORMERR = 1
    SERVFAIL = 2
    NXDOMAIN = 3
    NOTIMP = 4
    REFUSED = 5


@dataclass(frozen=True, slots=True)
class Srv:
    """Data of an SRV record."""

    weight: int
    port: int
    target: Name


@dataclass(frozen=True, slots=True)
class Soa:
    """The variable fields of the SOA record; `minimum_s` bounds negative caching."""

    server: Name
    mailbox: Name
    minimum_s: int


Data = IpAddress | Name | Srv | Soa | str


@dataclass(frozen=True, slots=True)
class Record:
    """A resource record of class IN; a str as data is the text of a TXT record."""

    name: Name
    type: Type
    ttl_s: int
    data: Data


@dataclass(frozen=True, slots=True)
class Answer:
    """The answer to a DNS question: response code and records.

    Attributes:
        rcode: Outcome.
        records: The answer section.
        additional: Addresses of the names in `records`.
        authority: The SOA, where the answer is "no".
        chase: The target of a CNAME, which the caller resolves and adds.
    """

    rcode: Rcode = Rcode.NOERROR
    records: tuple[Record, ...] = ()
    additional: tuple[Record, ...] = ()
    authority: tuple[Record, ...] = ()
    chase: Name | None = None


@dataclass(frozen=True, slots=True)
class Domain:
    """The zone's name, the addresses of its server, and the TTL of answers."""

    name: Name
    servers: tuple[IPv4Address, ...] = ()
    ttl_s: int = 5

    @property
    def soa(self) -> Record:
        """Return the zone's SOA record."""
        data = Soa(("ns", "dns", *self.name), ("hostmaster", *self.name), self.ttl_s)
        return Record(self.name, Type.SOA, self.ttl_s, data)


def name_of(text: str) -> Name:
    """Split `web.default.svc.` into labels."""
    return tuple(label.lower() for label in text.rstrip(".").split(".") if label)


def answer(name: Name, wanted: int, zone: Zone, domain: Domain) -> Answer | None:
    """Answer a question from the zone.

    Args:
        name: The name asked for.
        wanted: The type's number.
        zone: All Services.
        domain: The zone's fixed facts.

    Returns:
        None for a name outside the zone, which an upstream server has to answer.
    """
    if name[-len(domain.name) :] == domain.name:
        relative = name[: len(name) - len(domain.name)]
        return _select(wanted, _lookup(relative, zone, domain), zone, domain)
    if zone.clusterset and name[-2:] == CLUSTERSET:
        return answer(name, wanted, zone.clusterset, replace(domain, name=CLUSTERSET))
    if (address := from_reverse(name)) and (found := _reverse(name, str(address), zone, domain)):
        return _select(wanted, found, zone, domain)
    return None


def _select(wanted: int, found: list[Record] | None, zone: Zone, domain: Domain) -> Answer:
    """Build the DNS answer from those records in `found` that have the type `wanted`.

    `found` None means that the name does not exist, and gives NXDOMAIN.
    """
    if found is None:
        return Answer(Rcode.NXDOMAIN, authority=(domain.soa,))
    alias = next((record for record in found if record.type is Type.CNAME), None)
    if alias is not None:
        chase = alias.data if wanted not in (Type.CNAME, Type.ANY) else None
        return Answer(records=(alias,), chase=chase if isinstance(chase, tuple) else None)
    chosen = tuple(r for r in found if r.type == wanted or wanted == Type.ANY)
    if not chosen:
        return Answer(authority=(domain.soa,))
    return Answer(records=chosen, additional=_targets(chosen, zone, domain))


def _targets(records: Iterable[Record], zone: Zone, domain: Domain) -> tuple[Record, ...]:
    """Return the addresses of SRV targets, which save clients another query."""
    targets = dict.fromkeys(r.data.target for r in records if isinstance(r.data, Srv))
    found: list[Record] = []
    for target in targets:
        relative = target[: len(target) - len(domain.name)]
        found += [r for r in _lookup(relative, zone, domain) or () if r.type is not Type.SRV]
    return tuple(found)


def _lookup(name: Name, zone: Zone, domain: Domain) -> list[Record] | None:
    """Return all records of a name relative to the zone; None where there is no such name."""
    full = (*name, *domain.name)
    found: list[Record] | None = None
    match name:
        case ():
            server = ("ns", "dns", *domain.name)
            found = [domain.soa, Record(full, Type.NS, domain.ttl_s, server)]
        case ("dns-version",):
            found = [Record(full, Type.TXT, domain.ttl_s, SPEC_VERSION)]
        case ("ns", "dns"):
            found = [Record(full, Type.A, domain.ttl_s, address) for address in domain.servers]
        case ("dns",) | ("svc",) | ("pod",) | (_, "pod"):
            found = []
        case (spelled, _, "pod") if address := from_dashed(spelled):
            found = [_address(full, address, domain)]
        case (namespace, "svc") if zone.has_namespace(namespace):
            found = []
        case (*rest, service, namespace, "svc") if record := zone.get(namespace, service):
            found = _service(tuple(rest), full, record, domain)
    return found


def _address(name: Name, address: IpAddress, domain: Domain) -> Record:
    return Record(name, Type.A if address.version == 4 else Type.AAAA, domain.ttl_s, address)


def _service(rest: Name, full: Name, service: ServiceRecord, domain: Domain) -> list[Record] | None:
    """Return the records for a Service's name or a name below it; None if it does not exist.

    `rest` are the labels before the Service's name, such as a hostname or `_http._tcp`.
    """
    match rest:
        case ():  # a headless Service without ready endpoints is NXDOMAIN (section 2.4.1)
            return _service_itself(full, service, domain) or None
        case (protocol,) if protocol.startswith("_"):
            there = any(f"_{port.protocol}" == protocol for port, _ in _ports(service))
            return [] if there else None
        case (label,):
            those = [endpoint.address for endpoint in service.endpoints if endpoint.label == label]
            return _addresses(full, those, domain) or None
        case (port_name, protocol) if port_name.startswith("_") and protocol.startswith("_"):
            found = [
                (port, endpoint)
                for port, endpoint in _ports(service)
                if (f"_{port.name}", f"_{port.protocol}") == (port_name, protocol) and port.name
            ]
            return _srv(full, found, service, domain) or None
        case _:
            return None


def _service_itself(full: Name, service: ServiceRecord, domain: Domain) -> list[Record]:
    if service.external_name:
        return [Record(full, Type.CNAME, domain.ttl_s, name_of(service.external_name))]
    addresses = service.cluster_ips or [endpoint.address for endpoint in service.endpoints]
    return [*_addresses(full, addresses, domain), *_srv(full, _ports(service), service, domain)]


def _addresses(full: Name, addresses: Iterable[str], domain: Domain) -> list[Record]:
    return [_address(full, ip_address(each), domain) for each in dict.fromkeys(addresses)]


def _ports(service: ServiceRecord) -> list[tuple[PortRecord, EndpointRecord | None]]:
    """Return (port, endpoint) for a Service's SRV records; endpoint is None unless headless."""
    if service.headless:
        return [(port, endpoint) for endpoint in service.endpoints for port in endpoint.ports]
    return [(port, None) for port in service.ports]


def _srv(
    full: Name,
    ports: list[tuple[PortRecord, EndpointRecord | None]],
    service: ServiceRecord,
    domain: Domain,
) -> list[Record]:
    base = (service.name, service.namespace, "svc", *domain.name)
    # A dual-stack pod is two endpoints of one hostname.
    targets = dict.fromkeys((port.port, (e.label, *base) if e else base) for port, e in ports)
    return [Record(full, Type.SRV, domain.ttl_s, Srv(100 // len(targets), *to)) for to in targets]


def _reverse(name: Name, address: str, zone: Zone, domain: Domain) -> list[Record]:
    """Return the PTR records of an address; none where the address is not of this cluster."""
    names: list[Name] = []
    for service in zone.by_address(address):
        base = (service.name, service.namespace, "svc", *domain.name)
        if address in service.cluster_ips:
            names = [base]
            break
        names += [(e.label, *base) for e in service.endpoints if e.address == address]
    return [Record(name, Type.PTR, domain.ttl_s, target) for target in names]
