"""Keeps external IPs off the ports of masters, nodes and the cluster's DNS. Pure.

A rule for a master's port 6444 would cut this proxy off from the API servers, so that it would
never learn of the Service's deletion. Admission refuses such a Service, but one may be older than
that check, or than the node whose address it names.

Few Services have an external IP at one of these ports. Only while there is one does the proxy need
the addresses of all nodes, and until it has them, no rule is made for such a port.
"""

from collections.abc import Collection

from msgspec.structs import replace

from wherry.proxy.service_port import ServicePortal

Ports = Collection[tuple[str, int]]


def may_shadow_cluster_port(portal: ServicePortal, ports: Ports) -> bool:
    """Tell whether a Service port has external IPs, and is one of the cluster's own `ports`."""
    return bool(portal.external_ips) and (portal.protocol.upper(), portal.port) in ports


def without_shadowing_ips(
    portal: ServicePortal, ports: Ports, hosts: Collection[str] | None, dns: Collection[str]
) -> ServicePortal:
    """Return the Service port without external IPs at which the cluster itself listens.

    `hosts` are the addresses of masters and nodes, None if they are not known.
    """
    kept = tuple(address for address in portal.external_ips if address not in dns)
    if may_shadow_cluster_port(portal, ports):
        kept = () if hosts is None else tuple(address for address in kept if address not in hosts)
    return portal if kept == portal.external_ips else replace(portal, external_ips=kept)
