"""Decides about resizing a running container. Pure.

    as in the spec    -> nothing
    more than a node  -> PodResizePending, Infeasible; the container goes on as it was
    more than is left -> PodResizePending, Deferred; the same, until another pod leaves room
    else              -> PodResizeInProgress; the runtime resizes it, or it is restarted
                         if its resizePolicy says so for the changed resource

A container's present resources are those that this agent set (`Applied`), else those in its status,
else those of its creation, which are an annotation of the container. An agent that died between the
runtime's change and the status update sets them once more.

A container without a limit has the pod's, so a change of pod-level resources resizes every
container. The pod has its old resources until the last one is done. Source: the kubelet's
`allocation` and `kuberuntime` packages.
"""

from dataclasses import dataclass
from typing import Any, Final

import msgspec

from wherry.agent.pod.lifecycle.state import termination_reason
from wherry.agent.pod.lifecycle.sync_types import (
    Action,
    Applied,
    KillContainer,
    PodSnapshot,
    ResizeContainer,
    SyncPlan,
)
from wherry.agent.runtime.interface import (
    ContainerRecord,
    ContainerState,
    RuntimePod,
    latest_attempt,
)
from wherry.agent.spec.resources import (
    COMPUTE,
    CpuAndMemory,
    cpu_and_memory_amounts,
    format_amounts,
    pod_requests,
    requested_cpu_and_memory,
    same_cpu_and_memory,
    with_cpu_and_memory,
    with_pod_level_resources,
    with_resources,
)
from wherry.agent.spec.views import Container, Pod
from wherry.api.objects import ResourceRequirements

RESOURCES_ANNOTATION: Final = "wherry.io/resources"
"""On a container: the requests and limits that it was created with, as JSON."""
_decode = msgspec.json.Decoder(ResourceRequirements).decode
DEFERRED_S: Final = 10.0
"""How often a Deferred resize is tried again."""


@dataclass(frozen=True, slots=True)
class PendingResize:
    """A running container whose resources differ from those of the spec."""

    record: ContainerRecord
    container: Container
    restart: bool


def resources_annotation(container: Container) -> str:
    """Return the container's cpu and memory resources as JSON, for `wherry.io/resources`."""
    return msgspec.json.encode(_cpu_and_memory_only(container.resources)).decode()


def actual_resources(
    pod: Pod, record: ContainerRecord, applied: Applied
) -> ResourceRequirements | None:
    """Return the requests and limits that a container currently runs with.

    Return None if they are unknown, because an older agent created the container. An init container
    that has succeeded also gives None, so that the pod counts with those of the spec.
    """
    if _is_completed_init(pod, record):
        return None
    if record.id in applied:
        return applied[record.id]
    said = pod.container_status(record.name)
    if said is not None and said.resources is not None and said.container_id.endswith(record.id):
        return said.resources
    text = record.annotations.get(RESOURCES_ANNOTATION)
    return _decode(text) if text else None


def _is_completed_init(pod: Pod, record: ContainerRecord) -> bool:
    if record.state is not ContainerState.EXITED or record.exit_code:
        return False
    return any(c.name == record.name and not c.is_sidecar for c in pod.spec.init_containers)


def pod_level_key(container_id: str) -> str:
    """Return the key in `Applied` of the pod-level resources that a container was given."""
    return f"pod/{container_id}"


def _outdated_pod_resources(
    pod: Pod, record: ContainerRecord, applied: Applied
) -> ResourceRequirements | None:
    """Return the pod-level resources a container runs with if the spec differs; else None."""
    if (asked := pod.spec.resources) is None:
        return None
    had = applied.get(pod_level_key(record.id), pod.status.resources)
    return None if had is None or same_cpu_and_memory(had, asked) else had


def _old_pod_level_resources(
    pod: Pod, runtime: RuntimePod, applied: Applied
) -> ResourceRequirements | None:
    """Return the old pod-level resources while their resize is incomplete; otherwise None."""
    if pod.spec.resources is None:
        return None
    names = (c.name for c in (*pod.spec.containers, *pod.spec.init_containers))
    records = [
        r
        for name in names
        if (r := latest_attempt(runtime, name)) and not _is_completed_init(pod, r)
    ]
    running = [record for record in records if record.state is ContainerState.RUNNING]
    for record in running or records:  # if nothing runs, the last runs show what the pod had
        if outdated := _outdated_pod_resources(pod, record, applied):
            return outdated
    return None


def containers_to_resize(pod: Pod, runtime: RuntimePod, applied: Applied) -> list[PendingResize]:
    """Return the running containers whose resources are not those of the spec."""
    found = []
    for container in (*pod.spec.containers, *pod.spec.init_containers):
        record = next((r for r in runtime.containers if r.name == container.name), None)
        if record is None or record.state is not ContainerState.RUNNING:
            continue
        actual = actual_resources(pod, record, applied) or container.resources
        old_pod_level = _outdated_pod_resources(pod, record, applied)
        if old_pod_level is None and same_cpu_and_memory(actual, container.resources):
            continue
        pod_level = pod.spec.resources
        before = _with_pod_level_limits(actual, old_pod_level or pod_level)
        after = _with_pod_level_limits(container.resources, pod_level)
        runs_once = not container.is_sidecar and container in pod.spec.init_containers
        restart = not runs_once and _resize_needs_restart(container, before, after)
        found.append(PendingResize(record, container, restart))
    return found


def is_pod_resize_granted(snapshot: PodSnapshot, pod: Pod, record: ContainerRecord) -> bool:
    """Tell whether a granted resize gives the container's next run new pod-level resources."""
    return (
        _outdated_pod_resources(pod, record, snapshot.applied) is not None
        and not resize_pending_reason(snapshot, pod)[0]
    )


def resize_key(container_id: str) -> str:
    """Return the key of a container's resize in `PodSnapshot.failures`."""
    return f"resize/{container_id}"


def with_actual_resources(pod: Pod, runtime: RuntimePod, applied: Applied) -> Pod:
    """Return a copy of `pod` with the resources it actually runs with in place of the spec's."""
    by_name = {r.name: actual_resources(pod, r, applied) for r in reversed(runtime.containers)}
    return with_pod_level_resources(
        with_resources(pod, by_name), _old_pod_level_resources(pod, runtime, applied)
    )


def reserved_resources(pod: Pod, runtime: RuntimePod, applied: Applied) -> CpuAndMemory:
    """Return the cpu and memory that a pod reserves on the node.

    Existing containers count with their actual requests, the others with those of the spec.
    """
    return requested_cpu_and_memory(with_actual_resources(pod, runtime, applied))


def resize_refusal(
    pod: Pod, has: CpuAndMemory, size: CpuAndMemory, others: CpuAndMemory
) -> tuple[str, str]:
    """Return reason and message why the node refuses a resize; ("", "") if it does not.

    Args:
        pod: The pod with the new requests.
        has: The pod's reserved resources (`reserved_resources`). A smaller request is always
            granted.
        size: The node's allocatable resources.
        others: The resources that the node's other pods have reserved.
    """
    asked = requested_cpu_and_memory(pod)
    deferred = ""
    for name in ("cpu", "memory"):
        wants = asked.amount_of(name)
        most = size.amount_of(name)
        if most and wants > most:
            why = f"Node didn't have enough capacity: {name}, requested: {wants}, capacity: {most}"
            return "Infeasible", why
        used = others.amount_of(name)
        if most and wants > has.amount_of(name) and wants + used > most and not deferred:
            deferred = (
                f"Node didn't have enough resource: {name}, requested: {wants}, used: {used}, "
                f"capacity: {most}"
            )
    return ("Deferred", deferred) if deferred else ("", "")


def resize_pending_reason(snapshot: PodSnapshot, pod: Pod) -> tuple[str, str]:
    """Return reason and message for PodResizePending; ("", "") if the node grants the resize."""
    has = reserved_resources(pod, snapshot.runtime, snapshot.applied)
    return resize_refusal(pod, has, snapshot.size, snapshot.others)


def _with_pod_level_limits(
    own: ResourceRequirements, pod: ResourceRequirements | None
) -> ResourceRequirements:
    limits = {**pod.limits, **own.limits} if pod else own.limits
    return ResourceRequirements(requests=own.requests, limits=limits)


def _resize_needs_restart(
    container: Container, actual: ResourceRequirements, desired: ResourceRequirements
) -> bool:
    """Tell whether going from `actual` to `desired` changes a resource that needs a restart.

    That is a resource whose `resizePolicy` is RestartContainer.
    """
    old_cpu, old_memory, old_cpu_limit, old_memory_limit = cpu_and_memory_amounts(actual)
    new_cpu, new_memory, new_cpu_limit, new_memory_limit = cpu_and_memory_amounts(desired)
    changed = {
        "cpu": old_cpu != new_cpu or old_cpu_limit != new_cpu_limit,
        "memory": old_memory != new_memory or old_memory_limit != new_memory_limit,
    }
    return any(
        changed.get(policy.resource_name, False) and policy.restart_policy == "RestartContainer"
        for policy in container.resize_policy
    )


def _cpu_and_memory_only(resources: ResourceRequirements) -> ResourceRequirements:
    return ResourceRequirements(
        requests={k: v for k, v in resources.requests.items() if k in COMPUTE},
        limits={k: v for k, v in resources.limits.items() if k in COMPUTE},
    )


def plan_resize(snapshot: PodSnapshot, pod: Pod) -> SyncPlan:
    """Plan the resize or restart of containers whose resources differ from the spec."""
    changes = containers_to_resize(pod, snapshot.runtime, snapshot.applied)
    reason, _ = resize_pending_reason(snapshot, pod) if changes else ("", "")
    if reason:
        return SyncPlan((), snapshot.now + DEFERRED_S if reason == "Deferred" else None)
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
    return SyncPlan(tuple(actions), min(retries, default=None))


def resource_fields(pod: Pod, container: Container, snapshot: PodSnapshot) -> dict[str, Any]:
    """Return `resources` (actual) and `allocatedResources` (reserved) of a container status."""
    record = latest_attempt(snapshot.runtime, container.name)
    asked = container.resources
    if record is None:
        return {}
    return _resource_status_fields(
        asked, actual_resources(pod, record, snapshot.applied), pod, snapshot
    )


def pod_level_fields(pod: Pod, snapshot: PodSnapshot) -> dict[str, Any]:
    """Return the pod status fields `resources` and `allocatedResources`.

    A pod without pod-level resources has only `allocatedResources`: the sum of its requests.
    """
    if (asked := pod.spec.resources) is None:
        granted = with_actual_resources(pod, snapshot.runtime, snapshot.applied)
        if granted is not pod and not resize_pending_reason(snapshot, pod)[0]:
            granted = pod
        requests = format_amounts(pod_requests(granted))
        return {"allocatedResources": requests} if requests else {}
    return _resource_status_fields(
        asked, _old_pod_level_resources(pod, snapshot.runtime, snapshot.applied), pod, snapshot
    )


def _resource_status_fields(
    requested: ResourceRequirements,
    actual: ResourceRequirements | None,
    pod: Pod,
    snapshot: PodSnapshot,
) -> dict[str, Any]:
    has = with_cpu_and_memory(requested, actual)
    granted = requested
    if has is not requested:  # a resize: without one, `with_cpu_and_memory` returns its argument
        pending_reason, _ = resize_pending_reason(snapshot, pod)
        if pending_reason:
            granted = has
    shown = {"requests": has.requests, "limits": has.limits}
    status: dict[str, Any] = {"resources": {k: dict(v) for k, v in shown.items() if v}}
    return status | ({"allocatedResources": dict(granted.requests)} if granted.requests else {})


def resize_conditions(pod: Pod, snapshot: PodSnapshot) -> list[tuple[str, bool, str, str]]:
    """Return PodResizePending or PodResizeInProgress as (type, status, reason, message).

    The list is empty if no resize is under way.
    """
    changing = containers_to_resize(pod, snapshot.runtime, snapshot.applied)
    if not changing or termination_reason(snapshot) is not None:
        return []
    reason, why = resize_pending_reason(snapshot, pod)
    if reason:
        return [("PodResizePending", True, reason, why)]
    failures = [snapshot.failures.get(resize_key(r.record.id)) for r in changing]
    failed = next((f for f in failures if f is not None), None)
    reason, message = ("Error", failed.message) if failed is not None else ("", "")
    return [("PodResizeInProgress", True, reason, message)]
