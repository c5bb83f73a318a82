"""Reads a Service's load balancer requests: spec fields, MetalLB's and k3s' metadata. Pure."""

import re
from collections.abc import Iterable, Sequence
from typing import Final

from wherry.api.families import IPV4, family_of
from wherry.api.load_balancer import (
    METALLB_ADDRESSES,
    METALLB_POOL,
    METALLB_PREFIXES,
    METALLB_SHARING,
)
from wherry.api.objects import Node, Service
from wherry.api.products import METALLB
from wherry.controllers.load_balancer.settings import LoadBalancerSettings
from wherry.controllers.views import Deployment

ENABLE_LABEL: Final = "svccontroller.k3s.cattle.io/enablelb"
POOL_LABEL: Final = "svccontroller.k3s.cattle.io/lbpool"
_POOL_KEY: Final = re.compile(r"(?i)meta+l+-?b[^/]*/(?!ip-allocated-from-pool$).*po+l.*")
"""The excepted annotation is MetalLB's note of what it has done, and no request."""


def _metallb_annotation(service: Service, name: str) -> str:
    values = (service.metadata.annotations.get(p + name, "").strip() for p in METALLB_PREFIXES)
    return next(filter(None, values), "")


def annotated_addresses(service: Service) -> list[str]:
    """Return the addresses in MetalLB's `loadBalancerIPs` annotation; [] with `loadBalancerIP`."""
    if service.spec.load_balancer_ip:
        return []
    return _metallb_annotation(service, METALLB_ADDRESSES).replace(",", " ").split()


def requested_addresses(service: Service) -> list[str]:
    """Return the addresses that the Service asks for, the IPv4 ones first."""
    wanted = annotated_addresses(service) or filter(None, [service.spec.load_balancer_ip])
    return sorted(wanted, key=lambda address: family_of(address) != IPV4)


def requested_pool(service: Service) -> str:
    """Return the value of the Service's MetalLB annotation `address-pool`, "" if absent.

    A misspelt key counts too. To ignore it would publish the Service at the default addresses.
    """
    annotations = sorted(service.metadata.annotations.items())
    misspelt = (value.strip() for key, value in annotations if _POOL_KEY.fullmatch(key))
    return _metallb_annotation(service, METALLB_POOL) or next(filter(None, misspelt), "")


def pool_of_address(service: Service, settings: LoadBalancerSettings) -> str:
    """Return the named pool that alone has the address which the Service asks for, or ""."""
    wanted = requested_addresses(service)
    if not wanted or wanted[0] in settings.pool:
        return ""
    return next((name for name, pool in settings.named_pools.items() if wanted[0] in pool), "")


def sharing_key(service: Service) -> str:
    """Return the value of the Service's MetalLB annotation `allow-shared-ip`, "" if absent."""
    return _metallb_annotation(service, METALLB_SHARING)


def why_not_shared(service: Service, other: Service) -> str:
    """Return why two Services cannot have one address, apart from their ports; "" if they can.

    One node announces the address. With the policy Local it needs endpoints of both Services.
    """
    if not sharing_key(service) or sharing_key(service) != sharing_key(other):
        return f"sharing needs the same annotation {METALLB_PREFIXES[0]}{METALLB_SHARING} on both"
    if _local_backends_key(service) != _local_backends_key(other):
        return "sharing needs externalTrafficPolicy Cluster on both, or Local with one selector"
    return ""


def _local_backends_key(service: Service) -> object:
    local = service.spec.external_traffic_policy == "Local"
    return local and (service.metadata.namespace, service.spec.selector)


def enabled_nodes(service: Service, nodes: Sequence[Node]) -> Sequence[Node]:
    """Return the nodes that k3s' labels `enablelb` and `lbpool` allow to serve the Service.

    All nodes are allowed until one has an `enablelb` label. Then a node needs `enablelb=true`, and
    the Service's `lbpool` if it has one.
    """
    if not any(ENABLE_LABEL in node.metadata.labels for node in nodes):
        return nodes
    needed = {ENABLE_LABEL: "true"}
    if pool := service.metadata.labels.get(POOL_LABEL):
        needed[POOL_LABEL] = pool
    return [node for node in nodes if needed.items() <= node.metadata.labels.items()]


def metallb_classes(deployments: Iterable[Deployment]) -> set[str]:
    """Return the `--lb-class` of each installed MetalLB; "" stands for Services without a class."""
    found = set()
    for deployment in deployments:
        for container in METALLB.containers(deployment.spec.template):
            words = " ".join(container.get("args") or ()).replace("=", " ").split()
            after = words[words.index("--lb-class") + 1 :] if "--lb-class" in words else []
            found.add(after[0] if after and not after[0].startswith("-") else "")
    return found
