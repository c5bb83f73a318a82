"""CronJob and TTL-after-finished decisions, as transcripts of single passes."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import pytest

from support.objects.workloads import Json, meta, owner, view
from wherry.api.kinds import CRON_JOB
from wherry.api.times import format_time, parse_time
from wherry.control.framework import Action, Create, Delete, Emit, Patch, Result
from wherry.controllers.job.cron_job import SCHEDULED, reconcile
from wherry.controllers.job.ttl_after_finished import reconcile as expire
from wherry.controllers.job.views import CronJob, Job

NOON = parse_time("2026-06-01T12:00:00Z")
MINUTE = int(NOON) // 60


def cron(status: Json | None = None, *, created: float = NOON - 600, **spec: Any) -> CronJob:
    template = {"metadata": {"labels": {"app": "c"}}, "spec": {"backoffLimit": 3}}
    return view(
        CronJob,
        {
            "metadata": meta("c", creationTimestamp=format_time(created)),
            "spec": {"schedule": "*/5 * * * *", "jobTemplate": template, **spec},
            "status": status or {},
        },
    )


def ran(minutes_ago: int = 5, **status: Any) -> Json:
    """Return the status after a run."""
    return {"lastScheduleTime": format_time(NOON - 60 * minutes_ago), **status}


def job(name: str, end: str = "", *, scheduled: bool = True, age_s: int = 300) -> Job:
    date = format_time(NOON - age_s)
    conditions = [{"type": end, "status": "True", "lastTransitionTime": date}] if end else []
    return view(
        Job,
        {
            "metadata": meta(
                name,
                annotations={SCHEDULED: date} if scheduled else {},
                ownerReferences=[{**owner("CronJob", "c"), "apiVersion": CRON_JOB.api_version}],
            ),
            "status": {
                "startTime": date,
                "conditions": conditions,
                "completionTime": date if end == "Complete" else None,
            },
        },
    )


def ref(name: str) -> Json:
    return {"apiVersion": "batch/v1", "kind": "Job", "namespace": "default"} | {
        "name": name,
        "uid": f"uid-{name}",
    }


def brief(actions: Sequence[Action]) -> list[object]:
    """Say what the actions do, without their bodies."""
    said: list[object] = []
    for action in actions:
        match action:
            case Create(body=body):
                said.append(f"create {body['metadata']['name']}")
            case Delete(name=name):
                said.append(f"delete {name}")
            case Emit(reason=reason):
                said.append(f"tell {reason}")
            case Patch(body=body):
                status = body["status"]
                active = {"active": [r["name"] for r in status.get("active") or ()]}
                said.append({k: v for k, v in (status | active).items() if v})
            case _:
                raise AssertionError(action)
    return said


@dataclass(frozen=True)
class Case:
    id: str
    cron: CronJob
    jobs: tuple[Job, ...]
    want: list[object]
    now: float = NOON


AT_NOON: list[object] = [f"create c-{MINUTE}", {"lastScheduleTime": "2026-06-01T12:00:00Z"}]
RUNS = ran(active=[ref("a")])

CASES = [
    Case("due", cron(ran()), (), AT_NOON),
    Case("not yet due", cron(ran()), (), [], now=NOON - 1),
    Case("new, and not yet due", cron(created=NOON + 1), (), [], now=NOON + 100),
    Case("only the last of those that were missed", cron(ran(60)), (), AT_NOON, now=NOON + 250),
    Case("suspended", cron(ran(60), suspend=True), (), []),
    Case("too many were missed", cron(ran(60 * 24)), (), ["tell TooManyMissedTimes", *AT_NOON]),
    Case(
        "not so with a deadline",
        cron(ran(60 * 24), startingDeadlineSeconds=60),
        (),
        AT_NOON,
        now=NOON + 60,
    ),
    Case(
        "too late",
        cron(ran(), startingDeadlineSeconds=60),
        (),
        ["tell MissSchedule"],
        now=NOON + 61,
    ),
    Case(
        "another still runs",
        cron(RUNS),
        (job("a"),),
        AT_NOON,
    ),
    Case(
        "another still runs, and may not",
        cron(RUNS, concurrencyPolicy="Replace"),
        (job("a"),),
        ["delete a", *AT_NOON],
    ),
    Case(
        "another still runs, and has precedence",
        cron(RUNS, concurrencyPolicy="Forbid"),
        (job("a"),),
        ["tell JobAlreadyActive"],
    ),
    Case(
        "a job started by hand has not",
        cron(ran(), concurrencyPolicy="Forbid"),
        (job("by-hand", scheduled=False),),
        AT_NOON,
    ),
    Case(
        "a pass was cut off after it had created the job",
        cron(ran()),
        (job(f"c-{MINUTE}"),),
        [{"active": [f"c-{MINUTE}"]}, {"lastScheduleTime": "2026-06-01T12:00:00Z"}],
    ),
    Case(
        "one succeeded",
        cron(ran(0, active=[ref("a")])),
        (job("a", "Complete"),),
        [{"lastSuccessfulTime": "2026-06-01T11:55:00Z"}, "tell SawCompletedJob"],
    ),
    Case("one was deleted", cron(ran(0, active=[ref("a")])), (), [{}, "tell MissingJob"]),
    Case(
        "history",
        cron(ran(0), successfulJobsHistoryLimit=1, failedJobsHistoryLimit=0),
        (job("old", "Complete", age_s=900), job("bad", "Failed"), job("new", "Complete")),
        [{"lastSuccessfulTime": "2026-06-01T11:55:00Z"}, "delete old", "delete bad"],
    ),
    Case(
        "in its zone",
        cron(ran(60 * 20), schedule="0 14 * * *", timeZone="Europe/Berlin"),
        (),
        AT_NOON,
    ),
    Case("no such zone", cron(ran(), timeZone="Europe/Atlantis"), (), ["tell UnknownTimeZone"]),
    Case("never due", cron(ran(), schedule="0 0 31 2 *"), (), ["tell InvalidSchedule"]),
]


@pytest.mark.parametrize("case", CASES, ids=lambda c: c.id)
def test_cron_job_actions_follow_its_schedule_and_existing_jobs(case: Case) -> None:
    assert brief(reconcile(case.cron, case.jobs, now=case.now).actions) == case.want


def test_cron_job_is_requeued_when_the_next_job_is_due() -> None:
    assert reconcile(cron(ran()), (), now=NOON + 10).again_s == 290


def test_job_is_created_from_the_template_with_its_scheduled_time() -> None:
    [create, _] = reconcile(cron(ran(), timeZone="Asia/Kolkata"), (), now=NOON).actions
    assert isinstance(create, Create)
    assert create.body == {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {
            "name": f"c-{MINUTE}",
            "namespace": "default",
            "labels": {"app": "c"},
            "annotations": {SCHEDULED: "2026-06-01T17:30:00+05:30"},
            "ownerReferences": [{**owner("CronJob", "c"), "apiVersion": "batch/v1"}],
        },
        "spec": {"backoffLimit": 3},
    }


@pytest.mark.parametrize(
    ("ttl_s", "end", "want"),
    [
        pytest.param(None, "Complete", Result(), id="no time to live"),
        pytest.param(0, "", Result(), id="runs"),
        pytest.param(301, "Failed", Result(again_s=1.0), id="not yet"),
        pytest.param(300, "Complete", "delete", id="over"),
    ],
)
def test_an_ended_job_is_deleted_after_its_time_to_live(
    ttl_s: int | None, end: str, want: Result | str
) -> None:
    ended = job("a", end)
    spec = {"ttlSecondsAfterFinished": ttl_s}
    whole = view(Job, {"metadata": meta("a"), "spec": spec})
    result = expire(Job(metadata=ended.metadata, spec=whole.spec, status=ended.status), NOON)
    if isinstance(want, str):
        [delete] = result.actions
        assert isinstance(delete, Delete)
        assert (delete.name, delete.propagation) == ("a", "Foreground")
    else:
        assert result == want
