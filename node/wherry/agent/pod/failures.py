"""A pod's failed actions and crashed containers: their back-off, and the Events about them.

`PodFailures` holds the retry time and the waiting reason of each failed action. Each container that
waits before its restart or its next pull gets one BackOff event.
"""

import logging
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from wherry.agent.images.puller import ImageError
from wherry.agent.plugins.events import PodEvents
from wherry.agent.pod.lifecycle.restart import restart_at, will_restart
from wherry.agent.pod.lifecycle.sync_types import ActionFailure, PodSnapshot
from wherry.agent.pod.status.render import crash_loop_message
from wherry.agent.runtime.interface import ContainerState, latest_attempt
from wherry.agent.spec.views import Pod
from wherry.api.clock import Clock
from wherry.client.backoff import exponential_s

PULL_FAILURE_SHOWN_S: Final = 1.0
"""How long the reason stays ErrImagePull before it becomes ImagePullBackOff."""
MAX_BACKOFF_S: Final = 64.0
_LONGEST_WAIT_S: Final = 600.0
"""Longer than any back-off; a retry that is due even later means that the clock was set back."""
_CURABLE: Final = (
    "CreateContainerConfigError",
    "ContainerCreating",
    "FailedMount",
    "ErrImagePull",
    "ImagePullBackOff",
)
"""Reasons of failures that a change of a ConfigMap or Secret may repair."""
log = logging.getLogger(__name__)


class PodFailures:
    """The failed sandbox starts, container starts and resizes of one pod, with their back-off.

    They are kept in memory only, so a restarted agent retries everything at once.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._by_name: dict[str, ActionFailure] = {}
        self._in_a_row: dict[str, int] = {}
        self._failed_pulls: dict[str, tuple[str, float]] = {}

    @property
    def by_container(self) -> dict[str, ActionFailure]:
        """Return a copy of the pod's failures by container name.

        The key "" stands for the sandbox, and `resize/ID` for the resize of a container.
        """
        now = self._clock.now()
        for name, failure in self._by_name.items():
            if failure.retry_at > now + _LONGEST_WAIT_S:  # the clock has been set back since
                self._by_name[name] = replace(failure, retry_at=now)
        return dict(self._by_name)

    def add(self, name: str, reason: str, message: str, retry_at: float = 0.0) -> None:
        """Add a failure; without `retry_at` the action is retried after 1, 2, 4 ... 64 seconds."""
        count = self._in_a_row.get(name, 0)
        self._in_a_row[name] = count + 1
        again = retry_at or self._clock.now() + exponential_s(
            count, first_s=1.0, most_s=MAX_BACKOFF_S
        )
        self._by_name[name] = ActionFailure(reason, message, again)

    def add_pull(self, name: str, error: ImageError, retry_at: float) -> None:
        """Record a failed image pull of container `name`, to be retried at `retry_at`."""
        self._failed_pulls[name] = (error.image, self._clock.now())
        self.add(name, error.reason, str(error), retry_at)

    def clear_failure(self, name: str) -> None:
        """Clear the failure and back-off recorded under `name`, as after a success."""
        self._by_name.pop(name, None)
        self._in_a_row.pop(name, None)

    def references_changed(self) -> None:
        """Remove failures that the change of a ConfigMap or Secret may have repaired."""
        self._by_name = {n: f for n, f in self._by_name.items() if f.reason not in _CURABLE}

    def retry_sandbox(self) -> bool:
        """Make a failed sandbox creation due for retry now; return whether one had failed."""
        if failure := self._by_name.get(""):
            self._by_name[""] = replace(failure, retry_at=self._clock.now())
        return failure is not None

    def failed_pulls(self) -> Iterator[tuple[str, str, float]]:
        """Yield a tuple for each container that has failed with ErrImagePull.

        The tuple has the container's name, its image, and the time at which the reason changes to
        ImagePullBackOff.
        """
        for name, failure in self.by_container.items():
            if failure.reason == "ErrImagePull":
                image, failed_at = self._failed_pulls[name]
                yield name, image, min(failed_at, failure.retry_at) + PULL_FAILURE_SHOWN_S

    def mark_image_pull_backoff(self, name: str, message: str) -> None:
        """Change the reason from ErrImagePull to ImagePullBackOff; the time of the retry stays."""
        pull = self._by_name[name]
        message = f"{message}: {pull.reason}: {pull.message}"
        self._by_name[name] = ActionFailure("ImagePullBackOff", message, pull.retry_at)


class CrashLoopReporter:
    """Records the BackOff Events for one pod's containers in CrashLoopBackOff."""

    def __init__(self, events: PodEvents) -> None:
        self._events = events
        self._told: set[str] = set()

    def record_backoff_events(self, snapshot: PodSnapshot) -> None:
        """Record one BackOff Event for each container that has newly entered CrashLoopBackOff."""
        pod = snapshot.pod
        if pod is None or snapshot.ending_since is not None:
            return
        self._told &= {record.id for record in snapshot.runtime.containers}
        for container in (*pod.spec.init_containers, *pod.spec.containers):
            record = latest_attempt(snapshot.runtime, container.name)
            if (
                record is None
                or record.state is not ContainerState.EXITED
                or record.id in self._told
                or not will_restart(pod, record)
                or restart_at(record, snapshot) <= snapshot.now
            ):
                continue
            self._told.add(record.id)
            text = f"Back-off restarting failed container {container.name} in pod {pod.full_name}"
            self._events.record_container_event(pod, container, "Warning", "BackOff", text)
            log.info(crash_loop_message(container.name, pod, record.backoff_s))


def begin_image_backoff(
    pod: Pod, failures: PodFailures, events: PodEvents, now: float
) -> float | None:
    """Switch containers from ErrImagePull to ImagePullBackOff once that is due.

    Return the earliest due time among the containers that were in ErrImagePull, or None.
    """
    due = []
    for name, image, change_at in failures.failed_pulls():
        if container := pod.container(name):
            due.append(change_at)
            if now >= change_at:
                message = f'Back-off pulling image "{image}"'
                failures.mark_image_pull_backoff(name, message)
                events.record_container_event(pod, container, "Normal", "BackOff", message)
                events.record_container_event(
                    pod, container, "Warning", "Failed", "Error: ImagePullBackOff"
                )
    return min(due, default=None)
