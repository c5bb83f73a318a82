"""Computes a terminating pod's deadline, and the order in which its containers stop. Pure.

A pod has one end time, which preStop hooks, app containers and sidecars share. With sidecars s1 and
s2, and a deletion at 0 s with a grace period of 30 s:

     0 s  the apps get SIGTERM and 30 s; they end at 12 s
    12 s  s2 gets SIGTERM and 18 s; it ignores the signal
    30 s  s2 is killed; all sidecars that are left get SIGTERM together, and `LEAST_GRACE_S`

The period counts from when this node began to stop the pod, which the checkpoint keeps for a
restarted agent. The `deletionTimestamp` is no deadline: it has passed already on a node that was
cut off, or whose clock is ahead.
"""

import math
from typing import Final

from wherry.agent.pod.lifecycle.sync_types import KillContainer, PodSnapshot
from wherry.agent.runtime.config import GRACE_ANNOTATION
from wherry.agent.runtime.interface import ContainerRecord, ContainerState, RuntimePod

LEAST_GRACE_S: Final = 2.0
"""Every container has this long between SIGTERM and SIGKILL, as under the kubelet.

A `KillContainer` may carry less: the code that performs it applies this minimum.
"""


def live_containers(runtime: RuntimePod) -> list[ContainerRecord]:
    """Return the pod's containers that are running or in an unknown state."""
    states = (ContainerState.RUNNING, ContainerState.UNKNOWN)
    return [c for c in runtime.containers if c.state in states]


def recorded_grace_s(record: ContainerRecord) -> float:
    """Return the grace period that a container's pod had when the container was created."""
    return float(record.annotations.get(GRACE_ANNOTATION, "30"))


def next_kills(snapshot: PodSnapshot) -> tuple[KillContainer, ...]:
    """Return the kill actions that are due now for a terminating pod, to run in parallel."""
    records = live_containers(snapshot.runtime)
    if not records:
        return ()
    left_s = float(max(math.ceil(_kill_deadline(snapshot, records[0]) - snapshot.now), 0))
    pod = snapshot.pod or snapshot.last_seen
    sidecars = [c.name for c in pod.spec.sidecars] if pod is not None else []
    due = [r for r in records if r.name not in sidecars]
    if not left_s:
        due = records
    elif not due:
        due = [max(records, key=lambda r: sidecars.index(r.name))]
    return tuple(KillContainer(r.id, r.name, left_s, f"Stopping container {r.name}") for r in due)


def _kill_deadline(snapshot: PodSnapshot, record: ContainerRecord) -> float:
    since = snapshot.now if snapshot.ending_since is None else snapshot.ending_since
    pod = snapshot.pod or snapshot.last_seen
    rejection = snapshot.rejection
    if pod is None:
        return since + recorded_grace_s(record)
    meta = pod.metadata
    end = since + pod.spec.termination_grace_period_seconds
    if meta.deletion_timestamp is not None and meta.deletion_grace_period_seconds is not None:
        end = since + meta.deletion_grace_period_seconds
    if rejection is not None and rejection.grace_s is not None:
        end = min(end, since + rejection.grace_s)
    if snapshot.suspend_by is not None:
        end = min(end, snapshot.suspend_by)
    return end
