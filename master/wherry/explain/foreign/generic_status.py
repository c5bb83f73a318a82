"""Reads the status of an object of any kind, by the conventions that most operators share. Pure.

There are conditions, words such as `phase: Failed`, and error fields. A condition's type says which
value is the good one, and its reason whether a bad value is a failure, work under way, or idleness:

    Ready=False  GitOperationFailed   broken
    Ready=False  Issuing              waiting, for half an hour
    Ready=False  NoTraffic            fine: it is idle on purpose
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

from wherry.api import Json
from wherry.api.objects import Condition
from wherry.api.times import parse_time
from wherry.control.explanation import BROKEN, FINE, HINT, WAITING, State, worst
from wherry.explain.views import AnyObject

_GOOD_WHEN_TRUE: Final = (
    "Accepted",
    "Active",
    "Admitted",
    "Available",
    "Connected",
    "Deployed",
    "Established",
    "Healthy",
    "Programmed",
    "Ready",
    "Reconciled",
    "Released",
    "Reserved",
    "ResolvedRefs",
    "Succeeded",
    "Synced",
    "Valid",
)
_GOOD_WHEN_FALSE: Final = (
    "Conflicted",
    "Degraded",
    "Denied",
    "Error",
    "Failed",
    "Failure",
    "Invalid",
    "Limited",
    "NotReady",
    "Pressure",
    "Remaining",
    "Stalled",
    "Terminating",
    "Unavailable",
    "Unhealthy",
)
"""Endings of conditions that are good when they are False, by Kubernetes' custom."""
_KNOWN: Final = (*_GOOD_WHEN_TRUE, *_GOOD_WHEN_FALSE)
_FAILURE: Final = re.compile(
    r"fail|err(or)?(?![a-z])|errored|invalid|denied|degraded|unhealthy|timed?out", re.I
)
_UNDER_WAY: Final = re.compile(
    r"Progress|Pending|Reconciling|Creating|Provisioning|Starting|Issuing|Wait|Deploying|Updating|"
    r"Upgrading|Installing|Initiali[sz]ing|Running|Queued|Scaling|Syncing|Deleting",
    re.I,
)
_IDLE: Final = re.compile(
    r"NoTraffic|Idle|ScaledToZero|Hibernat|Suspend|Paused|Stopped|Halted|Disabled|Cancel|Skipped|"
    r"NotRequired|NotNeeded|NotConfigured|NotEnabled|Unused|Superseded"
)
_HALT_TYPES: Final = ("Suspended", "Paused", "Hibernated", "Finished")
_ADMISSION_TYPES: Final = ("Admitted", "Reserved")
_HALT_FIELDS: Final = ("suspend", "suspended", "paused")
_STATE_FIELDS: Final = (
    ("phase",),
    ("state",),
    ("status",),
    ("currentStatus",),
    ("certificateStatus",),
    ("health",),
    ("health", "status"),
    ("operationState", "phase"),
    ("sync", "status"),
)
"""Fields of a status that hold one word, such as `Failed`."""
_FAILED_WORDS: Final = re.compile(
    r"(?!no[ef])\w*(fail(ed|ure)\w*|error(ed)?)|degraded|invalid|unhealthy|red", re.I
)
_PENDING_WORDS: Final = re.compile(r"pending|provisioning|progressing|creating|issuing", re.I)
_WELL: Final = ((("health", "status"), "Healthy"), (("sync", "status"), "Synced"))
"""Together these say of a deployer's object what Ready says of others."""
_DRIFT_WORDS: Final = ("OutOfSync", "Missing")
_ERROR_FIELDS: Final = ("error", "errorMessage", "failureMessage", "failureReason")
_MESSAGE_FIELDS: Final = ("message", "reason", "description", "phaseReason", "validationErrors")
_READY_FIELDS: Final = ("readyToUse", "ready")
_RECONCILING_S: Final = 1800.0
"""For this long an object is not broken if its operator says that it is under way."""


@dataclass(frozen=True, slots=True)
class StatusReport:
    """What an object's status says; `text` reads on after its name, and is "" if all is well."""

    state: State = FINE
    text: str = ""
    is_idle: bool = False


def read_status(obj: AnyObject, now: float) -> StatusReport:
    """Return what the conditions, state words and error fields of `obj` report."""
    reports = [
        _report_from_conditions(obj, now),
        *_reports_from_state_fields(obj, now),
        _report_from_error_fields(obj),
    ]
    found = max(
        reports, key=lambda each: (each.state == BROKEN, each.state == WAITING, bool(each.text))
    )
    if halt := _describe_pause(obj):
        last = f"; before that it {found.text}" if found.state == BROKEN else ""
        return StatusReport(HINT if last else FINE, f"{halt}{last}", is_idle=True)
    return found


def has_succeeded(obj: AnyObject) -> bool:
    """Tell whether an object stands for work that has ended well, as a backup or a pipeline's run."""
    ended = (c for c in obj.conditions if c.type in ("Succeeded", "Complete", "Completed"))
    return (
        any(each.status == "True" for each in ended)
        or obj.phase.lower() in ("succeeded", "completed")
        or _get_path(obj.status, "readyToUse") is True
    )


def is_settled(obj: AnyObject) -> bool:
    """Tell whether an object is Ready, and its operator neither works on it nor has failed to."""
    conditions = obj.conditions
    is_busy = any(c.status == "True" and _UNDER_WAY.match(c.type) for c in conditions)
    is_ready = any((c.type, c.status) == ("Ready", "True") for c in conditions)
    return is_ready and not is_busy and not _unhealthy_conditions(conditions)


def is_queued(obj: AnyObject) -> bool:
    """Tell whether an object lacks only its admission by a queue, which says that it has to wait.

    One such reason is enough: `Admitted=False` may only refer to the reservation that is pending.
    Other conditions may wait with it, as `PodsReady=False` does until the pods may start.
    """
    bad = _unhealthy_conditions(obj.conditions)
    admission = [each for each in bad if each.type.endswith(_ADMISSION_TYPES)]
    return (
        any(_UNDER_WAY.search(each.reason) for each in admission)
        and all(_UNDER_WAY.search(each.reason) for each in bad if each not in admission)
        and not any(_FAILURE.search(each.reason) for each in bad)
    )


def is_worth_listing(obj: AnyObject, now: float) -> bool:
    """Tell whether a survey explains an object. `Unknown` alone is the rest state of some kinds."""
    state = read_status(obj, now).state
    is_denied = any(each.status == "False" for each in _unhealthy_conditions(obj.conditions))
    return state == BROKEN or (state == WAITING and is_denied)


def _describe_pause(obj: AnyObject) -> str:
    """Say how an object is halted on purpose; "" if it is not."""
    for name in _HALT_FIELDS:
        if _get_path(obj.spec, name) is True:
            return f"is not reconciled, because spec.{name} is true"
    for each in obj.conditions:
        is_halt = each.type in _HALT_TYPES and each.status == "True"
        is_idle = each.type in ("Ready", "Succeeded") and each.status != "True" and _is_idle(each)
        if (is_halt or is_idle) and not _FAILURE.search(each.reason):
            return f"is idle: {_format_condition(each)}"
    return ""


def _report_from_conditions(obj: AnyObject, now: float) -> StatusReport:
    bad = _unhealthy_conditions(obj.conditions)
    if not bad:
        return StatusReport()
    state = HINT if is_queued(obj) else worst(*map(_severity, bad))
    if state == BROKEN and _is_reconciling(obj, bad, now):
        state = WAITING
    told = "; ".join(map(_format_condition, bad))
    return StatusReport(state, f"reports {told}" if state == HINT else f"is not ready: {told}")


def _is_reconciling(obj: AnyObject, bad: Sequence[Condition], now: float) -> bool:
    """Tell whether an operator has lately begun to work on an object, and reports no failure."""
    if any(_FAILURE.search(each.reason) or each.type.endswith(_GOOD_WHEN_FALSE) for each in bad):
        return False
    busy = [c for c in obj.conditions if c.status == "True" and _UNDER_WAY.match(c.type)]
    is_busy = busy or (
        re.match(rf"{_UNDER_WAY.pattern}|Setting up", obj.phase, re.I) and obj.phase != "Running"
    )
    if not is_busy and not all(_UNDER_WAY.search(each.reason) for each in bad):
        return False
    dates = (obj.metadata.creation_timestamp, *(each.last_transition_time for each in bad))
    return _has_recent_date(dates, now)


def _has_recent_date(dates: Sequence[str | None], now: float) -> bool:
    for date in filter(None, dates):
        try:
            if now - parse_time(date) < _RECONCILING_S:
                return True
        except ValueError:  # an operator's own format
            continue
    return False


def _reports_from_state_fields(obj: AnyObject, now: float) -> Iterator[StatusReport]:
    for path in _STATE_FIELDS:
        word = _get_path(obj.status, *path)
        if not isinstance(word, str):
            continue
        holder = _get_path(obj.status, *path[:-1])
        why = next(
            filter(None, (_message_text(_get_path(holder, name)) for name in _MESSAGE_FIELDS)), ""
        )
        what = f"is in phase {word}" if path == ("phase",) else f"has {'.'.join(path)} {word}"
        text = f"{what}: {why}" if why else what
        if _FAILED_WORDS.fullmatch(word):
            is_well = _is_ready(obj.conditions) or all(
                _get_path(obj.status, *at) == w for at, w in _WELL
            )
            yield StatusReport(HINT if is_well else BROKEN, text)
        elif _PENDING_WORDS.fullmatch(word) and not _is_ready(obj.conditions):
            is_stuck = not _has_recent_date(
                [obj.metadata.creation_timestamp], now
            ) and _mentions_failure(why)
            part = next(_describe_failed_items(obj.status), "")
            yield StatusReport(BROKEN if is_stuck or part else WAITING, f"{text}{part}")
        elif word in _DRIFT_WORDS:
            yield StatusReport(HINT, text)


def _describe_failed_items(status: Json) -> Iterator[str]:
    """Yield a phrase for each item of a list in a status whose own state word is a failure."""
    for name, items in status.items():
        for item in items if isinstance(items, list) and name != "history" else ():
            words = (_get_path(item, *path) for path in _STATE_FIELDS)
            if any(isinstance(each, str) and _FAILED_WORDS.fullmatch(each) for each in words):
                said = ", ".join(f"{k} {v}" for k, v in item.items() if isinstance(v, str))
                yield f"; {name} has {said}"


def _mentions_failure(message: str) -> bool:
    return re.search(rf"{_FAILURE.pattern}|wrong|refused|not found", message, re.I) is not None


def _report_from_error_fields(obj: AnyObject) -> StatusReport:
    ready = {name: _get_path(obj.status, name) for name in _READY_FIELDS}
    is_ready = any(each is True for each in ready.values()) or _is_ready(obj.conditions)
    for name in _ERROR_FIELDS:
        if error := _message_text(_get_path(obj.status, name)):
            return StatusReport(HINT if is_ready else BROKEN, f"reports an error: {error}")
    for name in (name for name, value in ready.items() if value is False and not is_ready):
        return StatusReport(WAITING, f"is not ready: status.{name} is false")
    return StatusReport()


def _get_path(value: Any, *path: str) -> Any:
    for name in path:
        value = value.get(name) if isinstance(value, dict) else None
    return value


def _message_text(value: Any) -> str:
    """Return a message that is a string, a list of strings, or a dict with `message`."""
    if isinstance(value, list):
        return "; ".join(each for each in value if isinstance(each, str))
    value = value.get("message") if isinstance(value, dict) else value
    return value if isinstance(value, str) else ""


def describe_bad_conditions(conditions: Sequence[Condition]) -> list[str]:
    """Return a sentence for each unhealthy status condition, such as `Ready is False: ...`."""
    return [_format_condition(each) for each in _unhealthy_conditions(conditions)]


def _format_condition(condition: Condition) -> str:
    head = f"{condition.type} is {condition.status}" if condition.status else condition.type
    return f"{head}: {condition.message or condition.reason}".rstrip(": ")


def _is_ready(conditions: Sequence[Condition]) -> bool:
    return any(c.type in ("Ready", "Available") and c.status == "True" for c in conditions)


def _is_idle(condition: Condition) -> bool:
    return _IDLE.search(condition.reason) is not None


def _unhealthy_conditions(conditions: Sequence[Condition]) -> list[Condition]:
    """Return the unhealthy conditions. Beside Ready=True, few count that are of unknown types."""
    bad = [
        c for c in conditions if _is_unhealthy(c) and not _is_idle(c) and c.type not in _HALT_TYPES
    ]
    known = [c for c in bad if c.type.endswith(_KNOWN)]
    if _is_ready(conditions):
        failed = [
            c for c in bad if c not in known and re.search(r"(Failed|Failing|Error)$", c.reason)
        ]
        return [c for c in known if c.type != "Active" and c.status != "Unknown"] or failed
    return known or bad


def _severity(condition: Condition) -> State:
    """Rate an unhealthy condition: `waiting` if Unknown, `broken` if its type is a known one.

    Other types yield a hint, since it is not certain whether True or False is the good value.
    """
    if condition.status == "Unknown":
        return WAITING
    return BROKEN if condition.type.endswith(_KNOWN) else HINT


def _is_unhealthy(condition: Condition) -> bool:
    good = "False" if condition.type.endswith(_GOOD_WHEN_FALSE) else "True"
    return condition.status != good
