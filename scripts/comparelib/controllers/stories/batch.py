"""Stories of Jobs and CronJobs."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from random import Random

from comparelib.controllers.kubelet import hours_ago
from comparelib.controllers.steps import (
    Step,
    crash_and_delete,
    create,
    delete,
    delete_finished_pods,
    exit_pod,
    patch,
    set_kubelet,
    taint,
)
from comparelib.controllers.stories.parts import (
    NODE,
    PROPAGATIONS,
    flip,
    node,
    one_field,
    optional,
    template,
    weighted,
)
from wherry.api import Json


def _job_spec(rng: Random) -> Json:
    spec = optional(
        rng,
        parallelism=(2, 3),
        completions=(2, 5),
        backoffLimit=(1, 3, 6),
        podReplacementPolicy=["Failed"],
    )
    actions = ["Ignore", "Count", "FailJob"]
    if flip(rng):
        rule = one_field(rng, succeededCount=(1, 2), succeededIndexes=("0", "1-2"))
        spec |= {"completionMode": "Indexed", "completions": rng.choice((3, 5))}
        spec |= optional(rng, backoffLimitPerIndex=(0, 1), successPolicy=[{"rules": [rule]}])
    if "backoffLimitPerIndex" in spec:
        spec |= optional(rng, maxFailedIndexes=(0, 2))
        actions.append("FailIndex")
    if flip(rng, 0.3):
        codes = {"operator": rng.choice(("In", "NotIn")), "values": [42]}
        spec["podFailurePolicy"] = {
            "rules": [{"action": rng.choice(actions), "onExitCodes": codes}]
        }
    return spec | {"template": template(restartPolicy="Never", **optional(rng, nodeName=[NODE]))}


def job(rng: Random) -> Iterator[Step]:
    yield node()
    yield create("Job", "app", spec=_job_spec(rng))
    for _ in range(rng.randrange(1, 9)):
        target = rng.randrange(60)
        yield weighted(
            rng,
            (6, exit_pod(target, rng.choice((0, 0, 1, 42)))),
            (2, crash_and_delete(target)),
            (
                2,
                patch("Job", "app", spec=one_field(rng, suspend=(True, False), parallelism=(1, 4))),
            ),
            (1, set_kubelet(stops_slowly=flip(rng, 0.7))),
        )
    if flip(rng, 0.7):
        yield delete_finished_pods()
    yield weighted(
        rng,
        (3, taint(NODE, "NoExecute")),  # last, because its back-off runs in real time
        (2, patch("Job", "app", spec={"activeDeadlineSeconds": 1})),
        (1, patch("Job", "app", spec={"ttlSecondsAfterFinished": 0})),
        (1, delete("Job", "app", rng.choice(PROPAGATIONS))),
    )


def cron_job(rng: Random) -> Iterator[Step]:
    """The schedules are daily and lie hours back; an older `lastScheduleTime` makes them due."""
    now = datetime.now(UTC)

    def schedule(*hours: int) -> str:
        return f"0 {(now - timedelta(hours=rng.choice(hours))).hour} * * *"

    def last_ran(*hours: int) -> Step:
        return patch(
            "CronJob", "app", "/status", status={"lastScheduleTime": hours_ago(rng.choice(hours))}
        )

    fields = optional(
        rng,
        concurrencyPolicy=("Forbid", "Replace"),
        startingDeadlineSeconds=(60, 86400),
        successfulJobsHistoryLimit=(0, 1),
        failedJobsHistoryLimit=(0, 1),
        timeZone=["Etc/UTC"],
    )
    job_template = {"spec": {"backoffLimit": 0, "template": template(restartPolicy="Never")}}
    yield node()
    yield create(
        "CronJob", "app", spec={"schedule": schedule(5, 8), "jobTemplate": job_template, **fields}
    )
    yield last_ran(4, 12, 12, 100, 5000)
    for _ in range(rng.randrange(5)):
        yield weighted(
            rng,
            (3, exit_pod(0, rng.choice((0, 1)))),
            (1, delete("Job", 0)),
            (1, patch("CronJob", "app", spec={"suspend": flip(rng)})),
        )
    # Last, because any later change makes Kubernetes catch up on times before the edit.
    yield patch("CronJob", "app", spec={"schedule": schedule(1, 2, 10)})
