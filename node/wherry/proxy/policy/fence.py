"""Where the pods of a fenced namespace may connect. Pure.

    to                                         judged by
    the pods of their namespace                the address after a Service's DNAT
    cluster DNS, the API servers               the same
    pods whose NetworkPolicy admits them       the same
    node ports, load balancers, host ports     the address that the pod has dialled
    their namespace's ServiceImports           the same
    the outside                                not being an address of the cluster

The fence is a check of its own beside those of NetworkPolicies, and a connection has to pass all.
So a tenant's policy can close more, and opens nothing. The client's node decides, since only there
the packet still has the dialled address, and the pod's own as its source.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from wherry.api.objects import EndpointSlice, Node, Service
from wherry.api.objects.link_names import IMPORTS_MANAGER, TUNNEL_RANGE
from wherry.api.objects.service import SERVICE_NAME_LABEL
from wherry.proxy.policy.addresses import Addresses, IpRange, contains, parse_range, union
from wherry.proxy.policy.isolation import AllowedTraffic, AllowList, IsolatedGroup, PolicyResolver
from wherry.proxy.policy.views import Fences, HostPort, OpenPort, PolicySnapshot

FENCE: Final = "Fence"
API_SLICES: Final = f"{SERVICE_NAME_LABEL}=kubernetes"
IMPORT_SLICES: Final = f"endpointslice.kubernetes.io/managed-by={IMPORTS_MANAGER}"
_NEVER_OUTSIDE: Final = (
    TUNNEL_RANGE,
    *("169.254.0.0/16", "fe80::/10"),  # the node's own link, where a cloud serves its credentials
    *("224.0.0.0/4", "255.255.255.255", "ff00::/8"),  # these reach the node's other pods
)


@dataclass(frozen=True, slots=True)
class FencedGroup(IsolatedGroup):
    """Fenced pods that may make the same connections.

    Attributes:
        dialled: What they may dial, wherever that leads.
        inside: The cluster's addresses. Any other is open, unless it is one of the pod's own node.
    """

    dialled: AllowList
    inside: Addresses


def summarize_fences(
    namespaces: Collection[str],
    nodes: Iterable[Node],
    services: Collection[Service],
    api: Iterable[EndpointSlice],
    imports: Iterable[EndpointSlice],
    host_ports: Iterable[HostPort],
) -> Fences:
    """Reduce API objects to what the fences of `namespaces` need of them."""
    addresses_of: dict[str, tuple[str, ...]] = {}
    inside: set[str] = set()
    for node in nodes:
        own = (each.address for each in node.status.addresses if each.type.endswith("IP"))
        addresses_of[node.metadata.name] = tuple(sorted(own))
        inside.update(node.spec.pod_cidrs)
    machines = tuple(sorted({each for own in addresses_of.values() for each in own}))
    published = {OpenPort(addresses_of.get(p.node, ()), p.protocol, p.port) for p in host_ports}
    for service in services:
        # Without a selector, a tenant's old endpoints stay, and their addresses pass to other pods.
        if service.spec.selector or service.metadata.namespace not in namespaces:
            published.update(_published_ports(service, machines))
        inside.update(_balancer_addresses(service))
    servers = sorted({port for each in api for port in _endpoint_ports(each)})
    inside.update(machines, *(port.addresses for port in servers))
    imported = _imported_ports(namespaces, imports, services)
    return Fences(sorted(namespaces), sorted(inside), servers, sorted(published), imported)


def _balancer_addresses(service: Service) -> list[str]:
    found = service.status.load_balancer.ingress
    return [each.ip for each in found if each.ip and each.ip_mode != "Proxy"]


def _published_ports(service: Service, machines: tuple[str, ...]) -> Iterator[OpenPort]:
    external = (*service.spec.external_ips, *_balancer_addresses(service))
    for port in service.spec.ports:
        if external:
            yield OpenPort(external, port.protocol, port.port)
        if port.node_port:
            yield OpenPort(machines, port.protocol, port.node_port)


def _endpoint_ports(endpoints: EndpointSlice) -> list[OpenPort]:
    addresses = tuple(address for each in endpoints.endpoints for address in each.addresses)
    return [OpenPort(addresses, p.protocol or "TCP", p.port) for p in endpoints.ports if p.port]


def _imported_ports(
    namespaces: Collection[str], imports: Iterable[EndpointSlice], services: Iterable[Service]
) -> dict[str, list[OpenPort]]:
    """Return each namespace's ClusterSet IPs, and their endpoints, which a sidecar dials itself."""
    found: dict[str, set[OpenPort]] = defaultdict(set)
    names = set()
    for each in imports:
        if (namespace := each.metadata.namespace) in namespaces:
            found[namespace].update(_endpoint_ports(each))
            names.add(f"{namespace}/{each.metadata.labels.get(SERVICE_NAME_LABEL)}")
    for service in services:
        if service.metadata.key in names:
            addresses = tuple(service.spec.cluster_ips)
            ports = (OpenPort(addresses, port.protocol, port.port) for port in service.spec.ports)
            found[service.metadata.namespace].update(ports)
    return {namespace: sorted(ports) for namespace, ports in found.items()}


def fenced_groups(
    snapshot: PolicySnapshot, node: str, cluster_dns: Iterable[str], ranges: Iterable[str]
) -> list[FencedGroup]:
    """Return the fenced pods of `node`, grouped; `ranges` are those of the pods and Services."""
    fences = snapshot.fences
    if not fences.namespaces:
        return []
    cluster = PolicyResolver(snapshot, cluster_dns)
    fenced = set(fences.namespaces)
    local = {
        a: pod for a, pod in cluster.pods.items() if pod.node == node and pod.namespace in fenced
    }
    if not local:
        return []
    inside = union([*_parse((*ranges, *fences.inside, *_NEVER_OUTSIDE)), *cluster.pods])
    for_all = (*cluster.traffic_to_dns(), *_allow_list(fences.api))
    published = _allow_list(fences.published)
    admitting = _admitting_rules(cluster, local)
    groups: dict[object, FencedGroup] = {}
    for address, pod in sorted(local.items()):
        indexes = [at for at, (clients, _) in enumerate(admitting) if address in clients]
        if (key := (pod.namespace, *indexes)) not in groups:
            own = (AllowedTraffic(cluster.addresses_of(pod.namespace)),)
            lists = [for_all, own, *(admitting[at][1] for at in indexes)]
            dialled = (*published, *_allow_list(fences.imports.get(pod.namespace, ())))
            groups[key] = FencedGroup(FENCE, [], [each for each in lists if each], dialled, inside)
        groups[key].pods.append(address)
    return list(groups.values())


def _admitting_rules(
    cluster: PolicyResolver, clients: Mapping[IpRange, object]
) -> list[tuple[set[IpRange], AllowList]]:
    """Return those of `clients` whom ingress rules admit, and what these rules open to them."""
    opened: dict[frozenset[IpRange], list[AllowedTraffic]] = defaultdict(list)
    for policy, rule, sources in cluster.ingress_rules():
        namespace = policy.metadata.namespace
        strangers = (each for each in clients if cluster.pods[each].namespace != namespace)
        if admitted := frozenset(each for each in strangers if contains(sources, each)):
            opened[admitted] += cluster.traffic_into(policy, rule)
    return [(set(admitted), tuple(traffic)) for admitted, traffic in opened.items()]


def _allow_list(ports: Iterable[OpenPort]) -> AllowList:
    return tuple(
        AllowedTraffic(_parse(each.addresses), each.protocol, each.port, each.port)
        for each in ports
    )


def _parse(texts: Iterable[str]) -> Addresses:
    return union(filter(None, map(parse_range, texts)))
