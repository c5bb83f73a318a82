"""How Wherry's load balancer marks the addresses that it wrote into a Service's status. Pure.

A condition in the same write repeats them. Addresses that differ from it are another controller's.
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
METALLB_SHARING: Final = "allow-shared-ip"


def is_metallb_class(name: str) -> bool:
    """Tell whether a `loadBalancerClass` names MetalLB, whose users choose that name themselves."""
    return name == "metallb" or name.startswith(METALLB_PREFIXES)


def message_for(addresses: Iterable[str]) -> str:
    """Return the message of the condition."""
    return ", ".join(addresses)


def addresses_of(service: Service) -> list[str]:
    """Return the addresses in the status, whoever wrote them."""
    return [each.ip or each.hostname for each in service.status.load_balancer.ingress]


def condition_of(service: Service) -> Condition | None:
    """Return the condition; while it is False, its message says why there is no address."""
    return next((c for c in service.status.conditions if c.type == CONDITION), None)


def origin_of(service: Service) -> str:
    """Return `POOL_ADDRESS` or `NODE_ADDRESSES`; "" if there are no addresses, or foreign ones."""
    found = condition_of(service)
    return found.reason if found and found.message == message_for(addresses_of(service)) else ""
