"""The records of the cluster's zone, made from Services and EndpointSlices. Pure.

The component also writes the records to its file, and answers from them when it starts while every
master is dead.
"""

from collections import Counter
from collections.abc import Iterable, Iterator

import msgspec
from msgspec.structs import replace

from wherry.api.objects import Endpoint, EndpointSlice, Service
from wherry.api.objects.service import IMPORT_LABEL, derived_name
from wherry.dns.address import parse_address, to_dashed_label

Key = tuple[str, str]
"""Namespace and name of a Service."""


class PortRecord(msgspec.Struct, frozen=True):
    """A port of a Service or endpoint, for SRV records; `protocol` is in lower case."""

    name: str
    protocol: str
    port: int


class EndpointRecord(msgspec.Struct, frozen=True):
    """A ready endpoint; `label` is its hostname, or its address with dashes."""

    address: str
    label: str
    ports: tuple[PortRecord, ...] = ()


class ServiceRecord(msgspec.Struct, frozen=True):
    """A Service's data for DNS; cluster IPs and `external_name` are "" if it has none.

    `imported` is its name in `clusterset.local`, if it serves a ServiceImport.
    `publishes_not_ready` is its `publishNotReadyAddresses`.
    """

    namespace: str
    name: str
    cluster_ip: str = ""
    external_name: str = ""
    ports: tuple[PortRecord, ...] = ()
    endpoints: tuple[EndpointRecord, ...] = ()
    cluster_ipv6: str = ""
    imported: str = ""
    publishes_not_ready: bool = False

    @property
    def cluster_ips(self) -> list[str]:
        """Return the cluster IP of each family."""
        return [address for address in (self.cluster_ip, self.cluster_ipv6) if address]

    @property
    def key(self) -> Key:
        """Return namespace and name."""
        return self.namespace, self.name

    @property
    def headless(self) -> bool:
        """Tell whether the Service is headless: it has no cluster IP and no `externalName`."""
        return not self.cluster_ips and not self.external_name


def service_record(service: Service, slices: Iterable[EndpointSlice]) -> ServiceRecord:
    """Make the record of a Service and the EndpointSlices that carry its name."""
    spec = service.spec
    meta = service.metadata
    if spec.type == "ExternalName":
        return ServiceRecord(meta.namespace, meta.name, external_name=spec.external_name)
    addresses = _valid_ips([spec.cluster_ip, *spec.cluster_ips])
    imported = meta.labels.get(IMPORT_LABEL, "")
    if imported and meta.name == derived_name(imported):
        slices = ()  # the pods have their names, and PTR records, from the exported Service
    else:
        imported = ""
    return ServiceRecord(
        imported=imported,
        publishes_not_ready=spec.publish_not_ready_addresses,
        namespace=meta.namespace,
        name=meta.name,
        cluster_ip=next((each for each in addresses if ":" not in each), ""),
        cluster_ipv6=next((each for each in addresses if ":" in each), ""),
        ports=tuple(PortRecord(p.name, p.protocol.lower(), p.port) for p in spec.ports),
        endpoints=tuple(sorted(_ready_endpoints(slices), key=lambda e: (e.address, e.label))),
    )


def _ready_endpoints(slices: Iterable[EndpointSlice]) -> Iterator[EndpointRecord]:
    """Yield the ready endpoints of `slices`, merging the ports of one that is in several."""
    ports: dict[tuple[str, str], list[PortRecord]] = {}
    for one in slices:
        if one.address_type == "FQDN":
            continue
        its_ports = [
            PortRecord(p.name or "", (p.protocol or "TCP").lower(), p.port)
            for p in one.ports
            if p.port is not None
        ]
        for endpoint in one.endpoints:
            if endpoint.conditions.ready is not False:
                for address in _valid_ips(endpoint.addresses):
                    ports.setdefault((address, _endpoint_label(endpoint, address)), []).extend(
                        its_ports
                    )
    for (address, label), found in ports.items():
        yield EndpointRecord(address, label, tuple(dict.fromkeys(found)))


def _endpoint_label(endpoint: Endpoint, address: str) -> str:
    return (endpoint.hostname or to_dashed_label(address)).lower()


def _valid_ips(texts: Iterable[str]) -> list[str]:
    """Return those `texts` that are IP addresses, in canonical form."""
    return [str(address) for text in texts if (address := parse_address(text))]


class Zone:
    """The DNS records of all Services, indexed by name and by address.

    `clusterset` is the zone `clusterset.local`, or None while there is no ServiceImport.
    """

    def __init__(self, records: Iterable[ServiceRecord] = ()) -> None:
        self._records: dict[Key, ServiceRecord] = {}
        self._namespaces: Counter[str] = Counter()
        self._by_address: dict[str, set[Key]] = {}
        self.clusterset: Zone | None = None
        for record in records:
            self.put(record)

    def put(self, record: ServiceRecord) -> None:
        """Add a Service's record to the zone, replacing its earlier one."""
        self.remove(record.key)
        self._records[record.key] = record
        self._namespaces[record.namespace] += 1
        for address in _addresses(record):
            self._by_address.setdefault(address, set()).add(record.key)
        if record.imported:
            self.clusterset = self.clusterset or Zone()
            self.clusterset.put(replace(record, name=record.imported, imported=""))

    def remove(self, key: Key) -> None:
        """Remove a Service, if it is there."""
        record = self._records.pop(key, None)
        if record is None:
            return
        self._namespaces[record.namespace] -= 1
        for address in _addresses(record):
            self._by_address[address].discard(key)
            if not self._by_address[address]:
                del self._by_address[address]
        if record.imported and self.clusterset:
            self.clusterset.remove((record.namespace, record.imported))
            self.clusterset = None if self.clusterset.is_empty() else self.clusterset

    def is_empty(self) -> bool:
        """Tell whether there is no record."""
        return not self._records

    def get(self, namespace: str, name: str) -> ServiceRecord | None:
        """Return the record of a Service."""
        return self._records.get((namespace, name))

    def has_namespace(self, namespace: str) -> bool:
        """Tell whether the namespace has any Service."""
        return self._namespaces[namespace] > 0

    def by_address(self, address: str) -> list[ServiceRecord]:
        """Return the Services that have this cluster IP or endpoint, sorted."""
        return [self._records[key] for key in sorted(self._by_address.get(address, ()))]

    def records(self) -> list[ServiceRecord]:
        """Return all records, sorted."""
        return [self._records[key] for key in sorted(self._records)]


def _addresses(record: ServiceRecord) -> set[str]:
    return {*record.cluster_ips, *(e.address for e in record.endpoints)}
