"""Removes the tracking finalizer from pods whose Job is gone or has ended. Pure.

Such a pod still has its Job's finalizer, and could never be deleted. A Job that exists counts
and releases its own pods (`pod_counting.py`).
Source: kubernetes `syncOrphanPod` in `pkg/controller/job/job_controller.go`.
"""

from collections.abc import Sequence

from wherry.api.kinds import JOB, POD
from wherry.api.objects import Pod
from wherry.control.framework import (
    CONTROLLER_UID,
    Caches,
    Environment,
    Index,
    Result,
    Source,
    controller_uid_index,
)
from wherry.controllers.job.pod import has_tracking_finalizer, remove_finalizer_patch
from wherry.controllers.job.views import Job


def _owning_job(caches: Caches, pod: Pod) -> Job | None:
    ref = pod.metadata.controller
    job: Job | None = caches[JOB].get(f"{pod.metadata.namespace}/{ref.name}") if ref else None
    return job if ref is not None and job is not None and job.metadata.uid == ref.uid else None


def is_abandoned(pod: Pod, job: Job | None) -> bool:
    """Tell whether a pod has the job-tracking finalizer although its Job is gone or finished.

    Args:
        pod: A pod.
        job: The Job that controls it, None where there is none (any more).
    """
    ref = pod.metadata.controller
    if not has_tracking_finalizer(pod) or (ref is not None and ref.kind != JOB.kind):
        return False
    return job is None or (job.is_managed_by_builtin and job.finished_condition is not None)


def _pod_keys(caches: Caches, _old: Pod | None, new: Pod | None) -> Sequence[str]:
    gone = new is None or not is_abandoned(new, _owning_job(caches, new))
    return () if gone or new is None else (new.metadata.key,)


def _job_keys(caches: Caches, old: Job | None, new: Job | None) -> Sequence[str]:
    """Return the keys of the pods that a deleted or finished Job left with its finalizer."""
    job = new or old
    if job is None or (new is not None and new.finished_condition is None):
        return ()
    pods: Sequence[Pod] = caches[POD].by_index(CONTROLLER_UID, job.metadata.uid)
    return [pod.metadata.key for pod in pods if has_tracking_finalizer(pod)]


class JobOrphanController:
    """Removes the job-tracking finalizer from pods whose Job is gone or finished."""

    name = "job-orphan-pod-controller"

    def __init__(self) -> None:
        self.sources = (Source(JOB, _job_keys), Source(POD, _pod_keys))
        self.indices = (Index(POD, CONTROLLER_UID, controller_uid_index),)

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Remove the job-tracking finalizer from the pod `key` if its Job is gone or finished.

        A Job missing from the cache is first looked up on the API server, since the cache may lag.
        """
        pod: Pod | None = env.caches[POD].get(key)
        if pod is None or not env.current:
            return Result()
        job = _owning_job(env.caches, pod)
        ref = pod.metadata.controller
        if not is_abandoned(pod, job):
            return Result()
        if job is None and ref is not None:
            live = await env.fetch(JOB, ref.name, pod.metadata.namespace)
            if live is not None and live.metadata.uid == ref.uid:
                return Result(again_s=1.0)
        return Result([remove_finalizer_patch(pod)])
