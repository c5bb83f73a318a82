"""Writes the allocator's decisions into the status of Services. Pure.

All Services share addresses and ports, so there is one key, and a pass looks at all of type
LoadBalancer. Nothing outside the status needs cleaning up, so there is no finalizer.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import replace
from typing import Any, Final

import msgspec

from wherry.api import Json, conditions
from wherry.api.families import IPV4
from wherry.api.kinds import (
    CONFIG_MAP,
    CUSTOM_RESOURCE_DEFINITION,
    DEPLOYMENT,
    ENDPOINT_SLICE,
    NODE,
    POD,
    SERVICE,
)
from wherry.api.load_balancer import (
    CONDITION,
    EXCLUDE_LABEL,
    addresses_of,
    condition_of,
    is_metallb_class,
    message_for,
    origin_of,
)
from wherry.api.objects import Condition, Node, Pod, Service
from wherry.api.objects.own_addresses import OWNER_ANNOTATION, RECORD_KEY, parse_records
from wherry.api.objects.service import SERVICE_NAME_LABEL, PortStatus
from wherry.api.objects.view import null_free
from wherry.control.framework import (
    Action,
    Caches,
    Emit,
    Environment,
    Index,
    Keys,
    Patch,
    Result,
    Source,
    reference,
)
from wherry.controllers.load_balancer.allocation import (
    AddressAllocator,
    AddressDecision,
    service_ip_families,
)
from wherry.controllers.load_balancer.requested_addresses import (
    ENABLE_LABEL,
    POOL_LABEL,
    metallb_classes,
    pool_of_address,
    requested_pool,
)
from wherry.controllers.load_balancer.settings import (
    CONFIG_MAP_KEY,
    NODES,
    POOL,
    LoadBalancerSettings,
    parse_settings,
)
from wherry.controllers.views import ConfigMap, Deployment, EndpointSlice, SliceEndpoint, to_dict

_ALL: Final = "load-balancers"
_HOST_PORT: Final = "hostPort"
_METALLB: Final = "metallb"
_METALLB_POOLS: Final = "ipaddresspools.metallb.io"
_SERVICE: Final = "service"
_LEFT_TO_METALLB: Final = AddressDecision(
    "LeftToMetalLB",
    obstacle="MetalLB has removed Wherry's address, because it serves every Service without a "
    "loadBalancerClass: give MetalLB an IPAddressPool, or start it with --lb-class",
)


def _load_balancer_index(service: Service) -> tuple[str, ...]:
    return (_ALL,) if service.spec.type == "LoadBalancer" or condition_of(service) else ()


def _host_ports(pod: Pod) -> list[str]:
    containers = (*pod.spec.containers, *pod.spec.init_containers)
    ports = [f"{p.host_port}/{p.protocol}" for c in containers for p in c.ports if p.host_port]
    return ports if ports and pod.spec.node_name and not pod.finished else []


def _slice_service_index(piece: EndpointSlice) -> tuple[str]:
    return (f"{piece.metadata.namespace}/{piece.metadata.labels.get(SERVICE_NAME_LABEL)}",)


def _relevant_node_fields(node: Node) -> object:
    labels = [node.metadata.labels.get(each) for each in (EXCLUDE_LABEL, ENABLE_LABEL, POOL_LABEL)]
    return node.ready, node.status.addresses, labels


def _metallb_index(deployment: Deployment) -> tuple[str, ...]:
    return (_ALL,) if metallb_classes([deployment]) else ()


def _keys_on_change(facts: Callable[[Any], object]) -> Keys:
    """Return a key function that wakes the controller when `facts` of an object change."""

    def keys(_caches: Caches, old: Any, new: Any) -> Iterable[str]:
        before = (old and facts(old)) or None
        after = (new and facts(new)) or None
        return () if before == after else (_ALL,)

    return keys


def _slice_keys(caches: Caches, old: Any, new: Any) -> Iterable[str]:
    service = caches[SERVICE].get(*_slice_service_index(new or old))
    return (
        _load_balancer_index(service)
        if service and service.spec.external_traffic_policy == "Local"
        else ()
    )


class LoadBalancerController:
    """Assigns addresses to Services of type LoadBalancer, from a pool or from the nodes.

    `reserved_ports` and `reserved_addresses` are never given out; the ports add to those that the
    ConfigMap reserves.
    """

    name = "service-lb-controller"
    sources = (
        Source(SERVICE, _keys_on_change(lambda service: _load_balancer_index(service) and service)),
        Source(
            CONFIG_MAP,
            _keys_on_change(lambda c: c.metadata.key in (CONFIG_MAP_KEY, RECORD_KEY) and c.data),
        ),
        Source(NODE, _keys_on_change(_relevant_node_fields), delay_s=0.2),
        Source(POD, _keys_on_change(_host_ports)),
        Source(ENDPOINT_SLICE, _slice_keys),
        Source(DEPLOYMENT, _keys_on_change(lambda deployment: metallb_classes([deployment]))),
        Source(
            CUSTOM_RESOURCE_DEFINITION, _keys_on_change(lambda d: d.metadata.name == _METALLB_POOLS)
        ),
    )
    indices = (
        Index(SERVICE, _ALL, _load_balancer_index),
        Index(POD, _HOST_PORT, _host_ports),
        Index(ENDPOINT_SLICE, _SERVICE, _slice_service_index),
        Index(DEPLOYMENT, _METALLB, _metallb_index),
    )

    def __init__(
        self, reserved_ports: Collection[int] = (), reserved_addresses: Collection[str] = ()
    ) -> None:
        self._reserved_addresses = frozenset(reserved_addresses)
        self._reserved_ports = frozenset(reserved_ports)

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Allocate addresses to all LoadBalancer Services, and update their statuses."""
        if not env.current:
            return Result()
        services: list[Service] = sorted(
            env.caches[SERVICE].by_index(_ALL, key),
            key=lambda each: (each.metadata.creation_timestamp or "", each.metadata.key),
        )
        config: ConfigMap = env.caches[CONFIG_MAP].get(CONFIG_MAP_KEY) or ConfigMap()
        metallb = _installed_metallb(env.caches)
        try:
            settings = parse_settings(config.data, "none" if "" in metallb else NODES)
        except ValueError as error:
            return Result(list(_invalid_config_actions(config, str(error), services, env.now)))
        if not services:
            return Result()
        settings = replace(
            settings,
            reserved_ports=settings.reserved_ports | self._reserved_ports,
            reserved_addresses=self._reserved_addresses,
        )
        masters = [
            a for e in _service_endpoints(env.caches, "default/kubernetes") for a in e.addresses
        ]
        records = parse_records((env.caches[CONFIG_MAP].get(RECORD_KEY) or ConfigMap()).data)
        allocator = AddressAllocator(
            settings, services, env.caches[NODE].values(), masters, records
        )
        actions: list[Action] = []
        for service in services:
            chosen = _effective_class(service, settings, metallb=bool(metallb))
            if chosen in (POOL, NODES) and "" in metallb and _is_cleared_by_metallb(service):
                actions += _status_actions(service, _LEFT_TO_METALLB, env.now)
            elif chosen == POOL:
                actions += _status_actions(service, allocator.allocate_from_pool(service), env.now)
            elif chosen == NODES:
                actions += _status_actions(
                    service, _allocate_from_nodes(allocator, service, env.caches), env.now
                )
            elif condition_of(service):
                ours = {"loadBalancer": {"ingress": None}} if origin_of(service) else {}
                actions.append(_status_patch(service, [], ours))
        return Result(actions)


def _installed_metallb(caches: Caches) -> set[str]:
    """Return the load balancer classes that an installed MetalLB serves; empty without one.

    MetalLB's CustomResourceDefinition must exist too. Otherwise any user who may create a
    Deployment could take the addresses from all Services.
    """
    if caches[CUSTOM_RESOURCE_DEFINITION].get(_METALLB_POOLS) is None:
        return set()
    return metallb_classes(caches[DEPLOYMENT].by_index(_METALLB, _ALL))


def _is_cleared_by_metallb(service: Service) -> bool:
    """Tell whether a Service without a class has lost the address that this controller wrote.

    MetalLB removes each address that is in none of its pools, so writing it again would never end.
    """
    condition = condition_of(service)
    if condition is None or service.spec.load_balancer_class or addresses_of(service):
        return False
    return condition.status == "True" or condition.reason == _LEFT_TO_METALLB.reason


def _effective_class(
    service: Service, settings: LoadBalancerSettings, *, metallb: bool = True
) -> str:
    """Return the load balancer class that applies to a Service, with defaults resolved.

    Return "" if it is not of type LoadBalancer, or another controller has set its address.
    """
    if service.spec.type != "LoadBalancer" or (addresses_of(service) and not origin_of(service)):
        return ""
    if not metallb and is_metallb_class(service.spec.load_balancer_class or ""):
        return POOL
    is_ours = (service.spec.load_balancer_class or settings.default_class) in (NODES, POOL)
    if is_ours and (requested_pool(service) or pool_of_address(service, settings)):
        return POOL
    if OWNER_ANNOTATION in service.metadata.annotations and settings.default_class in (NODES, POOL):
        return service.spec.load_balancer_class or POOL
    unfit = settings.default_class == POOL and IPV4 not in service_ip_families(service)
    return service.spec.load_balancer_class or (NODES if unfit else settings.default_class)


def _invalid_config_actions(
    config: ConfigMap, error: str, services: Iterable[Service], now: float
) -> Iterator[Action]:
    """Report an invalid load balancer ConfigMap; Services keep the addresses that they have."""
    decision = AddressDecision("InvalidConfig", obstacle=f"ConfigMap {CONFIG_MAP_KEY}: {error}")
    yield Emit(reference(CONFIG_MAP, config.metadata), "Warning", decision.reason, error)
    for service in services:
        if not addresses_of(service) and _effective_class(service, LoadBalancerSettings()) in (
            NODES,
            POOL,
        ):
            yield from _status_actions(service, decision, now)


def _service_endpoints(caches: Caches, service: str) -> list[SliceEndpoint]:
    """Return a Service's endpoints, without the pods that have none of its named ports."""
    slices = caches[ENDPOINT_SLICE].by_index(_SERVICE, service)
    return [endpoint for each in slices if each.ports for endpoint in each.endpoints]


def _allocate_from_nodes(
    allocator: AddressAllocator, service: Service, caches: Caches
) -> AddressDecision:
    host_ports = {
        (port.protocol, port.port): {
            pod.spec.node_name
            for pod in caches[POD].by_index(_HOST_PORT, f"{port.port}/{port.protocol}")
            if not _service_selects_pod(service, pod)
        }
        for port in service.spec.ports
    }
    endpoints = _service_endpoints(caches, service.metadata.key)
    serving = {e.node_name for e in endpoints if e.node_name and e.conditions.ready is not False}
    return allocator.allocate_node_addresses(service, host_ports=host_ports, serving=serving)


def _service_selects_pod(service: Service, pod: Pod) -> bool:
    selector = service.spec.selector
    if not selector or service.metadata.namespace != pod.metadata.namespace:
        return False
    return selector.items() <= pod.metadata.labels.items()


def _status_actions(service: Service, decision: AddressDecision, now: float) -> Iterator[Action]:
    """Yield the Service's status patch and Events for `decision`; no patch if nothing changed.

    Proxies program only the ports that the status lists. Otherwise a Service that has the nodes'
    addresses could change its port to 22, and would get ssh's connections until the next pass.
    """
    errors = dict.fromkeys(decision.refused, "wherry.io/PortConflict")
    ports = [
        PortStatus(port=p.port, protocol=p.protocol, error=errors.get((p.protocol, p.port)))
        for p in service.spec.ports
    ]
    status = "False" if decision.obstacle else "True"
    message = decision.obstacle or message_for(decision.addresses)
    old = condition_of(service) or Condition()
    listed = [each.ports for each in service.status.load_balancer.ingress]
    same = (old.reason, old.message) == (decision.reason, message)
    ref = reference(SERVICE, service.metadata)
    if decision.unmet:
        yield Emit(ref, "Warning", "AllocationFailed", f"loadBalancerIPs: {decision.unmet}")
    if same and listed == [ports] * len(decision.addresses):
        return
    new = conditions.to_json(conditions.condition(CONDITION, status, decision.reason, message, now))
    new["lastTransitionTime"] = conditions.transition_time(old, status, now)
    written = null_free(msgspec.to_builtins(ports))
    ingress = [{"ip": each, "ipMode": "VIP", "ports": written} for each in decision.addresses]
    yield _status_patch(service, [new], {"loadBalancer": {"ingress": ingress or None}})
    if problem := decision.obstacle or "; ".join(decision.refused.values()):
        text = f"Error syncing load balancer: {problem}"
        yield Emit(ref, "Warning", "SyncLoadBalancerFailed", text)
    else:
        yield Emit(ref, "Normal", "EnsuredLoadBalancer", "Ensured load balancer")


def _status_patch(service: Service, own: list[Json], status: Json) -> Patch:
    meta = service.metadata
    others = to_dict(conditions.without(service.status.conditions, CONDITION))
    body = {"status": {**status, "conditions": [*others, *own] or None}}
    return Patch(SERVICE, meta.namespace, meta.name, body, "status", revision=meta.resource_version)
