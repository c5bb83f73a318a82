"""The condition `DisruptionTarget`: why the cluster itself ends a pod. Pure.

A Job's `podFailurePolicy` uses it to tell a disrupted pod from one that failed by itself. If no
deletion follows the condition, it is set to False, so that it excuses no later failure. Source:
kubernetes `pkg/controller/podgc`, `pkg/controller/tainteviction`, `pkg/controller/disruption`.
"""

from collections.abc import Sequence
from typing import Any, Final

from msgspec.structs import replace

from wherry.api.conditions import condition, find, with_condition
from wherry.api.kinds import POD
from wherry.api.objects import Condition, Pod
from wherry.api.times import parse_time
from wherry.control.framework import Caches, Environment, Index, Patch, Result, Source
from wherry.controllers.views import to_dict

TARGET: Final = "DisruptionTarget"
STALE_S: Final = 120.0


def disruption_target_patch(
    pod: Pod, why: tuple[str, str] | None, now: float, *, failed: bool = False
) -> Patch:
    """Return the patch that sets a pod's DisruptionTarget condition.

    Args:
        pod: A pod that is about to be deleted.
        why: Reason and message; None where its own user deletes it.
        now: The current time, in epoch seconds.
        failed: Whether no agent is left that could say how the pod ended; then it has failed.
    """
    conditions = list(pod.status.conditions)
    old = find(conditions, TARGET)
    if why is not None and (old is None or old.status != "True"):
        new = condition(TARGET, "True", *why, now)
        new = replace(new, observed_generation=pod.metadata.generation)
        conditions = with_condition(conditions, new)
    return _conditions_patch(pod, conditions, failed=failed)


def _conditions_patch(pod: Pod, conditions: Sequence[Condition], *, failed: bool = False) -> Patch:
    plain = [
        {k: v for k, v in to_dict(c).items() if v and k != "lastUpdateTime"} for c in conditions
    ]
    body: dict[str, Any] = {"conditions": plain}
    if failed:
        body["phase"] = "Failed"
    meta = pod.metadata
    return Patch(
        POD,
        meta.namespace,
        meta.name,
        {"status": body},
        subresource="status",
        uid=meta.uid,
        revision=meta.resource_version,
    )


def reconcile(pod: Pod, now: float) -> Result:
    """Reset a pod's DisruptionTarget condition if no deletion has followed within 2 minutes."""
    due = _condition_expiry_time(pod)
    if due is None:
        return Result()
    if due > now:
        return Result(again_s=due - now)
    reset = condition(TARGET, "False", "", "", now)
    return Result([_conditions_patch(pod, with_condition(pod.status.conditions, reset))])


def _condition_expiry_time(pod: Pod) -> float | None:
    """Return the epoch time at which the pod's DisruptionTarget condition is stale, or None.

    A condition set by the node's agent never is, because the agent ends pods without deleting them.
    """
    for c in pod.status.conditions:
        if c.type == TARGET and c.status == "True" and c.reason != "TerminationByKubelet":
            since = parse_time(c.last_transition_time) if c.last_transition_time else 0.0
            return since + STALE_S if pod.active else None
    return None


def _disruption_target_keys(_caches: Caches, _old: Pod | None, new: Pod | None) -> Sequence[str]:
    return () if new is None or _condition_expiry_time(new) is None else (new.metadata.key,)


class StaleDisruptionController:
    """Resets the DisruptionTarget condition of pods that were not deleted after all."""

    name = "stale-pod-disruption-controller"
    sources = (Source(POD, _disruption_target_keys),)
    indices: tuple[Index, ...] = ()

    async def reconcile(self, key: str, env: Environment) -> Result:
        pod: Pod | None = env.caches[POD].get(key)
        return Result() if pod is None or not env.current else reconcile(pod, env.now)
