"""The delay before a Job's failed pod is replaced. Pure.

A failed pod may be gone a moment later, as an evicted one is. The controller therefore carries the
failures from pass to pass; otherwise a node with a NoExecute taint would use up `backoffLimit`
within seconds. A new leader begins with the pods that still exist.
Source: kubernetes `pkg/controller/job/backoff_utils.go`.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from wherry.api.objects import Pod
from wherry.controllers.job.pod import finished_at, is_deleted_and_untracked
from wherry.controllers.job.pod_counting import has_failed
from wherry.controllers.job.views import Job

FIRST_BACKOFF_S: Final = 10.0
MAX_BACKOFF_S: Final = 600.0
"""A failed pod is replaced after 10 s, the next in a row after 20 s, and so on up to this."""
_MAX_FAILURES: Final = 7
"""This many failures in a row reach the longest delay."""

Failures = Mapping[str, float]
"""When each pod failed, in epoch seconds, by the pod's uid."""


def consecutive_failures(job: Job, pods: Iterable[Pod], earlier: Failures) -> Failures:
    """Return the latest failures since the Job's last success, among `pods` and `earlier`."""
    failures = dict(earlier)
    last_success = 0.0
    for pod in pods:
        is_released = is_deleted_and_untracked(pod)
        if is_released or pod.metadata.uid in earlier:
            continue  # a deleted pod that was counted as failed may still exit with 0
        if pod.status.phase == "Succeeded":
            last_success = max(last_success, finished_at(pod))
        elif has_failed(job, pod):
            failures[pod.metadata.uid] = finished_at(pod)
    latest = sorted(failures.items(), key=lambda failure: failure[1])[-_MAX_FAILURES:]
    return {uid: date for uid, date in latest if date > last_success}


def remaining_backoff_s(failures: Failures, now: float) -> float:
    """Return the seconds until the next pod may be created; 0 or less if it may be now."""
    return max(failures.values()) + backoff_delay_s(len(failures)) - now if failures else 0.0


def backoff_delay_s(failures: int) -> float:
    """Return the delay after this many failures in a row."""
    return min(FIRST_BACKOFF_S * 2.0 ** (min(failures, _MAX_FAILURES) - 1), MAX_BACKOFF_S)
