"""Counts available pods, and resolves the bounds that a rolling update or a budget sets. Pure."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from wherry.api.conditions import find
from wherry.api.objects import Pod
from wherry.api.times import parse_time

ROLLING_UPDATE: Final = "RollingUpdate"


def count_available(pods: Iterable[Pod], min_ready_s: int, now: float) -> tuple[int, float | None]:
    """Count pods that have been ready for `min_ready_s`; also say when the next one will be."""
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
    """Return when the pod's Ready condition last changed."""
    ready = find(pod.status.conditions, "Ready")
    date = ready.last_transition_time if ready is not None else None
    return parse_time(date) if date else None


@dataclass(frozen=True, slots=True)
class Bounds:
    """`max_surge` and `max_unavailable`, in pods."""

    max_surge: int
    max_unavailable: int


def resolve(value: int | str, total: int, *, up: bool) -> int:
    """Return a number of pods from an int or a percentage of `total`."""
    if isinstance(value, int):
        return value
    share = int(value.removesuffix("%")) * total
    return -(-share // 100) if up else share // 100
