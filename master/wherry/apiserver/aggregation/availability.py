"""The condition Available of an APIService, with kube-aggregator's reasons and messages. Pure."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from wherry.api import Object
from wherry.api.conditions import transition_time
from wherry.api.objects import EndpointSlice, Service
from wherry.apiserver.tunnel.proxy.target import ready_from_slices


class Availability(NamedTuple):
    """The result of checking an APIService's server, for the condition Available."""

    reason: str
    message: str
    available: bool = False


PASSED: Final = Availability("Passed", "all checks passed", available=True)
LOCAL: Final = Availability("Local", "Local APIServices are always available", available=True)
SHADOWED: Final = Availability(
    "ServedLocally", "the API server serves this group and version itself, and forwards nothing"
)


def service_problem(
    reference: Object, service: Service | None, slices: Sequence[EndpointSlice]
) -> Availability | None:
    """Return why an APIService's Service is unusable, None if it has a ready endpoint."""
    namespace = reference.get("namespace", "")
    number = reference.get("port", 443)
    named = f'service/{reference.get("name", "")} in "{namespace}"'
    if service is None:
        return Availability("ServiceNotFound", f"{named} is not present")
    if service.spec.type == "ExternalName":
        return None
    port = next((port.name for port in service.spec.ports if port.port == number), None)
    if port is None:
        return Availability("ServicePortError", f"{named} is not listening on port {number}")
    if not slices:
        return Availability("EndpointsNotFound", f"cannot find endpointslices for {named}")
    if not ready_from_slices(slices, port, namespace, pods_only=False):
        why = f'endpointslices for {named} have no addresses with port name "{port}"'
        return Availability("MissingEndpoints", why)
    return None


def with_available_condition(api_service: Object, found: Availability, now: float) -> Object:
    """Return the APIService with its condition Available set to `found`; others are kept."""
    conditions = list(api_service.get("status", {}).get("conditions", ()))
    types = [each.get("type") for each in conditions]
    old = conditions.pop(types.index("Available")) if "Available" in types else {}
    new = {
        "type": "Available",
        "status": str(found.available),
        "lastTransitionTime": transition_time(old, str(found.available), now),
        "reason": found.reason,
        "message": found.message,
    }
    return (
        api_service if new == old else {**api_service, "status": {"conditions": [new, *conditions]}}
    )
