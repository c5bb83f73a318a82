"""Allocates ClusterIPs, node ports and health check ports to Services.

Every address and port in use has a key of its own:

    /registry/ranges/serviceips/10.96.7.1           -> namespace/name of the Service
    /registry/ranges/servicenodeports/30080         -> namespace/name of the Service

The key is created in the *same transaction* as the Service, under the condition that it does not
exist yet, and deleted in the transaction that deletes the Service or changes the field. So two
Services never have one address, no repair loop is needed, and nothing leaks when a process dies.
The allocator chooses a value that is free according to the watch. If another server took it
meanwhile, the transaction fails, and the allocator chooses again.

Automatic allocation uses the lower end of a range only when the rest is taken: Kubernetes documents
that end as the one for addresses and ports that users choose ("Avoiding collisions").

Addresses come from the ranges of the API server's flag. Only if those are full, or lack a requested
address, are the further ServiceCIDRs read. The transaction then also demands that the chosen one is
unchanged, so none gives out an address after its deletion has begun.
"""

import ipaddress
import random
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import chain, zip_longest

import msgspec

from wherry.api import Object, kinds
from wherry.api.errors import Cause, StatusError
from wherry.api.families import IpNetwork, family_of
from wherry.api.objects.service_cidr import ServiceCIDR, is_allocatable_ip
from wherry.apiserver import status_errors
from wherry.apiserver.registry.read import RegistryReader
from wherry.apiserver.verbs import ListOptions
from wherry.apiserver.write_plan import MakeRaceError, TxnGuard
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.resource import Resource
from wherry.kinds.rules import fields
from wherry.kinds.service import (
    check_duplicate_node_ports,
    needs_health_check_node_port,
    node_port_numbers,
)
from wherry.kinds.service_address import fit_ip_families
from wherry.store.kv import Compare, CompareTarget, Event, KeyValue, Put

IP_PREFIX = b"/registry/ranges/serviceips/"
PORT_PREFIX = b"/registry/ranges/servicenodeports/"
_GUESSES = 64
_TAKEN = "provided port is already allocated"


class AllocatedSet:
    """The allocated cluster IPs or node ports: the store's keys below one prefix.

    The feed keeps the set up to date, as a `FeedSubscriber`.
    """

    def __init__(self, prefix: bytes) -> None:
        self._prefix = prefix
        self._names: set[str] = set()

    def __contains__(self, name: str) -> bool:
        return name in self._names

    def __len__(self) -> int:
        return len(self._names)

    @property
    def prefix(self) -> bytes:
        """The store prefix below which the allocated IPs or ports have their keys."""
        return self._prefix

    def owns(self, key: bytes) -> bool:
        return key.startswith(self._prefix)

    def reset(self, kvs: Iterable[KeyValue], revision: int) -> None:  # noqa: ARG002
        """Replace the set of allocated IPs or ports by the keys in `kvs`."""
        self._names = {kv.key[len(self._prefix) :].decode() for kv in kvs}

    def apply_events(self, events: Sequence[Event], revision: int) -> None:  # noqa: ARG002
        """Add and remove allocated IPs or ports according to the store's watch events."""
        for event in events:
            name = event.kv.key[len(self._prefix) :].decode()
            if event.deleted:
                self._names.discard(name)
            else:
                self._names.add(name)


class _NeedsServiceCIDRsError(Exception):
    """`--service-cluster-ip-range` cannot supply the IP; the caller must read the ServiceCIDRs."""


class ServiceAllocator:
    """Allocates a Service's `clusterIP`, `clusterIPs`, `nodePort` and `healthCheckNodePort`.

    Each value in use has a key in the store, which is written in the Service's transaction.
    """

    def __init__(
        self,
        resource: Resource,
        *,
        cidr: str,
        node_ports: tuple[int, int],
        reserved: Sequence[str],
        rng: random.Random,
    ) -> None:
        """Set up the ranges from which cluster IPs and node ports are allocated.

        Args:
            resource: The Service resource, for error messages.
            cidr: One range per IP family, comma-separated; a range's ends are never used.
            node_ports: First and last node port.
            reserved: Addresses that only a Service that names them can get.
            rng: Chooses among the free addresses and ports.
        """
        self._resource = resource
        self._networks = {family_of(each): ipaddress.ip_network(each) for each in cidr.split(",")}
        self._node_ports = node_ports
        self._reserved = frozenset(reserved)
        self._rng = rng
        self.ips = AllocatedSet(IP_PREFIX)
        self.ports = AllocatedSet(PORT_PREFIX)

    async def allocate(
        self, new: Object, old: Object | None, reader: RegistryReader
    ) -> list[TxnGuard]:
        """Fill in the Service `new`'s missing cluster IPs and node ports.

        Return the guards that claim the values which `old` did not have.

        Raises:
            InvalidError: a requested address or port is taken or out of range.
            InternalError: nothing is free, or the port of a health check is taken.
        """
        try:
            return self._allocate(new, old, None)
        except _NeedsServiceCIDRsError:
            page = await reader.list(BUILT_IN[kinds.SERVICE_CIDR], "", ListOptions())
        cidrs = (msgspec.json.decode(raw, type=ServiceCIDR) for raw in page.items)
        return self._allocate(new, old, [one for one in cidrs if one.usable and not one.is_default])

    def _allocate(
        self, new: Object, old: Object | None, further: Sequence[ServiceCIDR] | None
    ) -> list[TxnGuard]:
        claims: list[TxnGuard] = []
        had_ips, _ = allocated_ips_and_ports(old)
        was = old["spec"] if old is not None else {}
        spec = new["spec"]
        if spec.get("type") != "ExternalName":
            self._allocate_cluster_ips(new, had_ips, further, claims)
        if spec.get("type") in ("NodePort", "LoadBalancer"):
            self._allocate_node_ports(new, old, claims)
        if needs_health_check_node_port(spec) and not (
            needs_health_check_node_port(was) and was.get("healthCheckNodePort")
        ):
            self._allocate_health_check_port(new, claims)
        return claims

    # -- addresses --------------------------------------------------------------------------

    def _allocate_cluster_ips(
        self,
        new: Object,
        had: set[str],
        further: Sequence[ServiceCIDR] | None,
        claims: list[TxnGuard],
    ) -> None:
        spec = new["spec"]
        if causes := fit_ip_families(spec, self._networks):
            raise status_errors.invalid(self._resource, new["metadata"]["name"], causes)
        if spec.get("clusterIP") == "None":
            return
        addresses = []
        for family, asked in zip_longest(spec["ipFamilies"], spec.get("clusterIPs", ())):
            if asked in had:
                addresses.append(asked)
                continue
            address = self._pick_ip(
                self._networks[family], asked
            ) or self._pick_ip_from_service_cidrs(further, family, asked, claims)
            if not address and asked:
                raise self._ip_allocation_error(
                    new, asked, "the provided network does not match the current range"
                )
            if not address:
                raise _range_full_error(f'serviceIP for Service "{new["metadata"]["name"]}"')
            addresses.append(address)
            taken = partial(
                self._ip_allocation_error, new, asked, "provided IP is already allocated"
            )
            self._claim_key(new, IP_PREFIX + address.encode(), taken if asked else None, claims)
        spec["clusterIP"] = addresses[0]
        spec["clusterIPs"] = addresses

    def _ip_allocation_error(self, new: Object, requested_ip: str, why: str) -> StatusError:
        detail = f"failed to allocate IP {requested_ip}: {why}"
        return self._invalid_service_error(
            new, fields.invalid("spec.clusterIPs", new["spec"]["clusterIPs"], detail)
        )

    def _pick_ip_from_service_cidrs(
        self,
        further: Sequence[ServiceCIDR] | None,
        family: str,
        requested_ip: str | None,
        claims: list[TxnGuard],
    ) -> str:
        """Return a cluster IP from the first ServiceCIDR in `further` that has one, else ""."""
        if further is None:
            raise _NeedsServiceCIDRsError
        for cidr in further:
            for network in cidr.networks:
                if family_of(str(network)) == family and (
                    address := self._pick_ip(network, requested_ip)
                ):
                    key = BUILT_IN[kinds.SERVICE_CIDR].storage_key("", cidr.metadata.name)
                    revision = int(cidr.metadata.resource_version)
                    claims.append(TxnGuard(Compare(key, CompareTarget.MOD, "=", revision)))
                    return address
        return ""

    def _pick_ip(self, network: IpNetwork, requested_ip: str | None) -> str:
        """Return `requested_ip`, or a free IP of `network` if none is requested.

        The result is "" if the requested IP cannot be allocated from `network`, or if no IP is
        free.
        """
        if requested_ip:
            return requested_ip if is_allocatable_ip(network, requested_ip) else ""
        end = network.num_addresses - 1
        if end < 2:
            return ""
        first = 1 + static_band_size(end - 1, least=16, part=16, most=256)
        for _ in range(_GUESSES):
            address = str(network[self._rng.randrange(first, end)])
            if self._is_free(address):
                return address
        start = self._rng.randrange(end - first)
        upper = (first + (start + offset) % (end - first) for offset in range(end - first))
        for number in chain(upper, range(1, first)):
            address = str(network[number])
            if self._is_free(address):
                return address
        return ""

    def _is_free(self, address: str) -> bool:
        return address not in self.ips and address not in self._reserved

    # -- node ports -------------------------------------------------------------------------

    def _allocate_node_ports(self, new: Object, old: Object | None, claims: list[TxnGuard]) -> None:
        """Allocate the `nodePort`s of a Service; in a new one, equal `port`s share a node port.

        Source: service REST storage, `initNodePorts` and `updateNodePorts`.
        """
        spec = new["spec"]
        had = node_port_numbers(old["spec"] if old is not None else {})
        given = [port for port in spec.get("ports", ()) if port.get("nodePort")]
        shared = {port["port"]: port["nodePort"] for port in reversed(given) if old is None}
        balanced = spec.get("type") == "LoadBalancer"
        wanted = not balanced or spec.get("allocateLoadBalancerNodePorts", True)
        claimed: set[int] = set()
        mine = node_port_numbers(spec) | {spec.get("healthCheckNodePort", 0)}
        for index, port in enumerate(spec.get("ports", ())):
            if not (port.get("nodePort") or wanted):
                continue
            asked = port["nodePort"] = port.get("nodePort") or shared.get(port["port"], 0)
            if asked in had or asked in claimed:
                continue  # one number may serve TCP and UDP of one Service
            lost: MakeRaceError | None = None
            if asked:
                self._check_port(new, index, asked)
                lost = partial(self._port_taken_error, new, index, asked)
            else:
                asked = self._pick_free_port(mine, "nodePort")
                mine.add(asked)
            port["nodePort"] = asked
            if old is None:
                shared.setdefault(port["port"], asked)
            claimed.add(asked)
            self._claim_key(new, b"%b%d" % (PORT_PREFIX, asked), lost, claims)
        if causes := check_duplicate_node_ports(spec):
            raise status_errors.invalid(self._resource, new["metadata"]["name"], causes)

    def _check_port(self, new: Object, index: int, requested_port: int) -> None:
        if why := self._why_port_out_of_range(requested_port):
            raise self._invalid_service_error(
                new, fields.invalid(f"spec.ports[{index}].nodePort", requested_port, why)
            )

    def _why_port_out_of_range(self, port: int) -> str:
        first, last = self._node_ports
        if first <= port <= last:
            return ""
        return (
            f"provided port is not in the valid range. The range of valid ports is {first}-{last}"
        )

    def _port_taken_error(self, new: Object, index: int, requested_port: int) -> StatusError:
        return self._invalid_service_error(
            new, fields.invalid(f"spec.ports[{index}].nodePort", requested_port, _TAKEN)
        )

    def _allocate_health_check_port(self, new: Object, claims: list[TxnGuard]) -> None:
        """Allocate the `healthCheckNodePort`, where nodes tell whether they have an endpoint.

        The port must differ from the Service's own node ports, including those that this write
        claims or releases.

        Source: service REST storage, `allocHealthCheckNodePort`.
        """
        spec = new["spec"]
        asked = spec.get("healthCheckNodePort", 0)
        lost: MakeRaceError | None = None
        if asked:
            why = self._why_port_out_of_range(asked) or (
                _TAKEN if asked in node_port_numbers(spec) else ""
            )
            if why:
                raise _health_check_port_error(asked, why)
            lost = partial(_health_check_port_error, asked, _TAKEN)
        else:
            asked = self._pick_free_port(node_port_numbers(spec), "HealthCheck NodePort 0")
            spec["healthCheckNodePort"] = asked
        self._claim_key(new, b"%b%d" % (PORT_PREFIX, asked), lost, claims)

    def _pick_free_port(self, mine: set[int], what: str) -> int:
        first, last = self._node_ports
        free = [p for p in range(first, last + 1) if str(p) not in self.ports and p not in mine]
        if not free:
            raise _range_full_error(what)
        chosen = first + static_band_size(last + 1 - first, least=16, part=32, most=128)
        return self._rng.choice([p for p in free if p >= chosen] or free)

    # -- both -------------------------------------------------------------------------------

    def _claim_key(
        self, new: Object, key: bytes, lost: MakeRaceError | None, claims: list[TxnGuard]
    ) -> None:
        meta = new["metadata"]
        owner = f"{meta.get('namespace', '')}/{meta['name']}".encode()
        is_free = Compare(key, CompareTarget.CREATE, "=", 0)
        # Kubernetes' dry run refuses a node port that is taken, but not a cluster IP.
        claims.append(TxnGuard(is_free, lost, Put(key, owner), in_dry_run=self.ports.owns(key)))

    def _invalid_service_error(self, new: Object, cause: Cause) -> StatusError:
        return status_errors.invalid(self._resource, new["metadata"]["name"], [cause])


def static_band_size(size: int, *, least: int, part: int, most: int) -> int:
    """Return the size of a range's lower band, for static assignment; 0 if the range is small."""
    return 0 if size <= least else min(max(least, size // part), most)


def allocated_ips_and_ports(service: Object | None) -> tuple[set[str], set[int]]:
    """Return the addresses and node ports that a stored Service holds."""
    if service is None:
        return set(), set()
    spec = service.get("spec", {})
    ips = {ip for ip in spec.get("clusterIPs", ()) if ip and ip != "None"}
    if spec.get("type") == "ExternalName":
        ips = set()
    checked = spec.get("healthCheckNodePort", 0)
    return ips, node_port_numbers(spec) | ({checked} if checked else set())


def allocation_keys(service: Object | None) -> list[bytes]:
    """Return the store's keys for the addresses and node ports that a stored Service holds."""
    ips, ports = allocated_ips_and_ports(service)
    return [
        *(IP_PREFIX + ip.encode() for ip in sorted(ips)),
        *(b"%b%d" % (PORT_PREFIX, port) for port in sorted(ports)),
    ]


def _health_check_port_error(port: int, why: str) -> StatusError:
    return status_errors.internal_error(
        f"failed to allocate requested HealthCheck NodePort {port}: {why}"
    )


def _range_full_error(what: str) -> StatusError:
    return status_errors.internal_error(f"failed to allocate a {what}: range is full")


def kubernetes_service_ip(cidr: str) -> str:
    """Return the first usable address of the Service range: Service default/kubernetes has it."""
    return str(ipaddress.ip_network(cidr.partition(",")[0])[1])
