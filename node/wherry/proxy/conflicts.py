"""Decides which Service gets an address and port that several Services name. Pure.

The API server allocates cluster IPs and node ports, but anybody may write any external IP. A
cluster IP wins over a load balancer's address, and that over an external IP, so that an external IP
cannot bypass `loadBalancerSourceRanges`. Among equals the first name wins, on every node alike.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from wherry.proxy.service_port import ServicePortal


def without_conflicts(portals: Sequence[ServicePortal]) -> Sequence[ServicePortal]:
    """Return the Service ports without the external and load balancer IPs that others win."""
    claiming = sorted((p for p in portals if p.balancer_ips or p.external_ips), key=lambda p: p.key)
    if not claiming:
        return portals
    taken = {(p.cluster_ip, p.protocol, p.port) for p in portals}

    def claim_free_addresses(portal: ServicePortal, addresses: Sequence[str]) -> tuple[str, ...]:
        free = tuple(a for a in addresses if (a, portal.protocol, portal.port) not in taken)
        taken.update((a, portal.protocol, portal.port) for a in free)
        return free

    claiming = [replace(p, balancer_ips=claim_free_addresses(p, p.balancer_ips)) for p in claiming]
    claiming = [replace(p, external_ips=claim_free_addresses(p, p.external_ips)) for p in claiming]
    return [p for p in portals if not (p.balancer_ips or p.external_ips)] + claiming
