"""TTL-after-finished controller: deletes Jobs some time after their end. Pure.

Source: kubernetes `pkg/controller/ttlafterfinished`.
"""

from wherry.api.kinds import JOB
from wherry.api.times import parse_time
from wherry.control.framework import Delete, Environment, Result, Source, own_key
from wherry.controllers.job.views import Job


def reconcile(job: Job, now: float) -> Result:
    """Delete a Job whose `ttlSecondsAfterFinished` has passed, or requeue it for that time."""
    ttl_s = job.spec.ttl_seconds_after_finished
    end = job.finished_condition
    if ttl_s is None or end is None or not end.last_transition_time or job.metadata.deleting:
        return Result()
    left_s = parse_time(end.last_transition_time) + ttl_s - now
    if left_s > 0:
        return Result(again_s=left_s)
    meta = job.metadata
    delete = Delete(
        JOB,
        meta.namespace,
        meta.name,
        meta.uid,
        propagation="Foreground",
        revision=meta.resource_version,  # somebody may have given it more time
    )
    return Result([delete])


class TTLAfterFinishedController:
    """Deletes finished Jobs after their `ttlSecondsAfterFinished`."""

    name = "ttl-after-finished-controller"
    indices = ()

    def __init__(self) -> None:
        self.sources = (Source(JOB, own_key),)

    async def reconcile(self, key: str, env: Environment) -> Result:
        job: Job | None = env.caches[JOB].get(key)
        return reconcile(job, env.now) if job is not None and env.current else Result()
