"""A Deployment's status: counters, and the conditions that `kubectl rollout status` waits for.

Pure.

Available    are at least `replicas - maxUnavailable` pods available?
Progressing  True while something moves or all is done, False when nothing has moved for
             `progressDeadlineSeconds`. Its `lastUpdateTime` is when something last moved.
ReplicaFailure  a ReplicaSet cannot create its pods.

Source: kubernetes `pkg/controller/deployment/progress.go` and `util/deployment_util.go`.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from wherry.api import Json
from wherry.api.conditions import condition, find, to_json, with_condition, without
from wherry.api.kinds import DEPLOYMENT
from wherry.api.objects import Condition
from wherry.api.times import parse_time
from wherry.control.framework import Patch
from wherry.controllers.deployment import rollout
from wherry.controllers.views import Deployment, DeploymentStatus, ReplicaSet

PROGRESSING = "Progressing"
DONE = "NewReplicaSetAvailable"
TIMED_OUT = "ProgressDeadlineExceeded"


@dataclass(frozen=True, slots=True)
class ReplicaCounts:
    """The status counters of a Deployment's ReplicaSets, summed up."""

    replicas: int
    updated: int
    ready: int
    available: int
    terminating: int | None
    wanted: int
    new_name: str
    failure: Condition | None

    @staticmethod
    def from_replica_sets(new: ReplicaSet | None, sets: Sequence[ReplicaSet]) -> "ReplicaCounts":
        """Sum the status counters of `sets`, which include the ReplicaSet `new`, if any."""
        failures = [
            c
            for rs in [*([new] if new is not None else []), *sets]
            if (c := find(rs.status.conditions, "ReplicaFailure")) is not None
        ]
        going = [rs.status.terminating_replicas for rs in sets if rs.status.observed_generation]
        return ReplicaCounts(
            replicas=sum(rs.status.replicas for rs in sets),
            updated=new.status.replicas if new is not None else 0,
            ready=sum(rs.status.ready_replicas for rs in sets),
            available=sum(rs.status.available_replicas for rs in sets),
            terminating=None if None in going else sum(n or 0 for n in going),
            wanted=rollout.total_replicas(sets),
            new_name=new.metadata.name if new is not None else "",
            failure=failures[0] if failures else None,
        )

    def is_complete(self, d: Deployment) -> bool:
        """Tell whether all pods are new and available, and no old one is left."""
        return self.updated == self.replicas == self.available == d.replicas

    def has_progressed(self, since: DeploymentStatus) -> bool:
        """Tell whether the rollout has progressed since the status `since`."""
        return (
            self.updated > since.updated_replicas
            or self.replicas - self.updated < since.replicas - since.updated_replicas
            or self.ready > since.ready_replicas
            or self.available > since.available_replicas
        )


def next_status(
    d: Deployment, seen: ReplicaCounts, *, failure: str, now: float
) -> DeploymentStatus:
    """Return the Deployment's next status; `failure` is why a ReplicaSet was not created."""
    conditions = _with_available_condition(d, seen, now)
    if d.spec.progress_deadline_seconds is None:
        conditions = without(conditions, PROGRESSING)
    else:
        conditions = _progress_conditions(replace_conditions(d, conditions), seen, failure, now)
    if seen.failure is not None:
        conditions = with_condition(conditions, seen.failure)
    else:
        conditions = without(conditions, "ReplicaFailure")
    return DeploymentStatus(
        observed_generation=d.metadata.generation,
        replicas=seen.replicas,
        updated_replicas=seen.updated,
        ready_replicas=seen.ready,
        available_replicas=seen.available,
        unavailable_replicas=max(0, seen.wanted - seen.available),
        terminating_replicas=seen.terminating,
        collision_count=d.status.collision_count,
        conditions=conditions,
    )


def replace_conditions(d: Deployment, conditions: list[Condition]) -> Deployment:
    """Return a copy of the Deployment with `conditions` as its `.status.conditions`."""
    return replace(d, status=replace(d.status, conditions=conditions))


def _with_available_condition(d: Deployment, seen: ReplicaCounts, now: float) -> list[Condition]:
    if seen.available >= d.replicas - rollout.rolling_update_bounds(d).max_unavailable:
        new = condition(
            "Available",
            "True",
            "MinimumReplicasAvailable",
            "Deployment has minimum availability.",
            now,
        )
    else:
        new = condition(
            "Available",
            "False",
            "MinimumReplicasUnavailable",
            "Deployment does not have minimum availability.",
            now,
        )
    return with_condition(d.status.conditions, new)


def with_progressing_condition(
    conditions: list[Condition], d: Deployment, status: str, reason: str, message: str, now: float
) -> list[Condition]:
    """Return `conditions` with Progressing set; unchanged without `progressDeadlineSeconds`."""
    if d.spec.progress_deadline_seconds is None:
        return conditions
    return with_condition(conditions, condition(PROGRESSING, status, reason, message, now))


def _progress_conditions(
    d: Deployment, seen: ReplicaCounts, failure: str, now: float
) -> list[Condition]:
    conditions = list(d.status.conditions)
    current = find(conditions, PROGRESSING)
    reason = current.reason if current is not None else ""
    subject = (
        f'ReplicaSet "{seen.new_name}"' if seen.new_name else f'Deployment "{d.metadata.name}"'
    )
    if d.spec.paused or reason == "DeploymentPaused":
        return _pause_conditions(conditions, d, reason, now)
    if seen.replicas == seen.updated and reason == DONE:
        return conditions  # a pod that dies later is not a roll-out that fails
    if failure and not seen.new_name:
        new = condition(PROGRESSING, "False", "ReplicaSetCreateError", failure, now)
    elif reason == "NewReplicaSetCreated" and not seen.new_name:
        return conditions  # the next pass sees the ReplicaSet, and can name it
    elif seen.is_complete(d):
        message = f"{subject} has successfully progressed."
        new = condition(PROGRESSING, "True", DONE, message, now)
    elif seen.has_progressed(d.status):
        new = condition(PROGRESSING, "True", "ReplicaSetUpdated", f"{subject} is progressing.", now)
        conditions = _refresh_last_update_time(conditions, new)
    elif _has_timed_out(d, current, now):
        message = f"{subject} has timed out progressing."
        new = condition(PROGRESSING, "False", TIMED_OUT, message, now)
    else:
        return conditions
    return with_condition(conditions, new)


def _refresh_last_update_time(conditions: list[Condition], new: Condition) -> list[Condition]:
    """Copy `lastUpdateTime` from `new` to the condition of equal type, status and reason.

    The progress deadline runs from that time, so it must move even if nothing else changes.
    """
    return [
        replace(c, last_update_time=new.last_update_time)
        if (c.type, c.status, c.reason) == (new.type, new.status, new.reason)
        else c
        for c in conditions
    ]


def _pause_conditions(
    conditions: list[Condition], d: Deployment, reason: str, now: float
) -> list[Condition]:
    """Update the conditions for a pause, during which the progress deadline does not run."""
    if reason == TIMED_OUT:
        return conditions
    if d.spec.paused:
        return with_progressing_condition(
            conditions, d, "Unknown", "DeploymentPaused", "Deployment is paused", now
        )
    return with_progressing_condition(
        conditions, d, "Unknown", "DeploymentResumed", "Deployment is resumed", now
    )


def _progress_deadline(d: Deployment, current: Condition | None) -> float | None:
    """Return the epoch time at which the progress deadline expires; None if none is running."""
    limit_s = d.spec.progress_deadline_seconds
    if (
        limit_s is None
        or current is None
        or current.reason in (DONE, TIMED_OUT, "DeploymentPaused")
    ):
        return None
    since = current.last_update_time or current.last_transition_time
    return parse_time(since) + limit_s if since else None


def _has_timed_out(d: Deployment, current: Condition | None, now: float) -> bool:
    if current is not None and current.reason == TIMED_OUT:
        return True
    deadline = _progress_deadline(d, current)
    return deadline is not None and now > deadline


def requeue_after_s(d: Deployment, seen: ReplicaCounts, now: float) -> float | None:
    """Return the seconds until just after the progress deadline; None if none is running."""
    deadline = _progress_deadline(d, find(d.status.conditions, PROGRESSING))
    if deadline is None or d.spec.paused or seen.is_complete(d):
        return None
    return max(0.0, deadline - now) + 1.0  # dates have whole seconds


def status_patch(d: Deployment, status: DeploymentStatus) -> Patch:
    """Return the patch of the Deployment's status; most zero counters are omitted, as upstream."""
    body: Json = {
        "observedGeneration": status.observed_generation,
        "replicas": status.replicas or None,
        "updatedReplicas": status.updated_replicas or None,
        "readyReplicas": status.ready_replicas or None,
        "availableReplicas": status.available_replicas or None,
        "unavailableReplicas": status.unavailable_replicas or None,
        "terminatingReplicas": status.terminating_replicas,
        "collisionCount": status.collision_count,
        "conditions": [to_json(c, updated=True) for c in status.conditions] or None,
    }
    meta = d.metadata
    return Patch(
        DEPLOYMENT, meta.namespace, meta.name, {"status": body}, subresource="status", uid=meta.uid
    )
