"""The order in which a ReplicaSet or a Job deletes surplus pods. Pure.

Source: `ActivePodsWithRanks` in kubernetes `pkg/controller/controller_utils.go`.
"""

import math
from collections.abc import Mapping
from typing import Any, Final

from wherry.api.objects import Pod
from wherry.api.times import parse_time
from wherry.controllers.workload.availability import ready_since

DELETION_COST: Final = "controller.kubernetes.io/pod-deletion-cost"


def scale_down_sort_key(pod: Pod, now: float, related: Mapping[str, int]) -> tuple[Any, ...]:
    """Return a sort key that puts the pod to delete first in a scale-down at the front.

    The criteria, in order: not scheduled; pending, unknown, running; not ready; a lower
    `pod-deletion-cost`; on a node with more pods of the same application; ready for a shorter time
    (by powers of two, so that the age does not decide between pods of one roll-out); restarted more
    often, or their sidecars; younger (likewise).
    """
    phase = {"Pending": 0, "Unknown": 1, "Running": 2}.get(pod.status.phase, 0)
    status = pod.status
    sidecars = {c.name for c in pod.spec.init_containers if c.restart_policy == "Always"}
    helping = (s.restart_count for s in status.init_container_statuses if s.name in sidecars)
    created = pod.metadata.creation_timestamp
    return (
        bool(pod.spec.node_name),
        phase,
        pod.ready,
        _deletion_cost(pod),
        -related.get(pod.spec.node_name, 0),
        _age_bucket(ready_since(pod) if pod.ready else None, now),
        -max((s.restart_count for s in status.container_statuses), default=0),
        -max(helping, default=0),
        _age_bucket(parse_time(created) if created else None, now),
        pod.metadata.uid,
    )


def _deletion_cost(pod: Pod) -> int:
    try:
        return int(pod.metadata.annotations.get(DELETION_COST, "0"))
    except ValueError:
        return 0


def _age_bucket(since: float | None, now: float) -> int:
    age_s = 0.0 if since is None else now - since
    return int(math.log2(age_s)) if age_s > 1 else 0
