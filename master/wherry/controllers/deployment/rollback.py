"""Automatic rollback of a Deployment with the annotation `wherry.io/rollback-on-failure`. Pure.

    rollout completes       its ReplicaSet gets the annotation LAST_COMPLETE, and all others lose it
    ProgressDeadlineExceeded    one patch restores that ReplicaSet's template and writes ROLLED_BACK
    the user's next update  ROLLED_BACK is removed

The controller keeps nothing in memory, so it may die between any two writes:

* LAST_COMPLETE follows from the condition Progressing, and is written before that condition changes
  again. This also covers a user who adds the annotation together with the bad update.
* The rollback is one patch at the resourceVersion that was read. If the user changed the Deployment
  meanwhile, or the patch is sent twice, the API server answers with a conflict.
* After a rollback the current ReplicaSet is the last complete one. If that fails too, there is
  nothing to return to, and the Deployment stays as it is.
* A timeout counts only for the ReplicaSet that the condition names. Example: v2 times out, the user
  applies v3, and the controller dies after creating v3's ReplicaSet. The condition still says
  ProgressDeadlineExceeded, but of v2; `restart_progress_deadline` replaces it, and v3 gets its full
  time.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from wherry.api import Json
from wherry.api.conditions import condition, find, without
from wherry.api.kinds import DEPLOYMENT, REPLICA_SET, Kind
from wherry.api.objects import Condition, ObjectMeta, Pod
from wherry.control.framework import Action, Emit, OutcomeEvents, Patch, reference
from wherry.controllers.deployment.revision import (
    LAST_COMPLETE,
    ROLLED_BACK,
    find_new_replica_set,
    revision_of,
)
from wherry.controllers.deployment.status import DONE, PROGRESSING, TIMED_OUT
from wherry.controllers.views import Deployment, ReplicaSet
from wherry.controllers.workload.template import normalize_template

ON_FAILURE: Final = "wherry.io/rollback-on-failure"
_CHANGE_CAUSE: Final = "kubernetes.io/change-cause"
_LONGEST_CAUSE: Final = 500


def is_rollback_enabled(d: Deployment) -> bool:
    """Tell whether the Deployment asks for automatic rollback."""
    return d.metadata.annotations.get(ON_FAILURE) == "true"


def find_rollback_target(d: Deployment, sets: Sequence[ReplicaSet]) -> ReplicaSet | None:
    """Return the last complete ReplicaSet, to which a failed rollout would be rolled back.

    Return None if automatic rollback is off, or no ReplicaSet other than the current one is marked
    as complete.
    """
    marked = next((rs for rs in sets if LAST_COMPLETE in rs.metadata.annotations), None)
    return (
        marked if is_rollback_enabled(d) and marked is not find_new_replica_set(d, sets) else None
    )


def why_rollback_impossible(d: Deployment, sets: Sequence[ReplicaSet]) -> str:
    """Return why automatic rollback is impossible for `d`; "" if it is possible or not enabled."""
    value = d.metadata.annotations.get(ON_FAILURE, "false")
    if value not in ("true", "false"):
        return f'the annotation {ON_FAILURE} must be "true" or "false", not {value[:40]!r}'
    if value == "false" or find_rollback_target(d, sets) is not None:
        return ""
    if any(LAST_COMPLETE in rs.metadata.annotations for rs in sets):
        return "the current revision is the last complete one"
    return "no earlier revision is known to have completed"


def rollback_annotation_patches(d: Deployment, sets: Sequence[ReplicaSet]) -> list[Action]:
    """Return the patches that update the annotations `wherry.io/last-complete` and `rolled-back`.

    These patches must be applied before any other action of the pass.
    """
    marked = {rs.metadata.name for rs in sets if LAST_COMPLETE in rs.metadata.annotations}
    progress = find(d.status.conditions, PROGRESSING)
    wanted = marked if is_rollback_enabled(d) else set()
    if is_rollback_enabled(d) and progress is not None and progress.reason == DONE:
        wanted = {rs.metadata.name for rs in sets if _condition_names_replica_set(progress, rs)}
    patches = [
        _annotation_patch(
            REPLICA_SET, rs.metadata, LAST_COMPLETE, "true" if name in wanted else None
        )
        for rs in sets
        if (name := rs.metadata.name) in marked ^ wanted
    ]
    if ROLLED_BACK in d.metadata.annotations:
        new = find_new_replica_set(d, sets)
        if new is None or new.metadata.name not in wanted:
            # By way of the status, which makes no new generation.
            patches.append(_annotation_patch(DEPLOYMENT, d.metadata, ROLLED_BACK, None, "status"))
    return patches


def _annotation_patch(
    kind: Kind, meta: ObjectMeta, key: str, value: str | None, subresource: str = ""
) -> Action:
    body = {"metadata": {"annotations": {key: value}}}
    return Patch(
        kind, meta.namespace, meta.name, body, subresource, meta.uid, meta.resource_version
    )


def _condition_names_replica_set(progress: Condition, rs: ReplicaSet) -> bool:
    """Tell whether the condition Progressing is about this ReplicaSet, going by its message."""
    return f'"{rs.metadata.name}"' in progress.message


def restart_progress_deadline(
    conditions: list[Condition], d: Deployment, new: ReplicaSet, now: float
) -> list[Condition]:
    """Return `conditions`, with Progressing restarted if it names a ReplicaSet other than `new`.

    This gives `new` a full progress deadline. It applies only to an unpaused Deployment with
    automatic rollback.
    """
    progress = find(conditions, PROGRESSING)
    if (
        not is_rollback_enabled(d)
        or d.spec.paused
        or progress is None
        or _condition_names_replica_set(progress, new)
    ):
        return conditions
    message = f'Found new replica set "{new.metadata.name}"'
    found = condition(PROGRESSING, "True", "FoundNewReplicaSet", message, now)
    return [*without(conditions, PROGRESSING), found]


def rollback_actions(
    d: Deployment, sets: Sequence[ReplicaSet], pods: Sequence[Pod]
) -> list[Action]:
    """Return the patch and Event that roll back a timed-out rollout; [] if no rollback is due.

    `pods` are the current ReplicaSet's pods, from which the message takes the cause.
    """
    progress = find(d.status.conditions, PROGRESSING)
    new = find_new_replica_set(d, sets)
    if (
        progress is None
        or progress.reason != TIMED_OUT
        or new is None
        or not _condition_names_replica_set(progress, new)
    ):
        return []
    to = find_rollback_target(d, sets)
    meta = d.metadata
    if to is None or d.spec.paused or meta.deleting:
        return []
    message = (
        f"Rolled back to revision {revision_of(to)}, because revision {revision_of(new)} made no "
        f"progress for {d.spec.progress_deadline_seconds} s: "
        f"{_unavailability_cause(new, pods)[:_LONGEST_CAUSE]}"
    )
    annotations = {ROLLED_BACK: message, _CHANGE_CAUSE: to.metadata.annotations.get(_CHANGE_CAUSE)}
    body = {
        "metadata": {"annotations": annotations},
        "spec": {
            "template": _diff_as_merge_patch(d.spec.template, normalize_template(to.spec.template))
        },
    }
    ref = reference(DEPLOYMENT, meta)
    telling = OutcomeEvents(ref, failure=("RollbackFailed", "Cannot roll back: {error}"))
    return [
        Patch(
            DEPLOYMENT,
            meta.namespace,
            meta.name,
            body,
            "",
            meta.uid,
            meta.resource_version,
            telling,
        ),
        Emit(ref, "Warning", "RolledBack", message),
    ]


def _diff_as_merge_patch(actual: Mapping[str, Any], desired: Mapping[str, Any]) -> Json:
    """Return a merge patch that turns `actual` into `desired`, with null for each removed key."""
    return dict.fromkeys(actual) | {
        key: _diff_as_merge_patch(actual[key], value)
        if isinstance(value, dict) and isinstance(actual.get(key), dict)
        else value
        for key, value in desired.items()
    }


def _unavailability_cause(rs: ReplicaSet, pods: Sequence[Pod]) -> str:
    """Return why the pods of `rs` did not become available, for the rollback's message.

    The rollback deletes these pods, so their status cannot be inspected afterwards.
    """
    if refused := find(rs.status.conditions, "ReplicaFailure"):
        return refused.message
    for pod in sorted(pods, key=lambda pod: pod.metadata.name):
        if not pod.ready and not pod.metadata.deleting:
            return f"pod {pod.metadata.name} {_describe_pod_problem(pod)}"
    return f"{rs.status.available_replicas} of its pods were available"


def _describe_pod_problem(pod: Pod) -> str:
    scheduled = find(pod.status.conditions, "PodScheduled")
    if scheduled is not None and scheduled.status == "False":
        return f"had no node: {scheduled.message}"
    for each in (*pod.status.init_container_statuses, *pod.status.container_statuses):
        state = each.state.waiting or each.state.terminated or {}
        if state.get("reason") not in (None, "PodInitializing", "Completed"):
            said = ": ".join(str(state[key]) for key in ("reason", "message") if state.get(key))
            return f"was not ready: container {each.name}: {said}"
        if each.state.running is not None and not each.ready:
            return f"was not ready: container {each.name} ran, with {each.restart_count} restarts"
    return "was not ready"


def rollback_warning_events(
    d: Deployment, sets: Sequence[ReplicaSet], after: Sequence[Condition]
) -> list[Action]:
    """Return an Event for an invalid annotation, or for a timeout that no rollback will follow.

    `after` are the conditions that this pass writes.
    """
    was, now = (find(each, PROGRESSING) for each in (d.status.conditions, after))
    timed_out = now is not None and now.reason == TIMED_OUT
    changed = d.status.observed_generation < d.metadata.generation
    due = timed_out and (changed or was != now) if is_rollback_enabled(d) else changed
    if not due or not (why := why_rollback_impossible(d, sets)):
        return []
    ref = reference(DEPLOYMENT, d.metadata)
    return [Emit(ref, "Warning", "RollbackFailed", f"Cannot roll back: {why}")]
