"""The rules that limit how far and how fast an autoscaler follows its metrics. Pure.

    asked for -> stabilisation window -> rate, minimum and maximum -> replicas

*Stabilisation*: the autoscaler remembers what was asked for, and scales down only to the highest
number of the last five minutes (`scaleDown.stabilizationWindowSeconds`); with `scaleUp`'s window,
up only to the lowest. *Rate*: `policies` bound the change within a period. Example: 10 replicas, of
which 4 were added 20 s ago, and `value: 5, periodSeconds: 60`: the minute began with 6, so 11 are
allowed. If it is not known how many were added in the period, the policy allows no more until it is
over.

Without `behavior` an autoscaler may double the replicas, or go to 4, in one step.
Source: kubernetes `pkg/controller/podautoscaler/horizontal.go`.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from wherry.controllers.autoscaler.views import AutoscalerSpec, Behavior, ScalingPolicy

_FACTOR: Final = 2
_AT_LEAST: Final = 4
"""Replicas that are always allowed in one step without `behavior`."""


class Recommendation(NamedTuple):
    """The replicas that the metrics asked for at one time, before the scaling rules."""

    replicas: int
    at: float


class ScaleEvent(NamedTuple):
    """A past scaling: `by` replicas added (negative: removed; None: unknown) at time `at`."""

    by: int | None
    at: float


class ConditionReason(NamedTuple):
    """The `reason` and `message` of an autoscaler's condition."""

    reason: str
    message: str


@dataclass(frozen=True, slots=True)
class AllowedReplicas:
    """The replicas that the rules allow.

    `able` and `limited` are for the conditions AbleToScale and ScalingLimited; `is_limited` tells
    whether the rate, the minimum or the maximum changed the number.
    """

    replicas: int
    able: ConditionReason
    limited: ConditionReason
    is_limited: bool


_READY: Final = ConditionReason("ReadyForNewScale", "recommended size matches current size")
_IN_RANGE: Final = ConditionReason(
    "DesiredWithinRange", "the desired count is within the acceptable range"
)
_TOO_FEW: Final = ConditionReason(
    "TooFewReplicas", "the desired replica count is less than the minimum replica count"
)
_TOO_MANY: Final = ConditionReason(
    "TooManyReplicas", "the desired replica count is more than the maximum replica count"
)
_UP_RATE: Final = ConditionReason(
    "ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate"
)
_DOWN_RATE: Final = ConditionReason(
    "ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate"
)
_HELD_UP: Final = ConditionReason(
    "ScaleDownStabilized",
    (
        "recent recommendations were higher than current one, applying the highest recent "
        "recommendation"
    ),
)
_HELD_DOWN: Final = ConditionReason(
    "ScaleUpStabilized",
    "recent recommendations were lower than current one, applying the lowest recent recommendation",
)


def apply_scaling_rules(
    spec: AutoscalerSpec,
    recommended: int,
    *,
    current: int,
    recent: Sequence[Recommendation],
    changes: Sequence[ScaleEvent],
    window_s: float,
    now: float,
) -> AllowedReplicas:
    """Apply stabilization, rate limits, `minReplicas` and `maxReplicas` to the count `recommended`.

    Args:
        spec: The autoscaler's spec; `current` is not 0 and within its minimum and maximum.
        recommended: Replicas that the metrics ask for.
        current: The workload's present `.spec.replicas`.
        recent: Earlier recommendations.
        changes: What the autoscaler did earlier.
        window_s: Stabilisation window for scaling down where `behavior` has none.
        now: The current time, in epoch seconds.
    """
    if spec.behavior is None:
        steady = max([recommended, *(r.replicas for r in recent if r.at >= now - window_s)])
        able = _READY if steady == recommended else _HELD_UP
        bounded, limited = _apply_default_limits(spec, steady, current)
    else:
        steady = _apply_stabilization(spec.behavior, recommended, current, recent, window_s, now)
        held = _HELD_DOWN if recommended >= current else _HELD_UP
        able = _READY if steady == recommended else held
        bounded, limited = _apply_rate_policies(spec, spec.behavior, steady, current, changes, now)
    return AllowedReplicas(bounded, able, limited, bounded != steady)


def _apply_default_limits(
    spec: AutoscalerSpec, wanted: int, current: int
) -> tuple[int, ConditionReason]:
    most = max(_FACTOR * current, _AT_LEAST)
    why = _UP_RATE
    if spec.max_replicas <= most:
        most = spec.max_replicas
        why = _TOO_MANY
    if wanted < spec.min_replicas:
        return spec.min_replicas, _TOO_FEW
    return (most, why) if wanted > most else (wanted, _IN_RANGE)


def _apply_stabilization(
    behavior: Behavior,
    recommended: int,
    current: int,
    recent: Sequence[Recommendation],
    window_s: float,
    now: float,
) -> int:
    """Return the replica count nearest to `current` that both stabilization windows allow."""
    up_s = behavior.scale_up.stabilization_window_seconds or 0
    own_s = behavior.scale_down.stabilization_window_seconds
    down_s = window_s if own_s is None else own_s
    lowest = min([recommended, *(r.replicas for r in recent if r.at > now - up_s)])
    highest = max([recommended, *(r.replicas for r in recent if r.at > now - down_s)])
    return min(max(current, lowest), highest)


def _apply_rate_policies(
    spec: AutoscalerSpec,
    behavior: Behavior,
    wanted: int,
    current: int,
    changes: Sequence[ScaleEvent],
    now: float,
) -> tuple[int, ConditionReason]:
    if wanted > current:
        most = _scale_up_limit(behavior, current, changes, now)
        why = _UP_RATE
        if spec.max_replicas <= most:
            most = spec.max_replicas
            why = _TOO_MANY
        if wanted > most:
            return most, why
    elif wanted < current:
        least = _scale_down_limit(behavior, current, changes, now)
        why = _DOWN_RATE
        if spec.min_replicas >= least:
            least = spec.min_replicas
            why = _TOO_FEW
        if wanted < least:
            return least, why
    return wanted, _IN_RANGE


def _scale_up_limit(
    behavior: Behavior, current: int, changes: Sequence[ScaleEvent], now: float
) -> int:
    """Return the most replicas that the `scaleUp` policies allow, at least `current`."""
    rules = behavior.scale_up
    if rules.select_policy == "Disabled" or not rules.policies:
        return current
    limits = []
    for policy in rules.policies:
        begun = _replicas_at_period_start(policy, current, changes, now)
        if begun is None:
            limits.append(current)
        elif policy.type == "Pods":
            limits.append(begun + policy.value)
        else:  # rounded up, or one replica stays one
            limits.append(math.ceil(begun * (1 + policy.value / 100)))
    return max(current, min(limits) if rules.select_policy == "Min" else max(limits))


def _scale_down_limit(
    behavior: Behavior, current: int, changes: Sequence[ScaleEvent], now: float
) -> int:
    """Return the fewest replicas that the `scaleDown` policies allow, at most `current`."""
    rules = behavior.scale_down
    if rules.select_policy == "Disabled" or not rules.policies:
        return current
    limits = []
    for policy in rules.policies:
        begun = _replicas_at_period_start(policy, current, changes, now)
        if begun is None:
            limits.append(current)
        elif policy.type == "Pods":
            limits.append(begun - policy.value)
        else:
            limits.append(int(begun * (1 - policy.value / 100)))
    return min(current, max(limits) if rules.select_policy == "Min" else min(limits))


def _replicas_at_period_start(
    policy: ScalingPolicy, current: int, changes: Sequence[ScaleEvent], now: float
) -> int | None:
    """Return the replicas at the beginning of a policy's period, None if they are not known."""
    begun = current
    for change in changes:
        if change.at > now - policy.period_seconds:
            if change.by is None:
                return None
            begun -= change.by
    return begun
