"""Marks ServiceCIDRs as Ready, and holds back the deletion of one that Services need. Pure.

The API server gives out an address of a ServiceCIDR only in a transaction that finds the
ServiceCIDR unchanged. Once it is being deleted, a list of the Services therefore shows all that
will ever need it.

The ServiceCIDR `kubernetes` is left to the API server, whose flag keeps those ranges in use.
Source: kubernetes `pkg/controller/servicecidrs`.
"""

from collections.abc import Iterable
from typing import Any, Final

from wherry.api import conditions
from wherry.api.kinds import SERVICE, SERVICE_CIDR
from wherry.api.objects import Condition
from wherry.api.objects.service_cidr import ServiceCIDR, is_allocatable_ip
from wherry.control.framework import NOTHING, Caches, Environment, Patch, Result, Source, own_key
from wherry.control.guarded import patch, patch_status, remove_finalizer

FINALIZER: Final = "networking.k8s.io/service-cidr-finalizer"
_READY: Final = ("True", "", "Kubernetes Service CIDR is ready")
_IN_USE: Final = (
    "False",
    "Terminating",
    "There are still IPAddresses referencing the ServiceCIDR, please remove them or create a new "
    "ServiceCIDR",
)
_RECHECK_S: Final = 60.0
"""How often a ServiceCIDR in use is checked again: a Service may go without ever appearing in
the cache."""


def _terminating_cidr_keys(caches: Caches, _old: Any, _new: Any) -> Iterable[str]:
    return [each.metadata.name for each in caches[SERVICE_CIDR].values() if each.metadata.deleting]


class ServiceCIDRController:
    """Marks ServiceCIDRs as Ready, and keeps their finalizer while Services use them."""

    name = "service-cidr-controller"
    indices = ()
    sources = (
        Source(SERVICE_CIDR, own_key),
        Source(SERVICE_CIDR, _terminating_cidr_keys),
        Source(SERVICE, _terminating_cidr_keys, delay_s=1.0),
    )

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Give the ServiceCIDR `key` its finalizer and Ready condition, or let its deletion end.

        The finalizer is removed once no Service needs the range.
        """
        cidr: ServiceCIDR | None = env.caches[SERVICE_CIDR].get(key)
        if cidr is None or cidr.is_default or not env.current:
            return NOTHING
        meta = cidr.metadata
        if meta.deleting:
            if FINALIZER not in meta.finalizers:
                return NOTHING
            if await _is_still_in_use(cidr, env):
                return Result(_ready_condition_patches(cidr, _IN_USE, env.now), again_s=_RECHECK_S)
            return Result([remove_finalizer(SERVICE_CIDR, meta, FINALIZER)])
        if FINALIZER not in meta.finalizers:
            body = {"metadata": {"finalizers": [*meta.finalizers, FINALIZER]}}
            return Result([patch(SERVICE_CIDR, meta, body)])
        return Result(_ready_condition_patches(cidr, _READY, env.now))


async def _is_still_in_use(cidr: ServiceCIDR, env: Environment) -> bool:
    """Tell whether a Service has a clusterIP in `cidr` that no undeleted ServiceCIDR covers."""
    own = cidr.networks
    lasting = [
        network
        for other in env.caches[SERVICE_CIDR].values()
        if not other.metadata.deleting
        for network in other.networks
    ]
    return any(
        any(is_allocatable_ip(n, address) for n in own)
        and not any(is_allocatable_ip(n, address) for n in lasting)
        for service in await env.fetch_objects(SERVICE, "")
        for address in service["spec"].get("clusterIPs", ())
        if address not in ("", "None")
    )


def _ready_condition_patches(
    cidr: ServiceCIDR, state: tuple[str, str, str], now: float
) -> list[Patch]:
    """Return the patch that sets Ready to `state` (status, reason, message); [] if it is so."""
    status, reason, message = state
    old = conditions.find(cidr.status.conditions, "Ready")
    if old is not None and (old.status, old.reason, old.message) == state:
        return []
    since = conditions.transition_time(old, status, now)
    new = Condition(
        type="Ready", status=status, reason=reason, message=message, last_transition_time=since
    )
    kept = conditions.without(cidr.status.conditions, "Ready")
    listed = [{"reason": "", "message": ""} | conditions.to_json(each) for each in (*kept, new)]
    return [patch_status(SERVICE_CIDR, cidr.metadata, {"conditions": listed})]
