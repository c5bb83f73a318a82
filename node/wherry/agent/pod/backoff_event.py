"""Records one BackOff event for each container that waits before its restart or its next pull."""

import logging

from wherry.agent.pod.actions import PodEvents
from wherry.agent.pod.failures import Failures
from wherry.agent.pod.lifecycle.crash_loop import restart_at
from wherry.agent.pod.lifecycle.plan import Snapshot
from wherry.agent.pod.lifecycle.restart import will_restart
from wherry.agent.pod.lifecycle.state import newest
from wherry.agent.pod.status.render import crash_loop_message
from wherry.agent.runtime.interface import ContainerState
from wherry.agent.spec.views import Pod

log = logging.getLogger(__name__)


class CrashLoops:
    """The crash-looping containers of one pod."""

    def __init__(self, events: PodEvents) -> None:
        self._events = events
        self._told: set[str] = set()

    def note(self, snapshot: Snapshot) -> None:
        """Record an event for each container that has begun to wait."""
        pod = snapshot.pod
        if pod is None or snapshot.ending_since is not None:
            return
        self._told &= {record.id for record in snapshot.runtime.containers}
        for container in (*pod.spec.init_containers, *pod.spec.containers):
            record = newest(snapshot.runtime, container.name)
            if (
                record is None
                or record.state is not ContainerState.EXITED
                or record.id in self._told
                or not will_restart(pod, record)
                or restart_at(record, snapshot.now) <= snapshot.now
            ):
                continue
            self._told.add(record.id)
            text = f"Back-off restarting failed container {container.name} in pod {pod.full_name}"
            self._events.container(pod, container, "Warning", "BackOff", text)
            log.info(crash_loop_message(container.name, pod, record.backoff_s))


def begin_image_backoff(
    pod: Pod, failures: Failures, events: PodEvents, now: float
) -> float | None:
    """Change a reported ErrImagePull to ImagePullBackOff; return when that is due."""
    due = []
    for name, change_at in failures.failed_pulls():
        if container := pod.container(name):
            due.append(change_at)
            if now >= change_at:
                message = f'Back-off pulling image "{container.image}"'
                failures.back_off(name, message)
                events.container(pod, container, "Normal", "BackOff", message)
                events.container(pod, container, "Warning", "Failed", "Error: ImagePullBackOff")
    return min(due, default=None)
