"""The part of a resize in a pod's plan and in its status. Pure."""

from typing import Any, Final

from wherry.agent.pod.lifecycle.plan import Action, KillContainer, Plan, ResizeContainer, Snapshot
from wherry.agent.pod.lifecycle.resize import actual, resize_key, wanted, with_compute
from wherry.agent.pod.lifecycle.state import ending, newest
from wherry.agent.spec.views import Container, Pod

DEFERRED_S: Final = 10.0
"""How often a resize for which there is no room is looked at again."""


def resize_step(snapshot: Snapshot, pod: Pod) -> Plan:
    """Resize or restart the containers whose resources are not those of the spec."""
    changes = wanted(pod, snapshot.runtime, snapshot.applied)
    reason, _ = snapshot.resize_pending(pod) if changes else ("", "")
    if reason:
        return Plan((), snapshot.now + DEFERRED_S if reason == "Deferred" else None)
    actions: list[Action] = []
    retries = []
    for resize in changes:
        record = resize.record
        failure = snapshot.failures.get(resize_key(record.id))
        if record.id in snapshot.unhealthy:
            continue
        if failure and snapshot.now < failure.retry_at:
            retries.append(failure.retry_at)
        elif resize.restart:
            message = f"Container {record.name} resize requires restart"
            grace_s = pod.spec.termination_grace_period_seconds
            actions.append(KillContainer(record.id, record.name, grace_s, message))
        else:
            actions.append(ResizeContainer(record.id, record.name))
    return Plan(tuple(actions), min(retries, default=None))


def resource_fields(pod: Pod, container: Container, snapshot: Snapshot) -> dict[str, Any]:
    """Return a container's `resources` (actual) and `allocatedResources` (reserved)."""
    record, asked = newest(snapshot.runtime, container.name), container.resources
    if record is None:
        return {}
    has = with_compute(asked, actual(pod, record, snapshot.applied))
    granted = has if has is asked or snapshot.resize_pending(pod)[0] else asked
    shown = {"requests": has.requests, "limits": has.limits}
    status: dict[str, Any] = {"resources": {k: dict(v) for k, v in shown.items() if v}}
    return status | ({"allocatedResources": dict(granted.requests)} if granted.requests else {})


def resize_conditions(pod: Pod, snapshot: Snapshot) -> list[tuple[str, bool, str, str]]:
    """Return the condition of a resize that is pending or in progress, if there is one."""
    changing = wanted(pod, snapshot.runtime, snapshot.applied)
    if not changing or ending(snapshot) is not None:
        return []
    reason, why = snapshot.resize_pending(pod)
    if reason:
        return [("PodResizePending", True, reason, why)]
    failures = [snapshot.failures.get(resize_key(r.record.id)) for r in changing]
    failed = next((f for f in failures if f is not None), None)
    reason, message = ("Error", failed.message) if failed is not None else ("", "")
    return [("PodResizeInProgress", True, reason, message)]
