"""Chooses the store that a client uses, from each store's last report. Pure.

The client stays with its store while that is ready. It leaves only for a store that has just
reported better health, and it returns to the preferred store, which is its own machine's, as soon
as that is ready and has caught up.

    in use   own store           store b       choice
    own      ready               ready         own
    own      not ready for 0.4 s ready         own: an election ends sooner than a watch has moved
    own      not ready for 2 s   ready         b
    own      not ready for 2 s   not ready     own: the cluster has no leader
    own      unreachable         not ready     b: it can answer what needs no quorum
    own      unreachable         ready, 1 min  own: b may have died since, and is asked first
    b        behind the watch    ready         b
    b        ready               ready         own

`now` is the event loop's time in seconds.
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

GRACE_S: Final = 1.0
"""The store in use may be not ready for so long before the client leaves it."""
FRESH_S: Final = 1.0
"""An older report is no reason to move to a store."""


class Health(IntEnum):
    """What a store is good for; the best comes first."""

    READY = 0
    BEHIND = 1  # ready, but it lacks revisions that the client's watches have delivered
    NOT_READY = 2
    UNREACHABLE = 3


@dataclass(frozen=True, slots=True)
class Report:
    """What a client learned last about a store. The default stands for one that was never asked.

    Attributes:
        problem: What is wrong with the store, for messages.
        has_leader: Whether the store knows a leader, and can therefore finish what it has begun.
        grace_until: While the store is in use, it counts as ready until then.
    """

    health: Health = Health.READY
    at: float = -math.inf
    problem: str = ""
    has_leader: bool = True
    grace_until: float = -math.inf


def grace_until(previous: Report, health: Health, now: float) -> float:
    """Return until when a store that now reports `health` may stay in use without being ready."""
    if health is not Health.NOT_READY:
        return -math.inf
    return now + GRACE_S if previous.health <= Health.BEHIND else previous.grace_until


def judge(report: Report, now: float, *, in_use: bool) -> Health:
    """Return the health that counts for the choice."""
    if not in_use:
        return report.health if now - report.at <= FRESH_S else Health.UNREACHABLE
    if report.health is Health.BEHIND or now < report.grace_until:
        return Health.READY
    return report.health


def choose(reports: Mapping[str, Report], in_use: str, now: float) -> str:
    """Return the endpoint to use; the first one of `reports` is the preferred store."""
    health = {each: judge(reports[each], now, in_use=each == in_use) for each in reports}
    preferred = next(iter(reports))
    if health[preferred] is Health.READY:
        return preferred
    return min(reports, key=lambda each: (health[each], each != in_use))
