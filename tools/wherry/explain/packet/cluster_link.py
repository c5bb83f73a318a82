"""Traces a connection to a Service of a linked cluster, through ClusterLinks. Pure.

    pod -> ClusterSet IP -> gateway node's address and port -> tunnel -> the peer's gateway -> pod

A node translates a destination only once, and NetworkPolicies see the result. That is the gateway
for the pods of other nodes, and the peer's end of the tunnel for those of the gateway itself.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from wherry.api.conditions import find
from wherry.api.errors import ForbiddenError, NotFoundError
from wherry.api.kinds import CLUSTER_ROLE, ENDPOINT_SLICE, Kind
from wherry.api.objects import EndpointSlice, Meta, Service
from wherry.api.objects.cluster_link import (
    CLUSTER_LINK,
    FIRST_PORT,
    LOCAL,
    OWNER,
    ClusterLink,
)
from wherry.api.objects.link_names import TUNNEL_RANGE
from wherry.api.objects.service import IMPORT_LABEL
from wherry.control.explanation import BROKEN, WAITING, Ref, Step
from wherry.explain.packet import network_policy, overlay
from wherry.explain.packet.connection_ends import ConnectionEnd
from wherry.explain.reader import CachedReader
from wherry.explain.views import AnyObject
from wherry.proxy.policy.isolation import EGRESS

SERVICE_IMPORT: Final = Kind("multicluster.x-k8s.io", "v1beta1", "ServiceImport", "serviceimports")
_SERVICE_EXPORT: Final = Kind("multicluster.x-k8s.io", "v1beta1", "ServiceExport", "serviceexports")
_SOURCE_CLUSTER: Final = "multicluster.kubernetes.io/source-cluster"


def _list_cluster_links(reader: CachedReader) -> Sequence[ClusterLink]:
    try:
        return reader.list_objects(CLUSTER_LINK, ClusterLink)
    except (ForbiddenError, NotFoundError):
        return ()


def _link_down_reason(link: ClusterLink) -> str:
    condition = find(link.status.conditions, "Connected")
    why = f": {condition.message}" if condition and condition.message else ""
    return f"clusterlink/{link.metadata.name} is not connected{why}"


def why_not_imported(name: str, namespace: str, reader: CachedReader) -> tuple[str, str]:
    """Return (cause, remedy) for why the ServiceImport `namespace`/`name` does not exist."""
    with suppress(ForbiddenError):
        if reader.get_object(CLUSTER_ROLE, Meta, OWNER) is None:
            return "the add-on multicluster is off", "start the masters with --enable multicluster"
    export = reader.get_if_permitted(_SERVICE_EXPORT, AnyObject, name, namespace)
    for each in export.conditions if export else ():
        if each.type in ("Valid", "Ready") and each.status == "False":
            why = f"serviceexport/{name} is not {each.type.lower()}: {each.message or each.reason}"
            return why, f"kubectl describe -n {namespace} serviceexport/{name}"
    links = _list_cluster_links(reader)
    for link in links:
        if any(each.key[0] == f"{namespace}/{name}" for each in link.offers):
            why = f"{link.metadata.name} exports it, but this cluster has not imported it"
            return why, f"create the namespace {namespace} here, or look at its Events"
    for link in (each for each in links if not each.connected):
        return _link_down_reason(link), f"kubectl describe clusterlink/{link.metadata.name}"
    return (
        f"namespace {namespace} has no ServiceImport {name}",
        f"create a ServiceExport {name} next to the Service, here or in a linked cluster",
    )


def why_no_endpoints(service: Service, reader: CachedReader) -> tuple[str, str]:
    """Return (cause, remedy) for why the Service behind a ServiceImport has no endpoints."""
    name = service.metadata.labels[IMPORT_LABEL]
    namespace = service.metadata.namespace
    about = f"serves serviceimport/{name}, for which no connected cluster has a ready pod"
    for link in _list_cluster_links(reader):
        if not link.connected and any(e.key[0] == f"{namespace}/{name}" for e in link.offers):
            return (
                f"{about}; {_link_down_reason(link)}",
                f"kubectl describe clusterlink/{link.metadata.name}",
            )
    return about, f"run wherry why -n {namespace} service/{name} in the clusters that export it"


def is_link_gateway(service: Service, end: ConnectionEnd, reader: CachedReader) -> bool:
    """Tell whether `end` is a gateway to a linked cluster, by the imported EndpointSlices.

    All slices of the namespace are searched, since a route may lead there from any Service.
    """
    with suppress(ForbiddenError):
        return any(
            one.metadata.labels.get(_SOURCE_CLUSTER, LOCAL) != LOCAL
            and any(end.address in each.addresses for each in one.endpoints)
            for one in reader.list_objects(
                ENDPOINT_SLICE, EndpointSlice, service.metadata.namespace
            )
        )
    return False


def trace_cluster_link(
    client: ConnectionEnd, address: str, port: int, protocol: str, reader: CachedReader
) -> Iterator[Step]:
    """Yield the trace steps from `client` to the linked cluster behind a gateway's `port`."""
    try:
        yield from _cluster_link_steps(client, address, port, protocol, reader)
    except (ForbiddenError, NotFoundError) as error:  # another implementation has no ClusterLinks
        text = f"{address} leads to a linked cluster; not checked: {error.message}"
        yield Step("link", WAITING, "Forbidden", text)


def _cluster_link_steps(
    client: ConnectionEnd, address: str, port: int, protocol: str, reader: CachedReader
) -> Iterator[Step]:
    ways = (
        (link, each)
        for link in reader.list_objects(CLUSTER_LINK, ClusterLink)
        for each in link.status.imports
        if (link.status.report.address, each.gateway_port) == (address, port)
    )
    link, imported = next(ways, (None, None))
    if link is None or imported is None:
        text = f"no ClusterLink forwards port {port} of {address}"
        yield Step("link", BROKEN, "NotConnected", text, "kubectl get clusterlinks")
        return
    ref = Ref.of(CLUSTER_LINK, link.metadata)
    gateway = link.status.gateway.node
    _, peer = link.spec.tunnel_addresses()
    seen, seen_port = (peer, imported.link_port) if client.node == gateway else (address, port)
    egress = network_policy.check_network_policies(
        EGRESS, client, ConnectionEnd(seen), protocol, seen_port, reader
    )
    if egress.state == BROKEN:
        helps = (
            f"add an egress rule for the ports {FIRST_PORT} to 65535, with the ipBlocks "
            f"{TUNNEL_RANGE} and {address}/32, the gateway node's address in the pod network"
        )
        yield replace(egress, helps=helps)
        return
    yield egress
    if client.node != gateway:
        yield (carried := overlay.trace_overlay_hop(client.node, gateway, address, reader))
        if carried.state == BROKEN:
            return
    if not link.connected:
        yield Step(
            "link",
            BROKEN,
            "NotConnected",
            _link_down_reason(link),
            f"kubectl describe {ref}",
            (ref,),
        )
        return
    text = (
        f"node {gateway} sends it through {ref}, whose peer reports a ready pod; "
        "the peer's policies cannot be checked from here"
    )
    helps = (
        f"if it fails in {link.metadata.name}: a NetworkPolicy there must admit the ipBlocks "
        f"{TUNNEL_RANGE} and its gateway nodes' addresses in the pod network, and the pod must "
        "not be STRICT"
    )
    yield Step("link", WAITING, "OtherCluster", text, helps, (ref,), node=gateway)
