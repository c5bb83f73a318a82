"""The eviction subresource of pods: checks and charges the pod's PodDisruptionBudget. Pure.

    finished, pending or going already       -> deleted; no budget is asked
    one budget, with disruptions left        -> deleted, and one disruption fewer
    one budget, not healthy, policy allows   -> deleted; it was not counted on
    one budget, nothing left                 -> 429, with the cause DisruptionBudget
    several budgets                          -> 500: upstream cannot do that either

Source: kubernetes `pkg/registry/core/pod/storage/eviction.go`. Here one transaction writes the
budget and the pod, so a budget is never charged for a pod that stays.
"""

from collections.abc import Iterable

import msgspec

from wherry.api import Object
from wherry.api.conditions import transition_time
from wherry.api.errors import (
    Cause,
    StatusError,
    TooManyRequestsError,
    UnclassifiedError,
)
from wherry.api.kinds import POD_DISRUPTION_BUDGET
from wherry.api.objects import LabelSelector, View
from wherry.api.times import format_time
from wherry.apiserver import status_errors
from wherry.apiserver.cache.entry_codec import CacheEntry
from wherry.kinds.catalogue import BUILT_IN

BUDGETS = BUILT_IN[POD_DISRUPTION_BUDGET]
_CAUSE = "DisruptionBudget"
_REFUSAL = "Cannot evict pod as it would violate the pod's disruption budget."
_SEVERAL = (
    "This pod has more than one PodDisruptionBudget, which the eviction subresource does not "
    "support."
)
_RETRY_S = 10
_MAX_DISRUPTED = 2000
"""Evictions that the controller has not confirmed yet."""


class _PdbSpec(View, frozen=True, kw_only=True):
    selector: LabelSelector | None = None


class _PodDisruptionBudget(View, frozen=True, kw_only=True):
    spec: _PdbSpec = _PdbSpec()


_decode_budget = msgspec.json.Decoder(_PodDisruptionBudget).decode


def can_ignore_pdb(pod: Object) -> bool:
    """Tell whether a pod's eviction ignores PodDisruptionBudgets: ended, Pending or terminating."""
    phase = pod.get("status", {}).get("phase", "")
    return bool(pod["metadata"].get("deletionTimestamp")) or phase in (
        "Succeeded",
        "Failed",
        "Pending",
    )


def find_matching_pdb(budgets: Iterable[CacheEntry], pod: Object) -> CacheEntry | None:
    """Return the PodDisruptionBudget whose selector matches the pod, None if none does.

    Raises:
        UnclassifiedError: there are several.
    """
    labels = pod["metadata"].get("labels", {})
    found = [entry for entry in budgets if _pdb_selects(entry, labels)]
    if len(found) > 1:
        raise UnclassifiedError(_SEVERAL)
    return found[0] if found else None


def _pdb_selects(entry: CacheEntry, labels: dict[str, str]) -> bool:
    """Tell whether a PodDisruptionBudget's selector matches `labels`.

    As policy/v1 has it, an empty selector matches every pod, and an absent one none.
    """
    selector = _decode_budget(entry.object).spec.selector
    return selector is not None and selector.compiled().matches(labels)


def charge_eviction_to_pdb(budget: Object, pod: Object, *, now: float) -> Object:
    """Return the PodDisruptionBudget with the pod's eviction charged to its status.

    Return `budget` itself if the pod is not ready and may be evicted without a charge.

    Raises:
        TooManyRequestsError: the budget does not allow the eviction now.
        ForbiddenError: `disruptionsAllowed` is negative, or `disruptedPods` is too large.
    """
    if not _is_pod_ready(pod) and _allows_unhealthy_eviction(budget):
        return budget
    meta = budget["metadata"]
    status = budget.get("status", {})
    name = meta["name"]
    left = status.get("disruptionsAllowed", 0)
    disrupted = status.get("disruptedPods", {})
    if status.get("observedGeneration", 0) < meta.get("generation", 0):
        text = f"The disruption budget {name} is still being processed by the server."
        raise _eviction_refused_error(text, retry_after_s=_RETRY_S)
    if left < 0:
        raise _pdb_forbidden_error(name, "pdb disruptions allowed is negative")
    if len(disrupted) > _MAX_DISRUPTED:
        why = "DisruptedPods map too big - too many evictions not confirmed by PDB controller"
        raise _pdb_forbidden_error(name, why)
    if left == 0:
        raise _eviction_refused_error(_budget_exhausted_message(name, status))
    new = {
        **status,
        "disruptionsAllowed": left - 1,
        "disruptedPods": {**disrupted, pod["metadata"]["name"]: format_time(now)},
    }
    if left == 1:
        new["conditions"] = _insufficient_pods_conditions(status, now)
    return {**budget, "status": new}


def _budget_exhausted_message(name: str, status: Object) -> str:
    """Return the message that explains why a PodDisruptionBudget allows no eviction."""
    told = _disruption_allowed_condition(status)
    if (told.get("status"), told.get("reason")) == ("False", "SyncFailed"):
        return (
            f"The disruption budget {name} does not allow evicting pods currently because it "
            f"failed sync: {told.get('message', '')}"
        )
    return (
        f"The disruption budget {name} needs {status.get('desiredHealthy', 0)} healthy pods "
        f"and has {status.get('currentHealthy', 0)} currently"
    )


def _disruption_allowed_condition(status: Object) -> Object:
    """Return a PodDisruptionBudget's condition DisruptionAllowed, {} if it has none."""
    conditions: list[Object] = status.get("conditions", [])
    return next((c for c in conditions if c.get("type") == "DisruptionAllowed"), {})


def _allows_unhealthy_eviction(budget: Object) -> bool:
    if budget.get("spec", {}).get("unhealthyPodEvictionPolicy") == "AlwaysAllow":
        return True
    status = budget.get("status", {})
    wanted: int = status.get("desiredHealthy", 0)
    healthy: int = status.get("currentHealthy", 0)
    return 0 < wanted <= healthy


def _is_pod_ready(pod: Object) -> bool:
    conditions = pod.get("status", {}).get("conditions", ())
    return any(c.get("type") == "Ready" and c.get("status") == "True" for c in conditions)


def _insufficient_pods_conditions(status: Object, now: float) -> list[Object]:
    """Return a PodDisruptionBudget's conditions with DisruptionAllowed set to False."""
    before = status.get("conditions", [])
    old = _disruption_allowed_condition(status)
    condition = {
        "type": "DisruptionAllowed",
        "status": "False",
        "reason": "InsufficientPods",
        "message": old.get("message", ""),
        "observedGeneration": status.get("observedGeneration", 0),
        "lastTransitionTime": transition_time(old, "False", now),
    }
    return [*(c for c in before if c.get("type") != "DisruptionAllowed"), condition]


def _eviction_refused_error(why: str, *, retry_after_s: int = 0) -> StatusError:
    causes = [Cause(_CAUSE, why)]
    return TooManyRequestsError(_REFUSAL, causes=causes, retry_after_s=retry_after_s)


def _pdb_forbidden_error(name: str, why: str) -> StatusError:
    return status_errors.forbidden(BUDGETS, name, why)


def with_disruption_target(pod: Object, *, now: float) -> Object:
    """Return the pod with the condition DisruptionTarget."""
    status = pod.get("status", {})
    others = [c for c in status.get("conditions", ()) if c.get("type") != "DisruptionTarget"]
    condition = {
        "type": "DisruptionTarget",
        "status": "True",
        "reason": "EvictionByEvictionAPI",
        "message": "Eviction API: evicting",
        "lastTransitionTime": format_time(now),
    }
    return {**pod, "status": {**status, "conditions": [*others, condition]}}
