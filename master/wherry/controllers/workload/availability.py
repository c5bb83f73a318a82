"""Counts available pods, and resolves the bounds that a rolling update or a budget sets. Pure."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from wherry.api.conditions import find
from wherry.api.objects import Pod
from wherry.api.times import parse_time

ROLLING_UPDATE: Final = "RollingUpdate"


def count_available(pods: Iterable[Pod], min_ready_s: int, now: float) -> tuple[int, float | None]:
    """Count the pods that have been ready for `min_ready_s` seconds.

    Also return the seconds until the next pod reaches that, or None if no pod is waiting.
    """
    available = 0
    next_s: float | None = None
    for pod in pods:
        if not pod.ready:
            continue
        since = ready_since(pod) if min_ready_s else None
        missing_s = 0.0 if since is None else since + min_ready_s - now
        if missing_s <= 0:
            available += 1
        elif next_s is None or missing_s < next_s:
            next_s = missing_s
    return available, next_s


def ready_since(pod: Pod) -> float | None:
    """Return the epoch time at which the pod's Ready condition last changed, or None."""
    ready = find(pod.status.conditions, "Ready")
    date = ready.last_transition_time if ready is not None else None
    return parse_time(date) if date else None


@dataclass(frozen=True, slots=True)
class RollingUpdateBounds:
    """A rolling update's `maxSurge` and `maxUnavailable`, resolved to pod counts."""

    max_surge: int
    max_unavailable: int


def resolve_int_or_percent(value: int | str, total: int, *, up: bool) -> int:
    """Return `value` as a pod count; a percentage is of `total`, rounded up if `up`, else down."""
    if isinstance(value, int):
        return value
    share = int(value.removesuffix("%")) * total
    return -(-share // 100) if up else share // 100
