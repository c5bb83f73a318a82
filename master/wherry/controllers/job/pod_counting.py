"""Counting the ended pods of a Job, each exactly once. Pure.

A counter and the pod that it counts are two objects, so no write changes both. A pod
therefore carries a finalizer until it is counted, and goes through three states:

    the pod                     status.uncountedTerminatedPods    status.succeeded, .failed
    has the finalizer           -                                 without it
    has the finalizer           has its uid                       without it
    has it no more, or is gone  has its uid                       without it
    likewise                    -                                 with it

Each arrow down is one write, and a process that dies between two of them leaves a state
that says what the next one is. Example: `failed: 2`, uncounted `[a]`, and pod `a` without
finalizer: the next status is `failed: 3`, uncounted `[]`. An index that succeeded needs no
uid: it is in `completedIndexes`, and counts once however often it is put there.

Source: kubernetes `trackJobStatusAndRemoveFinalizers` in `pkg/controller/job/job_controller.go`.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from msgspec.structs import replace

from wherry.api.objects import Pod
from wherry.controllers.job.failure_success_policy import FAIL_INDEX, IGNORE, failure_policy_action
from wherry.controllers.job.indexes import IndexSet, build_index_set
from wherry.controllers.job.pod import (
    completion_index,
    earlier_index_failures,
    finished_at,
    has_tracking_finalizer,
)
from wherry.controllers.job.views import Job, JobStatus, UncountedPods

MAX_UNCOUNTED: Final = 500
"""Uids in the status at once, and so pods counted in one pass: the status stays below 20 KB."""


class PodOutcome(Enum):
    """How a pod that still has its tracking finalizer is counted."""

    RUNNING = auto()
    SUCCEEDED = auto()
    FAILED = auto()
    DROPPED = auto()
    """Not counted: the Job does not want the pod, and only removes its finalizer."""


@dataclass(frozen=True, slots=True)
class JobPodCounts:
    """The count of a Job's succeeded and failed pods, and the pods whose finalizer may go.

    Attributes:
        status: The next status, as far as it is counters and uids.
        succeeded: Pods that succeeded (of an Indexed Job: indexes), counted or not yet.
        failed: Pods that failed, likewise, without those that the failure policy ignores.
        done: Indexes that succeeded.
        lost: Indexes that failed for good.
        retried: The last failed pod of each index that waits for a replacement. It stays until
            then, because the replacement takes the number of failures from it.
        release: Pods whose finalizer may go once `status` is written.
        unfinished: Whether pods remain that still have to be counted or released.
    """

    status: JobStatus
    succeeded: int
    failed: int
    done: IndexSet
    lost: IndexSet
    retried: dict[int, Pod]
    release: list[Pod]
    unfinished: bool


def replaces_only_failed(job: Job) -> bool:
    """Tell whether the Job replaces a terminating pod only after that pod has fully ended.

    This holds with `podReplacementPolicy: Failed` or a `podFailurePolicy`.
    """
    spec = job.spec
    return spec.pod_replacement_policy == "Failed" or spec.pod_failure_policy is not None


def has_failed(job: Job, pod: Pod) -> bool:
    """Tell whether a Job counts the pod as failed.

    A terminating pod counts too, unless it has succeeded or the Job replaces only pods that have
    fully ended.
    """
    if pod.status.phase == "Failed":
        return True
    going = pod.metadata.deleting and pod.status.phase != "Succeeded"
    return going and not replaces_only_failed(job)


def valid_index(job: Job, pod: Pod) -> int | None:
    """Return the pod's completion index; None if it has none or one beyond `completions`."""
    index = completion_index(pod)
    return index if index is not None and index < (job.spec.completions or 0) else None


def classify_tracked_pod(job: Job, pod: Pod) -> PodOutcome:
    """Return how a pod with the tracking finalizer is counted."""
    if pod.active:
        return PodOutcome.DROPPED if job.metadata.deleting else PodOutcome.RUNNING
    if job.is_indexed and valid_index(job, pod) is None:
        return PodOutcome.DROPPED
    if pod.status.phase == "Succeeded":
        return PodOutcome.SUCCEEDED
    if job.true_condition("SuccessCriteriaMet") and pod.metadata.deleting:
        return PodOutcome.DROPPED  # stopped because the others were enough
    if has_failed(job, pod) or job.true_condition("FailureTarget"):
        return PodOutcome.FAILED
    return PodOutcome.DROPPED if job.metadata.deleting else PodOutcome.RUNNING


def count_finished_pods(job: Job, pods: Sequence[Pod]) -> JobPodCounts:
    """Count the Job's succeeded and failed pods, and choose those that lose their finalizer."""
    tracked = [pod for pod in pods if has_tracking_finalizer(pod)]
    judged = [(pod, classify_tracked_pod(job, pod)) for pod in tracked]
    uncounted = job.status.uncounted_terminated_pods
    named = {*uncounted.succeeded, *uncounted.failed}
    won = [p for p, v in judged if v is PodOutcome.SUCCEEDED and p.metadata.uid not in named]
    ended = [p for p, v in judged if v is PodOutcome.FAILED]
    new = [
        p for p in ended if p.metadata.uid not in named and failure_policy_action(job, p) != IGNORE
    ]

    done, lost = _completed_and_failed_indexes(job, won, ended)
    retried = _pods_awaiting_replacement(job, pods, ended, done, lost)
    waiting = {pod.metadata.uid for pod in retried.values()}
    over = [p for p, v in judged if v is not PodOutcome.RUNNING and p.metadata.uid not in waiting]
    release = over[:MAX_UNCOUNTED]
    status = _add_uncounted_pods(
        _flush_uncounted_pods(job, tracked), release, [] if job.is_indexed else won, new
    )
    succeeded = job.status.succeeded + len(uncounted.succeeded) + len(won)
    if job.is_indexed:
        succeeded = len(done)
        status = replace(status, succeeded=succeeded, completed_indexes=str(done))
    if job.spec.backoff_limit_per_index is not None:
        status = replace(status, failed_indexes=str(lost))
    return JobPodCounts(
        status=status,
        succeeded=succeeded,
        failed=job.status.failed + len(uncounted.failed) + len(new),
        done=done,
        lost=lost,
        retried=retried,
        release=release,
        unfinished=bool(tracked) or status.uncounted_terminated_pods != UncountedPods(),
    )


def _flush_uncounted_pods(job: Job, tracked: Sequence[Pod]) -> JobStatus:
    """Move uids from `uncountedTerminatedPods` into the Job's `succeeded` and `failed`.

    Only pods that are gone or have lost their tracking finalizer are moved.
    """
    held = {pod.metadata.uid for pod in tracked}
    old = job.status.uncounted_terminated_pods
    succeeded = [uid for uid in old.succeeded if uid in held]
    failed = [uid for uid in old.failed if uid in held]
    return replace(
        job.status,
        succeeded=job.status.succeeded + len(old.succeeded) - len(succeeded),
        failed=job.status.failed + len(old.failed) - len(failed),
        uncounted_terminated_pods=UncountedPods(succeeded=succeeded, failed=failed),
    )


def _add_uncounted_pods(
    status: JobStatus, release: Sequence[Pod], won: Sequence[Pod], failed: Sequence[Pod]
) -> JobStatus:
    """Add the uids of the pods that are to be released to `uncountedTerminatedPods`."""
    going = {pod.metadata.uid for pod in release}
    old = status.uncounted_terminated_pods
    new = [[p.metadata.uid for p in pods if p.metadata.uid in going] for pods in (won, failed)]
    uncounted = UncountedPods(succeeded=old.succeeded + new[0], failed=old.failed + new[1])
    return replace(status, uncounted_terminated_pods=uncounted)


def _completed_and_failed_indexes(
    job: Job, won: Sequence[Pod], ended: Sequence[Pod]
) -> tuple[IndexSet, IndexSet]:
    """Return a Job's completed indexes and its permanently failed indexes, which are disjoint."""
    if not job.is_indexed:
        return IndexSet(), IndexSet()
    completions = job.spec.completions or 0
    done = IndexSet.parse(job.status.completed_indexes, completions)
    lost = IndexSet.parse(job.status.failed_indexes, completions)
    found = {valid_index(job, pod) for pod in won}
    done |= build_index_set(index for index in found if index is not None and index not in lost)
    if job.spec.backoff_limit_per_index is None:
        return done, IndexSet()
    found = {valid_index(job, pod) for pod in ended if _fails_its_index(job, pod)}
    return done, lost | build_index_set(i for i in found if i is not None and i not in done)


def _fails_its_index(job: Job, pod: Pod) -> bool:
    if job.true_condition("FailureTarget") and pod.metadata.deleting:
        return False  # the Job itself has stopped it
    action = failure_policy_action(job, pod)
    counted, _ignored = earlier_index_failures(pod)
    past = action != IGNORE and counted >= (job.spec.backoff_limit_per_index or 0)
    return action == FAIL_INDEX or past


def _pods_awaiting_replacement(
    job: Job, pods: Sequence[Pod], ended: Sequence[Pod], done: IndexSet, lost: IndexSet
) -> dict[int, Pod]:
    """Return, by index, the last failed pod of each index that still awaits a replacement.

    The result is empty without `backoffLimitPerIndex`, or when the Job is ending.
    """
    if job.spec.backoff_limit_per_index is None or job.metadata.deleting:
        return {}
    if job.true_condition("FailureTarget") or job.true_condition("SuccessCriteriaMet"):
        return {}
    running = {completion_index(pod) for pod in pods if pod.active}
    last: dict[int, Pod] = {}
    for pod in sorted(ended, key=lambda pod: (sum(earlier_index_failures(pod)), finished_at(pod))):
        index = valid_index(job, pod)
        if index is not None and not (index in running or index in done or index in lost):
            last[index] = pod
    return last
