"""CronJob controller: a Job for each time of a schedule. Pure.

The name of a Job ends in the minute that it was due at, so the API server refuses to make it
twice, whatever was forgotten in between. Of several times that were missed only the last is
made up for, and none that lies before an edit of the schedule.
Source: kubernetes `pkg/controller/cronjob/cronjob_controllerv2.go`, `utils.go`.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, tzinfo
from email.utils import format_datetime
from typing import Final
from zoneinfo import ZoneInfo

from msgspec.structs import replace

from wherry.api import Json
from wherry.api.kinds import CRON_JOB, JOB
from wherry.api.objects import ObjectReference
from wherry.api.times import format_time, parse_time
from wherry.control.framework import (
    CONTROLLER_UID,
    Action,
    Create,
    Delete,
    Emit,
    Environment,
    Index,
    OutcomeEvents,
    Patch,
    Result,
    Source,
    controller_keys,
    controller_reference,
    controller_uid_index,
    own_key,
    reference,
)
from wherry.controllers.job.views import CronJob, CronJobStatus, Job
from wherry.controllers.pre_delete_reads import confirm_before_delete
from wherry.controllers.views import to_dict
from wherry.kinds.cron import CronSchedule, ScheduleError, parse_schedule, schedule_time_zone

SCHEDULED: Final = "batch.kubernetes.io/cronjob-scheduled-timestamp"
"""Annotation of a Job with the time that it was due at."""
MANY: Final = 100
"""The number of missed start times that causes a warning."""


def reconcile(cron: CronJob, jobs: Sequence[Job], *, now: float, edited_at: float = 0.0) -> Result:
    """Decide the next actions for one CronJob.

    Args:
        cron: The CronJob.
        jobs: The Jobs that it controls.
        now: The current time, in epoch seconds.
        edited_at: When `schedule` or `timeZone` last changed, if that is known.
    """
    actions: list[Action] = []
    status = _status_from_jobs(cron, jobs, actions)
    if status != cron.status:
        actions.insert(0, _full_status_patch(cron, status))
    if cron.metadata.deleting:
        return Result(actions)
    actions += _prune_job_history(cron, jobs)
    if cron.spec.suspend:
        return Result(actions)
    try:
        schedule = parse_schedule(cron.spec.schedule)
        zone = _time_zone(cron)
    except ScheduleError as error:
        text = f'unparseable schedule: "{cron.spec.schedule}" : {error}'
        return Result([*actions, _cron_job_event(cron, "Warning", "UnparseableSchedule", text)])
    except (ValueError, OSError) as error:  # ZoneInfo: no such name, or none that may be one
        text = f'invalid timeZone: "{cron.spec.time_zone}": {error}'
        return Result([*actions, _cron_job_event(cron, "Warning", "UnknownTimeZone", text)])
    due = _due_schedule_time(cron, schedule, zone, now, actions, edited_at=edited_at)
    if due is not None:
        actions += _start_due_job(cron, status, jobs, due, zone)
    upcoming = schedule.next_time(now, zone)
    return Result(actions, None if upcoming is None else upcoming - now)


# -- what became of the Jobs -------------------------------------------------------------


def _status_from_jobs(cron: CronJob, jobs: Sequence[Job], events: list[Action]) -> CronJobStatus:
    """Return the CronJob's status with `active` and `lastSuccessfulTime` updated from `jobs`.

    Events about finished and missing Jobs are appended to `events`.
    """
    by_uid = {job.metadata.uid: job for job in jobs}
    known = {ref.uid for ref in cron.status.active}
    active: list[ObjectReference] = []
    for ref in cron.status.active:
        job = by_uid.get(ref.uid)
        end = job.finished_condition if job is not None else None
        if job is None:
            text = f"Active job went missing: {ref.name}"
            events.append(_cron_job_event(cron, "Normal", "MissingJob", text))
        elif end is not None:
            text = f"Saw completed job: {ref.name}, condition: {end.type}"
            events.append(_cron_job_event(cron, "Normal", "SawCompletedJob", text))
        else:
            active.append(ref)
    active += [
        _job_reference(job)
        for job in sorted(jobs, key=_start_time_key)
        if job.metadata.uid not in known
        and job.finished_condition is None
        and SCHEDULED in job.metadata.annotations
    ]
    ends = [job.status.completion_time for job in jobs if job.true_condition("Complete")]
    last = max((end for end in ends if end), default=None)
    before = cron.status.last_successful_time
    return replace(
        cron.status,
        active=active,
        last_successful_time=max((date for date in (last, before) if date), default=None),
    )


def _job_reference(job: Job) -> ObjectReference:
    meta = job.metadata
    return ObjectReference(
        api_version=JOB.api_version,
        kind=JOB.kind,
        namespace=meta.namespace,
        name=meta.name,
        uid=meta.uid,
    )


def _start_time_key(job: Job) -> tuple[str, str]:
    """Return a sort key that orders Jobs by `startTime`, with unstarted Jobs last."""
    return job.status.start_time or "~", job.metadata.name


def _prune_job_history(cron: CronJob, jobs: Sequence[Job]) -> list[Action]:
    """Delete the oldest finished Jobs beyond the history limits."""
    actions: list[Action] = []
    for condition, limit in (
        ("Complete", cron.spec.successful_jobs_history_limit),
        ("Failed", cron.spec.failed_jobs_history_limit),
    ):
        ended = sorted((job for job in jobs if job.true_condition(condition)), key=_start_time_key)
        surplus = ended[: max(len(ended) - limit, 0)] if limit is not None else []
        actions += [
            _delete_job_action(cron, _job_reference(job), job.metadata.resource_version)
            for job in surplus
            if not job.metadata.deleting
        ]
    return actions


# -- the next one ------------------------------------------------------------------------


def _time_zone(cron: CronJob) -> tzinfo:
    """Return the time zone of the CronJob's schedule, UTC by default.

    Raises ValueError or OSError if the zone is unknown.
    """
    name = cron.spec.time_zone or schedule_time_zone(cron.spec.schedule)
    try:
        return ZoneInfo(name) if name not in ("", "UTC") else UTC
    except KeyError as error:  # ZoneInfoNotFoundError, whose text is quoted by str()
        raise ValueError(f"unknown time zone {name}") from error


def _due_schedule_time(
    cron: CronJob,
    schedule: CronSchedule,
    zone: tzinfo,
    now: float,
    events: list[Action],
    *,
    edited_at: float,
) -> float | None:
    """Return the latest scheduled time that has no Job yet, in epoch seconds.

    Return None if nothing is due or `startingDeadlineSeconds` has passed. Warning Events are
    appended to `events`.
    """
    since = cron.status.last_schedule_time or cron.metadata.creation_timestamp
    begin = max(parse_time(since), edited_at) if since else now
    first = schedule.next_time(begin, zone)
    if first is None:
        text = f"invalid schedule: {cron.spec.schedule} : it is never due"
        events.append(_cron_job_event(cron, "Warning", "InvalidSchedule", text))
        return None
    if first > now:
        return None
    due = latest_schedule_time(schedule, zone, first, now)
    deadline_s = cron.spec.starting_deadline_seconds
    if deadline_s is not None and due + deadline_s < now:
        date = format_datetime(datetime.fromtimestamp(due, UTC))
        text = f"Missed scheduled time to start a job: {date}"
        events.append(_cron_job_event(cron, "Warning", "MissSchedule", text))
        return None
    earliest = first if deadline_s is None else max(first, now - deadline_s)
    second = schedule.next_time(first, zone) or now
    if (now - earliest) / max(second - first, 1.0) + 1 > MANY:
        text = (
            "too many missed start times. Set or decrease .spec.startingDeadlineSeconds "
            "or check clock skew"
        )
        events.append(_cron_job_event(cron, "Warning", "TooManyMissedTimes", text))
    return due


def latest_schedule_time(schedule: CronSchedule, zone: tzinfo, first: float, now: float) -> float:
    """Return the last time of `schedule` up to `now`; `first` is a known earlier time of it.

    The search looks back in doubling steps, because stepping through a year of missed minutes would
    take too long.
    """
    back_s = 60.0
    due = first
    while now - back_s > first:
        found = schedule.next_time(now - back_s, zone)
        if found is not None and found <= now:
            due = found
            break
        back_s *= 2
    while (following := schedule.next_time(due, zone)) is not None and following <= now:
        due = following
    return due


def _start_due_job(
    cron: CronJob, status: CronJobStatus, jobs: Iterable[Job], due: float, zone: tzinfo
) -> list[Action]:
    """Create the Job that is due, as far as the concurrency policy allows."""
    meta = cron.metadata
    name = f"{meta.name}-{int(due) // 60}"
    done: Json = {"lastScheduleTime": format_time(due)}
    if any(job.metadata.name == name for job in jobs):
        return [_partial_status_patch(cron, done)]  # a pass before was cut off between the two
    policy = cron.spec.concurrency_policy
    if status.active and policy == "Forbid":
        text = (
            "Not starting job because prior execution is running and concurrency policy is Forbid"
        )
        return [_cron_job_event(cron, "Normal", "JobAlreadyActive", text)]
    replaced = (
        [_delete_job_action(cron, ref) for ref in status.active] if policy == "Replace" else []
    )
    if replaced:
        done["active"] = None
    telling = OutcomeEvents(
        reference(CRON_JOB, meta),
        success=("SuccessfulCreate", "Created job {name}"),
        failure=("FailedCreate", "Error creating job: {error}"),
    )
    body = new_job(cron, name, due, zone)
    create = Create(JOB, meta.namespace, body, exists_ok=True, telling=telling)
    return [*replaced, create, _partial_status_patch(cron, done)]


def new_job(cron: CronJob, name: str, due: float, zone: tzinfo) -> Json:
    """Build the Job for the scheduled time `due`."""
    template = cron.spec.job_template
    date = datetime.fromtimestamp(due, zone).isoformat().replace("+00:00", "Z")
    return {
        "apiVersion": JOB.api_version,
        "kind": JOB.kind,
        "metadata": {
            "name": name,
            "namespace": cron.metadata.namespace,
            "labels": template.metadata.labels,
            "annotations": {**template.metadata.annotations, SCHEDULED: date},
            "ownerReferences": [controller_reference(CRON_JOB, cron.metadata)],
        },
        "spec": template.spec,
    }


# -- actions -----------------------------------------------------------------------------


def _delete_job_action(cron: CronJob, job: ObjectReference, revision: str = "") -> Delete:
    telling = OutcomeEvents(
        reference(CRON_JOB, cron.metadata),
        success=("SuccessfulDelete", "Deleted job {name}"),
        failure=("FailedDelete", "Deleted job: {error}"),
    )
    return Delete(
        JOB,
        job.namespace,
        job.name,
        job.uid,
        propagation="Background",
        revision=revision,
        telling=telling,
    )


def _cron_job_event(cron: CronJob, type_: str, reason: str, message: str) -> Emit:
    return Emit(reference(CRON_JOB, cron.metadata), type_, reason, message)


def _full_status_patch(cron: CronJob, status: CronJobStatus) -> Patch:
    body = {
        "active": [to_dict(ref) for ref in status.active] or None,
        "lastSuccessfulTime": status.last_successful_time,
    }
    return _partial_status_patch(cron, body, revision=cron.metadata.resource_version)


def _partial_status_patch(cron: CronJob, status: Json, *, revision: str = "") -> Patch:
    meta = cron.metadata
    return Patch(
        CRON_JOB,
        meta.namespace,
        meta.name,
        {"status": status},
        subresource="status",
        uid=meta.uid,
        revision=revision,
    )


@dataclass(frozen=True, slots=True)
class _SeenSchedule:
    """A CronJob's schedule at the last pass. No field of the object says when it was edited."""

    uid: str
    schedule: tuple[str, str | None]
    edited_at: float


def _track_schedule(seen: _SeenSchedule | None, cron: CronJob, now: float) -> _SeenSchedule:
    uid = cron.metadata.uid
    schedule = (cron.spec.schedule, cron.spec.time_zone)
    if seen is None or seen.uid != uid:
        return _SeenSchedule(uid, schedule, edited_at=0.0)
    return seen if seen.schedule == schedule else _SeenSchedule(uid, schedule, edited_at=now)


class CronJobController:
    """The CronJob control loop: starts Jobs on schedule, and deletes old ones."""

    name = "cronjob-controller"

    def __init__(self) -> None:
        self._schedules: dict[str, _SeenSchedule] = {}
        self.sources = (Source(CRON_JOB, own_key), Source(JOB, controller_keys(CRON_JOB)))
        self.indices = (Index(JOB, CONTROLLER_UID, controller_uid_index),)

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Reconcile the CronJob `key`.

        An active Job that is missing from the cache is first looked up on the API server.
        """
        cron: CronJob | None = env.caches[CRON_JOB].get(key)
        if cron is None:
            self._schedules.pop(key, None)
            return Result()
        schedule = self._schedules[key] = _track_schedule(self._schedules.get(key), cron, env.now)
        if not env.current:
            return Result()
        jobs: Sequence[Job] = env.caches[JOB].by_index(CONTROLLER_UID, cron.metadata.uid)
        seen = {job.metadata.uid for job in jobs}
        for ref in cron.status.active:
            live = None if ref.uid in seen else await env.fetch(JOB, ref.name, ref.namespace)
            if live is not None and live.metadata.uid == ref.uid:
                return Result(again_s=1.0)
        return await confirm_before_delete(
            reconcile(cron, jobs, now=env.now, edited_at=schedule.edited_at),
            env,
            CRON_JOB,
            cron.metadata,
        )
