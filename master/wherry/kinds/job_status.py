"""Validates updates of a Job's status, as Kubernetes 1.33 and later do.

Clients wait for a Job to be Complete or Failed and do not look again, and any controller may set
those conditions (`spec.managedBy`). So a terminal condition cannot be taken back, and must agree
with the rest of the status. Most checks run only if a field that they concern changes: an
inconsistent status can then be repaired bit by bit, and may lag behind a change of the spec.
Source: kubernetes batch `ValidateJobUpdateStatus`.
"""

from typing import Final

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.kinds.job_policy import IndexesError, parse_indexes
from wherry.kinds.rules import fields
from wherry.kinds.rules.formats import check_not_negative

_CONDITIONS: Final = "status.conditions"
_COMPLETE: Final = "Complete"
_FAILED: Final = "Failed"
_FAILING: Final = "FailureTarget"
_MET: Final = "SuccessCriteriaMet"
_SUSPENDED: Final = "Suspended"
_FINISHED: Final = frozenset({_COMPLETE, _FAILED})
_COUNTS: Final = ("active", "succeeded", "failed", "ready", "terminating")
_UNCOUNTED: Final = "uncountedTerminatedPods"
_TIMES: Final = ("startTime", "completionTime")
"""A Job's timestamps; they are stored in one canonical form, so they compare as strings."""
_PLAIN: Final = ("active", "completedIndexes", *_TIMES)
_OPTIONAL: Final = ("ready", "terminating", "failedIndexes")
"""Status fields for which an absent value differs from 0 or ""."""


class _JobStatusUpdate:
    """An update of a Job's status: the new status, the old one, and what differs."""

    def __init__(self, new: Object, old: Object) -> None:
        self.spec: Object = new.get("spec", {})
        self.status: Object = new.get("status", {})
        self.was: Object = old.get("status", {})
        self.on = _true_condition_types(self.status)
        self.before = _true_condition_types(self.was)
        self.finished = bool(self.on & _FINISHED)
        self.indexed = self.spec.get("completionMode") == "Indexed"
        differ = {*(self.on ^ self.before), *_changed_fields(self.status, self.was)}
        if self.finished != bool(self.before & _FINISHED):
            differ.add("finished")
        self._differ = differ

    def changes_any(self, *what: str) -> bool:
        """Tell whether the update changes any condition type or status field named in `what`."""
        return not self._differ.isdisjoint(what)

    def pod_count(self, field: str) -> int:
        """Return the pod count `field`, such as `active`, of the Job's new status; 0 if absent."""
        found: int = self.status.get(field, 0)
        return found


def validate_job_status(new: Object, old: Object) -> list[Cause]:
    """Return the errors in an update of a Job's status, in Kubernetes' order."""
    step = _JobStatusUpdate(new, old)
    return [
        *check_not_negative("status", step.status, *_COUNTS),
        *_check_unique_pod_uids(step.status.get(_UNCOUNTED, {})),
        *_forbid_complete_and_failed(step),
        *_check_completion_time(step),
        *_require_interim_conditions(step),
        *_check_finished_has_no_pods(step),
        *_check_indexes(step),
        *_check_pod_counts(step),
        *_check_success_criteria_met(step),
        *_forbid_status_regression(step),
    ]


def _true_condition_types(status: Object) -> frozenset[str]:
    conditions = status.get("conditions", ())
    return frozenset(each["type"] for each in conditions if each.get("status") == "True")


def _changed_fields(status: Object, was: Object) -> set[str]:
    """Return the names of the Job status fields that differ between `status` and `was`.

    An empty value equals an absent one, except in `ready`, `terminating` and `failedIndexes`.
    """
    differ = {field for field in _OPTIONAL if status.get(field) != was.get(field)}
    differ |= {field for field in _PLAIN if (status.get(field) or None) != (was.get(field) or None)}
    return differ | (
        {_UNCOUNTED} if _uncounted_pod_uids(status) != _uncounted_pod_uids(was) else set()
    )


def _uncounted_pod_uids(status: Object) -> tuple[list[str], list[str]]:
    pods = status.get(_UNCOUNTED) or {}
    return pods.get("succeeded") or [], pods.get("failed") or []


def _check_unique_pod_uids(pods: Object) -> list[Cause]:
    wrong: list[Cause] = []
    seen: set[str] = set()
    for field in ("succeeded", "failed"):
        for index, uid in enumerate(pods.get(field, ())):
            path = f"status.{_UNCOUNTED}.{field}[{index}]"
            if not uid:
                wrong.append(fields.invalid(path, uid, "must not be empty"))
            elif uid in seen:
                wrong.append(fields.duplicate(path, uid))
            seen.add(uid)
    return wrong


def _forbid_complete_and_failed(step: _JobStatusUpdate) -> list[Cause]:
    return [
        fields.invalid_without_value(
            _CONDITIONS, f"cannot set Complete=True and {other}=true conditions"
        )
        for other in (_FAILED, _FAILING)
        if step.changes_any(_COMPLETE, other) and {_COMPLETE, other} <= step.on
    ]


def _check_completion_time(step: _JobStatusUpdate) -> list[Cause]:
    path = "status.completionTime"
    started, text = (step.status.get(field, "") for field in _TIMES)
    wrong: list[Cause] = []
    if step.changes_any(_COMPLETE, "completionTime"):
        if text and _COMPLETE not in step.on:
            detail = "cannot set completionTime when there is no Complete=True condition"
            wrong.append(fields.invalid(path, text, detail))
        elif not text and _COMPLETE in step.on:
            wrong.append(fields.required(path, "completionTime is required for Complete jobs"))
    if step.changes_any(*_TIMES) and "" < text < started:
        wrong.append(fields.invalid(path, text, "completionTime cannot be set before startTime"))
    return wrong


def _require_interim_conditions(step: _JobStatusUpdate) -> list[Cause]:
    """Require FailureTarget before Failed, and SuccessCriteriaMet before Complete."""
    wrong: list[Cause] = []
    if (
        step.changes_any(_FAILED, "failedIndexes")
        and _FAILED in step.on
        and _FAILING not in step.on
    ):
        detail = "cannot set Failed=True condition without the FailureTarget=true condition"
        wrong.append(fields.invalid_without_value(_CONDITIONS, detail))
    if step.changes_any(_COMPLETE, _MET) and _COMPLETE in step.on and _MET not in step.on:
        detail = "cannot set Complete=True condition without the SuccessCriteriaMet=true condition"
        wrong.append(fields.invalid_without_value(_CONDITIONS, detail))
    return wrong


def _check_finished_has_no_pods(step: _JobStatusUpdate) -> list[Cause]:
    if not step.finished:
        return []
    wrong: list[Cause] = []
    active = step.pod_count("active")
    if step.changes_any("finished", "active") and active > 0:
        wrong.append(
            fields.invalid("status.active", active, "active>0 is invalid for finished job")
        )
    never = step.spec.get("suspend") is True and step.spec.get("completions") == 0
    if step.changes_any("finished", "startTime") and not step.status.get("startTime") and not never:
        wrong.append(fields.required("status.startTime", "startTime is required for finished job"))
    if step.changes_any("finished", _UNCOUNTED) and any(_uncounted_pod_uids(step.status)):
        detail = "uncountedTerminatedPods needs to be empty for finished job"
        pods = step.status[_UNCOUNTED]
        wrong.append(fields.invalid(f"status.{_UNCOUNTED}", pods, detail))
    return wrong


def _check_indexes(step: _JobStatusUpdate) -> list[Cause]:
    completions = step.spec.get("completions")
    limited = "backoffLimitPerIndex" in step.spec
    done = step.status.get("completedIndexes", "")
    failed = step.status.get("failedIndexes")
    wrong: list[Cause] = []
    if step.changes_any("completedIndexes") and completions is not None:
        wrong += _check_index_syntax("completedIndexes", done, completions)
    if step.changes_any("failedIndexes") and completions is not None and limited:
        wrong += _check_index_syntax("failedIndexes", failed or "", completions)
    if step.changes_any("completedIndexes") and done and not step.indexed:
        detail = "cannot set non-empty completedIndexes when non-indexed completion mode"
        wrong.append(fields.invalid("status.completedIndexes", done, detail))
    if failed is None:
        return wrong
    if step.changes_any("failedIndexes") and not limited:
        detail = "cannot set non-null failedIndexes when backoffLimitPerIndex is null"
        wrong.append(fields.invalid("status.failedIndexes", failed, detail))
    if step.changes_any("failedIndexes", "completedIndexes") and completions is not None:
        both = _first_shared_index(
            _parse_valid_intervals(done, completions), _parse_valid_intervals(failed, completions)
        )
        if both is not None:
            detail = f"failedIndexes and completedIndexes overlap at index: {both}"
            wrong.append(fields.invalid("status.failedIndexes", failed, detail))
    return wrong


def _check_index_syntax(field: str, text: str, completions: int) -> list[Cause]:
    try:
        parse_indexes(text, completions)
    except IndexesError as error:
        return [fields.invalid(f"status.{field}", text, f"error parsing {field}: {error}")]
    return []


def _parse_valid_intervals(text: str, completions: int) -> list[tuple[int, int]]:
    """Parse completion indexes such as `1,3-5` into intervals, skipping malformed parts."""
    found: list[tuple[int, int]] = []
    for part in text.split(","):
        try:
            found += parse_indexes(part, completions)
        except IndexesError:
            continue
    return found


def _first_shared_index(some: list[tuple[int, int]], others: list[tuple[int, int]]) -> int | None:
    """Return the first index that two sorted lists of intervals share, or None."""
    at = other_at = 0
    while at < len(some) and other_at < len(others):
        one = some[at]
        other = others[other_at]
        if one[0] <= other[1] and other[0] <= one[1]:
            return max(one[0], other[0])
        if one[0] <= other[0]:
            at += 1
        else:
            other_at += 1
    return None


def _check_pod_counts(step: _JobStatusUpdate) -> list[Cause]:
    ending = step.pod_count("terminating")
    ready = step.pod_count("ready")
    wrong: list[Cause] = []
    if step.finished and ending > 0 and step.changes_any("finished", "terminating"):
        detail = "terminating>0 is invalid for finished job"
        wrong.append(fields.invalid("status.terminating", ending, detail))
    if (
        "ready" in step.status
        and ready > step.pod_count("active")
        and step.changes_any("ready", "active")
    ):
        wrong.append(
            fields.invalid("status.ready", ready, "cannot set more ready pods than active")
        )
    return wrong


def _check_success_criteria_met(step: _JobStatusUpdate) -> list[Cause]:
    wrong = [
        fields.invalid_without_value(
            _CONDITIONS, f"cannot set SuccessCriteriaMet=True and {other}=true conditions"
        )
        for other in (_FAILED, _FAILING)
        if {_MET, other} <= step.on
    ]
    if "successPolicy" in step.spec and _COMPLETE in step.on and _MET not in step.on:
        detail = (
            "cannot set Complete=True for Job with SuccessPolicy unless SuccessCriteriaMet=True"
        )
        wrong.append(fields.invalid_without_value(_CONDITIONS, detail))
    return wrong


def _forbid_status_regression(step: _JobStatusUpdate) -> list[Cause]:
    """Refuse a Job status that takes back a terminal condition or lowers a counter."""
    wrong = [
        fields.invalid_without_value(
            _CONDITIONS, f"cannot disable the terminal {kind}=True condition"
        )
        for kind in (_FAILED, _COMPLETE, _FAILING)
        if kind in step.before - step.on
    ]
    elastic = step.indexed and step.spec.get("completions") == step.spec.get("parallelism")
    for field in ("failed",) if elastic else ("failed", "succeeded"):
        count = step.pod_count(field)
        if count < step.was.get(field, 0):
            detail = f"cannot decrease the {field} counter"
            wrong.append(fields.invalid(f"status.{field}", count, detail))
    started, ended = (step.was.get(field) for field in _TIMES)
    start, end = (step.status.get(field) for field in _TIMES)
    if end and ended and end != ended:
        detail = "completionTime cannot be mutated"
        wrong.append(fields.invalid("status.completionTime", end, detail))
    resumes = _SUSPENDED in step.before - step.on
    if started and start != started and not step.spec.get("suspend") and not resumes:
        detail = "startTime cannot be removed for unsuspended job"
        wrong.append(fields.required("status.startTime", detail))
    if _MET in step.before - step.on:
        detail = "cannot disable the SuccessCriteriaMet=True condition"
        wrong.append(fields.invalid_without_value(_CONDITIONS, detail))
    if _MET in step.on - step.before and _COMPLETE in step.before:
        detail = "cannot set SuccessCriteriaMet=True for Job already has Complete=true conditions"
        wrong.append(fields.invalid_without_value(_CONDITIONS, detail))
    return wrong
