"""ObjectBounds: refuses objects whose cost for shared processes is a product of their lists.

A megabyte holds 20,000 ports or 30,000 addresses, and a Service with half of each would need 150
million rules on every node. The bounds lie above what real manifests have (docs/limits.md). An
object that is beyond one already may be changed in any way that does not make it worse.
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from wherry.api import Object, kinds
from wherry.api.gateway import GRPC_ROUTE, HTTP_ROUTE
from wherry.api.kinds import Kind
from wherry.apiserver.admission.chain import AdmissionAttempt, AdmissionOperation, AdmissionPlugin
from wherry.apiserver.admission.object_reader import AdmissionView

_SOURCE_RANGES: Final = "service.beta.kubernetes.io/load-balancer-source-ranges"


class _ObjectBound(NamedTuple):
    measure: Callable[[Object], int]
    most: int
    what: str


def count_service_rules(service: Object) -> int:
    """Return a Service's ports times its addresses and source ranges, the cluster IP included."""
    spec = service.get("spec", {})
    annotated = service["metadata"].get("annotations", {}).get(_SOURCE_RANGES, "")
    ranges = spec.get("loadBalancerSourceRanges") or annotated.replace(",", " ").split()
    return len(spec.get("ports", ())) * (1 + len(spec.get("externalIPs", ())) + len(ranges))


def _count_network_policy_rules(policy: Object) -> int:
    spec = policy.get("spec", {})
    most = 0
    for direction, side in (("ingress", "from"), ("egress", "to")):
        rules = spec.get(direction, ())
        ports = sum(len(rule.get("ports", ())) for rule in rules)
        peers = [peer for rule in rules for peer in rule.get(side, ())]
        holes = sum(len(peer.get("ipBlock", {}).get("except", ())) for peer in peers)
        most = max(most, ports * (len(peers) + holes))
    return most


def _count_containers(pod: Object) -> int:
    spec = pod.get("spec", {})
    return sum(len(spec.get(name, ())) for name in ("containers", "initContainers"))


def _count_json_values(value: Any) -> int:
    if isinstance(value, dict):
        return 1 + sum(map(_count_json_values, value.values()))
    return 1 + sum(map(_count_json_values, value)) if isinstance(value, list) else 1


_BOUNDS: Final = {
    kinds.SERVICE: _ObjectBound(
        count_service_rules, 12_000, "combinations of port, address and source range"
    ),
    kinds.NETWORK_POLICY: _ObjectBound(
        _count_network_policy_rules, 100_000, "combinations of port and peer"
    ),
    kinds.POD: _ObjectBound(_count_containers, 250, "containers"),
}
_OF_ROUTES: Final = _ObjectBound(
    lambda obj: _count_json_values(obj.get("spec")), 10_000, "values in its spec"
)
"""The mesh checks its kinds by admission policies, whose memory grows by 10 KB for each value."""
_ROUTES: Final = {
    ("networking.istio.io", "virtualservices"),
    ("networking.istio.io", "destinationrules"),
    ("security.istio.io", "authorizationpolicies"),
    ("security.istio.io", "peerauthentications"),
    (HTTP_ROUTE.group, HTTP_ROUTE.plural),
    (GRPC_ROUTE.group, GRPC_ROUTE.plural),
}


def _bound_for_kind(kind: Kind) -> _ObjectBound | None:
    return _OF_ROUTES if (kind.group, kind.plural) in _ROUTES else _BOUNDS.get(kind)


class ObjectBounds(AdmissionPlugin):
    """Refuses a write that takes an object beyond its kind's bound, or further beyond it."""

    def handles(self, operation: AdmissionOperation, kind: Kind, subresource: str) -> bool:
        writes = (
            operation in (AdmissionOperation.CREATE, AdmissionOperation.UPDATE) and not subresource
        )
        return writes and _bound_for_kind(kind) is not None

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        if bound := _bound_for_kind(attempt.request.resource.kind):
            count = bound.measure(attempt.object)
            if count > bound.most and (attempt.old is None or count > bound.measure(attempt.old)):
                raise attempt.forbidden_error(
                    f"it has {count} {bound.what}, and the maximum is {bound.most}. Split it"
                )
