"""Topology hints: which zone or node each endpoint of a Service should serve. Pure.

`spec.trafficDistribution` gives each endpoint to its own zone, with PreferSameNode also to its own
node. The annotation `service.kubernetes.io/topology-mode: Auto` instead gives each zone a part of
the endpoints that fits its share of the CPU:

    zone a has 8 of 12 cores and 2 endpoints, zone b has 4 cores and 4 endpoints
      desired        a 4, b 2
      hints          a keeps its 2 and gets 2 of those in zone b

Proxies ignore the hints of a Service unless every ready endpoint has one.
Source: kubernetes `staging/src/k8s.io/endpointslice`, `topologycache` and `trafficdist`.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from wherry.api import Json
from wherry.api.objects import Node, Service
from wherry.api.quantity import cpu_millicores

ZONE: Final = "topology.kubernetes.io/zone"
_ANNOTATIONS: Final = (
    "service.kubernetes.io/topology-aware-hints",
    "service.kubernetes.io/topology-mode",
)
_MASTER_LABELS: Final = ("node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master")
_OVERLOAD: Final = 0.2
"""How much more than its share of the traffic an endpoint may get."""
SAME_NODE: Final = "PreferSameNode"
_CLOSE: Final = ("PreferClose", "PreferSameZone", SAME_NODE)
_FEW_NODES: Final = (
    "Insufficient Node information: allocatable CPU or zone not specified on one or more nodes"
)
_NO_ZONE: Final = "One or more endpoints do not have a zone specified"
_FEW_ENDPOINTS: Final = "Insufficient number of endpoints"
_OVERLOADED: Final = (
    "Unable to allocate minimum required endpoints to each zone without exceeding overload "
    "threshold"
)


@dataclass(frozen=True, slots=True)
class ZoneAllocation:
    """The least, most and ideal number of a Service's endpoints to hint to one zone."""

    minimum: int
    maximum: int
    desired: float


def is_topology_mode_auto(service: Service) -> bool:
    """Tell whether the Service's topology mode annotation is Auto.

    The older `topology-aware-hints` takes precedence over `topology-mode`.
    """
    notes = service.metadata.annotations
    value = next((notes[name] for name in _ANNOTATIONS if name in notes), "")
    return value in ("Auto", "auto")


def add_traffic_distribution_hints(service: Service, endpoints: Iterable[Json]) -> None:
    """Add the hints that `trafficDistribution` asks for."""
    distribution = service.spec.traffic_distribution
    if distribution not in _CLOSE:
        return
    for endpoint in filter(_is_endpoint_ready, endpoints):
        hints = {}
        if "zone" in endpoint:
            hints["forZones"] = [{"name": endpoint["zone"]}]
        if distribution == SAME_NODE and "nodeName" in endpoint:
            hints["forNodes"] = [{"name": endpoint["nodeName"]}]
        if hints:
            endpoint["hints"] = hints


def zone_cpu_shares(nodes: Iterable[Node]) -> dict[str, float]:
    """Return each zone's fraction of the allocatable CPU of ready nodes, masters excluded.

    Return {} if a node lacks a zone or CPU, or if there is only one zone.
    """
    cores: Counter[str] = Counter()
    for node in nodes:
        labels = node.metadata.labels
        if not node.ready or any(label in labels for label in _MASTER_LABELS):
            continue
        zone = labels.get(ZONE)
        cpu = cpu_millicores(node.status.allocatable.get("cpu", "0"))
        if not zone or not cpu:
            return {}
        cores[zone] += cpu
    return {zone: cpu / cores.total() for zone, cpu in cores.items()} if len(cores) > 1 else {}


def allocate_to_zones(count: int, shares: Mapping[str, float]) -> dict[str, ZoneAllocation] | str:
    """Divide `count` endpoints among zones by CPU share, or return upstream's error message."""
    if not shares:
        return _FEW_NODES
    counts = f"({count} endpoints, {len(shares)} zones)"
    if len(shares) > count:
        return f"{_FEW_ENDPOINTS} {counts}"
    least = {zone: math.ceil(share * count / (1 + _OVERLOAD)) for zone, share in shares.items()}
    spare = count - sum(least.values())
    if spare < 0:
        return f"{_OVERLOADED} {counts}"
    return {
        zone: ZoneAllocation(least[zone], least[zone] + spare, max(share * count, least[zone]))
        for zone, share in shares.items()
    }


def add_hints_by_cpu_share(
    slices: Sequence[tuple[Sequence[Json], Sequence[Json]]], shares: Mapping[str, float]
) -> str:
    """Add zone hints to endpoints by CPU share; return "" or the reason why none were added.

    Args:
        slices: The endpoints of each slice, and what the slice has now. One that changes in nothing
            else keeps its hints if they still fit, because every proxy reads each slice that
            changes.
        shares: See `zone_cpu_shares`.
    """
    ready = [[e for e in new if _is_endpoint_ready(e)] for new, _ in slices]
    allocations = allocate_to_zones(sum(map(len, ready)), shares)
    if isinstance(allocations, str):
        return allocations
    if any("zone" not in e for each in ready for e in each):
        return _NO_ZONE
    given: Counter[str] = Counter()
    free: list[Json] = []
    for endpoints, (new, old) in zip(ready, slices, strict=True):
        kept = _reusable_hints(new, old, given, allocations)
        for endpoint in endpoints:
            zone = kept.get(endpoint["addresses"][0]) or endpoint["zone"]
            endpoint["hints"] = {"forZones": [{"name": zone}]}
            given[zone] += 1
        free += [] if kept else endpoints
    gives, gets = _rebalance_hints(allocations, given)
    for endpoint in free:
        zone = endpoint["zone"]
        if gives[zone] and gets:
            endpoint["hints"] = {"forZones": [{"name": gets.pop()}]}
            gives[zone] -= 1
    return ""


def _is_endpoint_ready(endpoint: Json) -> bool:
    return bool(endpoint["conditions"]["ready"])


def _reusable_hints(
    new: Sequence[Json],
    old: Sequence[Json],
    given: Mapping[str, int],
    allocations: Mapping[str, ZoneAllocation],
) -> dict[str, str]:
    """Return a slice's existing zone hints by address if they can be kept, otherwise {}.

    They can be kept if nothing else changed from `old` to `new`, and no zone would exceed its
    maximum with the hints already `given`.
    """
    if [{k: v for k, v in e.items() if k != "hints"} for e in old] != list(new):
        return {}
    zones: dict[str, str] = {}
    for endpoint in filter(_is_endpoint_ready, old):
        named = endpoint.get("hints", {}).get("forZones") or [{"name": ""}]
        zones[endpoint["addresses"][0]] = named[0]["name"]
    for zone, count in Counter(zones.values()).items():
        if zone not in allocations or count + given.get(zone, 0) > allocations[zone].maximum:
            return {}
    return zones


def _rebalance_hints(
    allocations: Mapping[str, ZoneAllocation], given: Mapping[str, int]
) -> tuple[dict[str, int], list[str]]:
    """Balance zone hints: return how many endpoints each zone gives up, and their new zones."""
    surplus = {
        zone: given.get(zone, 0) - (allocations[zone].desired if zone in allocations else 0.0)
        for zone in {*allocations, *given}
    }
    gives: dict[str, int] = defaultdict(int)
    gets: list[str] = []
    while True:
        giver = max(sorted(surplus), key=lambda zone: surplus[zone])
        getter = min(sorted(surplus), key=lambda zone: surplus[zone])
        much = surplus[giver]
        little = -surplus[getter]
        if min(much, little) < 0.5 or max(much, little) < 1:
            return gives, gets
        gives[giver] += 1
        gets.append(getter)
        surplus[giver] -= 1
        surplus[getter] += 1
