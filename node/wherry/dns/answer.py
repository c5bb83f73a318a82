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

The name of a headless Service and its SRV names lack the endpoints at silent peers, unless the
answer would be empty, or the Service has `publishNotReadyAddresses`. A pod's own name stays.

IPv6 addresses have AAAA records, labels such as `fd00--3`, and PTR records in `ip6.arpa`.

A name that exists without the wanted type is answered with nothing (NODATA), which is not
"no such name" (NXDOMAIN): resolvers that ask for AAAA first give up on the latter. Both carry
the SOA, whose last number says how long the "no" may be remembered.

Names are tuples of lower-case labels, most specific first, without the root.
"""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, replace
from enum import IntEnum
from functools import lru_cache
from ipaddress import IPv4Address, ip_address

import msgspec

from wherry.api.families import IpAddress
from wherry.dns.address import parse_dashed_label, parse_reverse_name
from wherry.dns.zone import EndpointRecord, PortRecord, ServiceRecord, Zone
from wherry.host.left_out import NO_PEERS, LeftOutRanges

Name = tuple[str, ...]
SPEC_VERSION = "1.1.0"
CLUSTERSET: Name = ("clusterset", "local")
_parse_ip = lru_cache(maxsize=4096)(ip_address)
"""Parses an IP address; cached, as a change of one pod rebuilds all records of its Service."""


class RecordType(IntEnum):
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


class Srv(msgspec.Struct, frozen=True, gc=False):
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


class ResourceRecord(msgspec.Struct, frozen=True, gc=False):
    """A resource record of class IN; a str as data is the text of a TXT record."""

    name: Name
    type: RecordType
    ttl_s: int
    data: Data


@dataclass(frozen=True, slots=True)
class DnsAnswer:
    """The answer to a DNS question: response code and records.

    Attributes:
        rcode: Outcome.
        records: The answer section.
        additional: Addresses of the names in `records`.
        authority: The SOA, where the answer is "no".
        chase: The target of a CNAME, which the caller resolves and adds.
    """

    rcode: Rcode = Rcode.NOERROR
    records: tuple[ResourceRecord, ...] = ()
    additional: tuple[ResourceRecord, ...] = ()
    authority: tuple[ResourceRecord, ...] = ()
    chase: Name | None = None


@dataclass(frozen=True, slots=True)
class ClusterDomain:
    """The zone's name, the addresses of its server, and the TTL of answers."""

    name: Name
    servers: tuple[IPv4Address, ...] = ()
    ttl_s: int = 5

    @property
    def soa(self) -> ResourceRecord:
        """Return the zone's SOA record."""
        data = Soa(("ns", "dns", *self.name), ("hostmaster", *self.name), self.ttl_s)
        return ResourceRecord(self.name, RecordType.SOA, self.ttl_s, data)


def split_labels(text: str) -> Name:
    """Split `web.default.svc.` into labels."""
    return tuple(label.lower() for label in text.rstrip(".").split(".") if label)


def answer(
    name: Name, wanted: int, zone: Zone, domain: ClusterDomain, left_out: LeftOutRanges = NO_PEERS
) -> DnsAnswer | None:
    """Answer a question from the zone.

    Args:
        name: The name asked for.
        wanted: The type's number.
        zone: All Services.
        domain: The zone's fixed facts.
        left_out: The addresses of silent peers.

    Returns:
        None for a name outside the zone, which an upstream server has to answer.
    """
    if name[-len(domain.name) :] == domain.name:
        relative = name[: len(name) - len(domain.name)]
        records = _lookup(relative, wanted, zone, domain, left_out)
        return _answer_of_type(wanted, records, zone, domain)
    if zone.clusterset and name[-2:] == CLUSTERSET:
        return answer(name, wanted, zone.clusterset, replace(domain, name=CLUSTERSET))
    if (address := parse_reverse_name(name)) and (
        found := _ptr_records(name, str(address), zone, domain)
    ):
        # Answer with an SOA for in-addr.arpa or ip6.arpa, not for the cluster domain: resolvers
        # ignore the SOA of a zone that the name is not in.
        return _answer_of_type(wanted, found, zone, replace(domain, name=name[-2:]))
    return None


def _answer_of_type(
    wanted: int, found: list[ResourceRecord] | None, zone: Zone, domain: ClusterDomain
) -> DnsAnswer:
    """Build the DNS answer from those records in `found` that have the type `wanted`.

    `found` None means that the name does not exist, and gives NXDOMAIN.
    """
    if found is None:
        return DnsAnswer(Rcode.NXDOMAIN, authority=(domain.soa,))
    alias = next((record for record in found if record.type is RecordType.CNAME), None)
    if alias is not None:
        chase = alias.data if wanted not in (RecordType.CNAME, RecordType.ANY) else None
        return DnsAnswer(records=(alias,), chase=chase if isinstance(chase, tuple) else None)
    chosen = tuple(r for r in found if r.type == wanted or wanted == RecordType.ANY)
    if not chosen:
        return DnsAnswer(authority=(domain.soa,))
    return DnsAnswer(records=chosen, additional=_srv_target_addresses(chosen, zone, domain))


def _srv_target_addresses(
    records: Iterable[ResourceRecord], zone: Zone, domain: ClusterDomain
) -> tuple[ResourceRecord, ...]:
    """Return the addresses of SRV targets, which save clients another query."""
    targets = {r.data.target for r in records if isinstance(r.data, Srv)}
    if not targets:
        return ()
    # All targets are of one Service, so any one names it: [ENDPOINT.]NAME.NAMESPACE.svc.DOMAIN
    relative = min(targets)[: -len(domain.name)]
    name = relative[-3]
    namespace = relative[-2]
    service = zone.get(namespace, name)
    if service is None:
        return ()
    base = (name, namespace, "svc", *domain.name)
    named = [(base, address) for address in service.cluster_ips]
    named += [((each.label, *base), each.address) for each in service.endpoints]
    return tuple(
        _address_record(target, _parse_ip(address), domain)
        for target, address in named
        if target in targets
    )


def _lookup(
    name: Name, wanted: int, zone: Zone, domain: ClusterDomain, left_out: LeftOutRanges
) -> list[ResourceRecord] | None:
    """Return the records of a name relative to the zone; None where there is no such name.

    Records of other types than `wanted` may be missing.
    """
    full = (*name, *domain.name)
    found: list[ResourceRecord] | None = None
    match name:
        case ():
            server = ("ns", "dns", *domain.name)
            found = [domain.soa, ResourceRecord(full, RecordType.NS, domain.ttl_s, server)]
        case ("dns-version",):
            found = [ResourceRecord(full, RecordType.TXT, domain.ttl_s, SPEC_VERSION)]
        case ("ns", "dns"):
            found = [
                ResourceRecord(full, RecordType.A, domain.ttl_s, address)
                for address in domain.servers
            ]
        case ("dns",) | ("svc",) | ("pod",) | (_, "pod"):
            found = []
        case (spelled, _, "pod") if address := parse_dashed_label(spelled):
            found = [_address_record(full, address, domain)]
        case (namespace, "svc") if zone.has_namespace(namespace):
            found = []
        case (*rest, service, namespace, "svc") if record := zone.get(namespace, service):
            is_pods_name = len(rest) == 1
            if left_out and record.headless and not (is_pods_name or record.publishes_not_ready):
                record = _without_left_out(record, left_out)
            found = _service_records(tuple(rest), full, wanted, record, domain)
    return found


def _without_left_out(service: ServiceRecord, left_out: LeftOutRanges) -> ServiceRecord:
    """Drop the endpoints at silent peers, except the last ones of an IP family or of a port."""
    groups = defaultdict[tuple[bool, str | None], list[EndpointRecord]](list)
    for endpoint in service.endpoints:
        is_ipv6 = ":" in endpoint.address
        for port_name in (None, *(port.name for port in endpoint.ports)):
            groups[is_ipv6, port_name].append(endpoint)
    kept = {
        endpoint
        for group in groups.values()
        for endpoint in left_out.reachable_or_all(group, lambda each: each.address)
    }
    endpoints = tuple(each for each in service.endpoints if each in kept)
    return msgspec.structs.replace(service, endpoints=endpoints)


def _address_record(name: Name, address: IpAddress, domain: ClusterDomain) -> ResourceRecord:
    return ResourceRecord(
        name, RecordType.A if address.version == 4 else RecordType.AAAA, domain.ttl_s, address
    )


def _service_records(
    rest: Name, full: Name, wanted: int, service: ServiceRecord, domain: ClusterDomain
) -> list[ResourceRecord] | None:
    """Return the records for a Service's name or a name below it; None if it does not exist.

    `rest` are the labels before the Service's name, such as a hostname or `_http._tcp`.
    """
    match rest:
        case ():  # a headless Service without ready endpoints is NXDOMAIN (section 2.4.1)
            return _service_name_records(full, wanted, service, domain) or None
        case (protocol,) if protocol.startswith("_"):
            there = any(f"_{port.protocol}" == protocol for port, _ in _srv_ports(service))
            return [] if there else None
        case (label,):
            those = [endpoint for endpoint in service.endpoints if endpoint.label == label]
            return [
                *_address_records(full, (each.address for each in those), domain),
                *_srv_records(full, [(p, e) for e in those for p in e.ports], service, domain),
            ] or None
        case (port_name, protocol) if port_name.startswith("_") and protocol.startswith("_"):
            found = [
                (port, endpoint)
                for port, endpoint in _srv_ports(service)
                if (f"_{port.name}", f"_{port.protocol}") == (port_name, protocol) and port.name
            ]
            return _srv_records(full, found, service, domain) or None
        case _:
            return None


def _service_name_records(
    full: Name, wanted: int, service: ServiceRecord, domain: ClusterDomain
) -> list[ResourceRecord]:
    if service.external_name:
        return [
            ResourceRecord(
                full, RecordType.CNAME, domain.ttl_s, split_labels(service.external_name)
            )
        ]
    addresses = service.cluster_ips or [endpoint.address for endpoint in service.endpoints]
    records = _address_records(full, addresses, domain)
    if wanted in (RecordType.SRV, RecordType.ANY):
        records += _srv_records(full, _srv_ports(service), service, domain)
    return records


def _address_records(
    full: Name, addresses: Iterable[str], domain: ClusterDomain
) -> list[ResourceRecord]:
    return [_address_record(full, _parse_ip(each), domain) for each in dict.fromkeys(addresses)]


def _srv_ports(service: ServiceRecord) -> list[tuple[PortRecord, EndpointRecord | None]]:
    """Return (port, endpoint) for a Service's SRV records; endpoint is None unless headless."""
    if service.headless:
        return [(port, endpoint) for endpoint in service.endpoints for port in endpoint.ports]
    return [(port, None) for port in service.ports]


def _srv_records(
    full: Name,
    ports: list[tuple[PortRecord, EndpointRecord | None]],
    service: ServiceRecord,
    domain: ClusterDomain,
) -> list[ResourceRecord]:
    base = (service.name, service.namespace, "svc", *domain.name)
    # A dual-stack pod is two endpoints of one hostname.
    targets = dict.fromkeys((port.port, (e.label, *base) if e else base) for port, e in ports)
    if not targets:
        return []
    weight = max(1, 100 // len(targets))  # HAProxy sends nothing to a target of weight 0
    return [ResourceRecord(full, RecordType.SRV, domain.ttl_s, Srv(weight, *to)) for to in targets]


def _ptr_records(
    name: Name, address: str, zone: Zone, domain: ClusterDomain
) -> list[ResourceRecord]:
    """Return the PTR records of an address; none where the address is not of this cluster."""
    names: list[Name] = []
    for service in zone.by_address(address):
        base = (service.name, service.namespace, "svc", *domain.name)
        if address in service.cluster_ips:
            names = [base]
            break
        names += [(e.label, *base) for e in service.endpoints if e.address == address]
    return [ResourceRecord(name, RecordType.PTR, domain.ttl_s, target) for target in names]
