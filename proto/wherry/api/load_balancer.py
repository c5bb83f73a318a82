"""How Wherry's load balancer marks the addresses that it wrote into a Service's status. Pure.

The condition `wherry.io/LoadBalancer`, set in the same write, repeats the addresses in its message.
Addresses that differ from the message are another controller's.
"""

from collections.abc import Iterable
from typing import Final

from wherry.api.objects import Condition, Service

CONDITION: Final = "wherry.io/LoadBalancer"
POOL_ADDRESS: Final = "PoolAddress"
NODE_ADDRESSES: Final = "NodeAddresses"
EXCLUDE_LABEL: Final = "node.kubernetes.io/exclude-from-external-load-balancers"
METALLB_PREFIXES: Final = ("metallb.io/", "metallb.universe.tf/")
METALLB_ADDRESSES: Final = "loadBalancerIPs"
METALLB_POOL: Final = "address-pool"
METALLB_SHARING: Final = "allow-shared-ip"


def is_metallb_class(name: str) -> bool:
    """Tell whether a `loadBalancerClass` names MetalLB, whose users choose that name themselves."""
    return name == "metallb" or name.startswith(METALLB_PREFIXES)


def message_for(addresses: Iterable[str]) -> str:
    """Return the message of the condition `wherry.io/LoadBalancer`: the joined addresses."""
    return ", ".join(addresses)


def addresses_of(service: Service) -> list[str]:
    """Return the IPs or hostnames in `status.loadBalancer.ingress`, whoever wrote them."""
    return [each.ip or each.hostname for each in service.status.load_balancer.ingress]


def condition_of(service: Service) -> Condition | None:
    """Return the Service's condition `wherry.io/LoadBalancer`, or None if it has none.

    While the condition is False, its message says why the Service has no address.
    """
    return next((c for c in service.status.conditions if c.type == CONDITION), None)


def origin_of(service: Service) -> str:
    """Tell where a Service's load balancer addresses come from: a pool, or the nodes.

    Return `POOL_ADDRESS` or `NODE_ADDRESSES`; "" if there are no addresses, or another controller
    wrote them.
    """
    found = condition_of(service)
    return found.reason if found and found.message == message_for(addresses_of(service)) else ""
