"""Decides when a problem becomes an alert, when it ends, and which messages are due. Pure.

    first seen --(still there after `for`)--> firing --(absent for a minute)--> ended
        +--(absent for a minute)--> forgotten             (every destination told) --> forgotten

The minute joins the phases of a crash loop, in which the container runs for a moment. A source that
cannot be read changes none of its alerts: an API server that is away is no all-clear. Nor is a lost
node, which only hides the crash of its pods.

The alerts are also the queue. Each records which destinations know of it, so a destination that was
away gets what it has missed, in order, and a new leader goes on where the last one stopped.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final, Literal

import msgspec
from msgspec.structs import replace

GAP_S: Final = 60.0
MAX_ALERTS: Final = 200
"""The most alerts that are tracked, so that with `message.MAX_BODY` the state fits into one
Secret."""
MAX_MESSAGES: Final = 10
WINDOW_S: Final = 600.0
"""A destination gets at most `MAX_MESSAGES` in this time."""
KEEP_ENDED_S: Final = 7 * 86_400.0
OVERFLOW: Final = "overflow"


class Cause(msgspec.Struct, frozen=True):
    """A problem that can become an alert; `key` identifies it for as long as it lasts.

    `namespace`, `subject` and `reason` are the labels of its Prometheus metric.
    """

    source: str
    key: str
    title: str
    body: str
    namespace: str = ""
    subject: str = ""
    reason: str = ""


class Alert(msgspec.Struct, frozen=True, omit_defaults=True):
    """One occurrence of a problem; `told` maps each destination to the last phase sent to it."""

    cause: Cause
    since_s: float
    phase: Literal["pending", "firing", "ended"] = "pending"
    absent_since_s: float | None = None
    told: Mapping[str, Literal["firing", "ended"]] = {}


class Due(msgspec.Struct, frozen=True):
    """An unsent notification: an alert, and whether to report it as "firing" or "ended"."""

    alert: Alert
    phase: Literal["firing", "ended"]


def observe(
    alerts: Sequence[Alert],
    causes: Sequence[Cause],
    *,
    unread: Collection[str],
    now_s: float,
    for_s: float,
) -> list[Alert]:
    """Return the `alerts` advanced by the problems that were just found, `causes`.

    A problem fires after `for_s` seconds. An alert stays unchanged if `unread` has its source,
    which could not be read, or its title, for an object whose state a lost node hides.
    """
    new = {cause.key: cause for cause in causes}
    known = {alert.cause.key for alert in alerts if alert.phase != "ended"}
    unknown = [key for key in new if key not in known]
    if left_out := unknown[max(0, MAX_ALERTS - len(alerts)) :]:
        for key in left_out:
            del new[key]
        body = f"Only {MAX_ALERTS} causes get messages of their own. Run 'wherry why -A'."
        new[OVERFLOW] = Cause(OVERFLOW, OVERFLOW, f"{len(left_out)} more causes", body)
    result = []
    for alert in alerts:
        hidden = alert.phase == "firing" and alert.cause.title in unread
        if alert.phase == "ended" or alert.cause.source in unread or hidden:
            result.append(alert)
        elif after := _step(alert, new.pop(alert.cause.key, None), now_s, for_s):
            result.append(after)
    return [*result, *(Alert(cause, now_s) for key, cause in new.items() if key not in known)]


def _step(alert: Alert, cause: Cause | None, now_s: float, for_s: float) -> Alert | None:
    if cause is not None:
        if alert.phase == "pending" and now_s - alert.since_s >= for_s:
            return replace(alert, cause=cause, phase="firing", absent_since_s=None)
        return replace(alert, absent_since_s=None)
    if alert.absent_since_s is None:
        return replace(alert, absent_since_s=now_s)
    if now_s - alert.absent_since_s < min(GAP_S, for_s):
        return alert
    return replace(alert, phase="ended") if alert.phase == "firing" else None


def due(alerts: Iterable[Alert], destination: str) -> list[Due]:
    """Return the alert notifications that `destination` has not received, oldest alert first."""
    found = []
    for alert in alerts:
        told = alert.told.get(destination)
        if alert.phase != "pending" and told is None:
            found.append(Due(alert, "firing"))
        if alert.phase == "ended" and told != "ended":
            found.append(Due(alert, "ended"))
    return found


def next_message(waiting: Sequence[Due], sent_s: Sequence[float], now_s: float) -> Sequence[Due]:
    """Choose which `waiting` notifications go into a destination's next message.

    Normally it is the first alone. The last message that the rate limit allows takes all, and after
    that the result is empty. `sent_s` has the times of earlier messages.
    """
    left = MAX_MESSAGES - len(recent(sent_s, now_s))
    if left <= 0:
        return ()
    return waiting if left == 1 else waiting[:1]


def recent(sent_s: Iterable[float], now_s: float) -> list[float]:
    """Return the send times in `sent_s` that lie within the rate limit's 10-minute window.

    Times far in the future, left by a clock that was set back, do not count.
    """
    return [at_s for at_s in sent_s if abs(now_s - at_s) < WINDOW_S]


def record(alerts: Iterable[Alert], destination: str, sent: Iterable[Due]) -> list[Alert]:
    """Return the `alerts` with the `sent` notifications marked as delivered to `destination`."""
    phases = {(each.alert.cause.key, each.alert.since_s): each.phase for each in sent}
    return [
        replace(alert, told={**alert.told, destination: phase})
        if (phase := phases.get((alert.cause.key, alert.since_s)))
        else alert
        for alert in alerts
    ]


def forget(alerts: Iterable[Alert], destinations: Collection[str], now_s: float) -> list[Alert]:
    """Return `alerts` without ended ones that all destinations know of, or that are a week old."""

    def waits(alert: Alert) -> bool:
        untold = any(alert.told.get(each) != "ended" for each in destinations)
        return untold and now_s - (alert.absent_since_s or 0) < KEEP_ENDED_S

    return [alert for alert in alerts if alert.phase != "ended" or waits(alert)]
