"""Decides about resizing a running container. Pure.

    as in the spec    -> nothing
    more than a node  -> PodResizePending, Infeasible; the container goes on as it was
    more than is left -> PodResizePending, Deferred; the same, until another pod leaves room
    else              -> PodResizeInProgress; the runtime resizes it, or it is restarted
                         if its resizePolicy says so for the changed resource

A container's present resources are those that this agent set (`Applied`), else those in its status,
else those of its creation, which are an annotation of the container. An agent that died between the
runtime's change and the status update sets them once more.
Source: the kubelet's `allocation` and `kuberuntime` packages.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

import msgspec
from msgspec.structs import replace

from wherry.agent.resources.cgroups.values import memory_bytes, millicores, pod_requests
from wherry.agent.runtime.interface import ContainerRecord, ContainerState, RuntimePod
from wherry.agent.spec.views import Container, Pod
from wherry.api.objects import ResourceRequirements

RESOURCES_ANNOTATION: Final = "wherry.io/resources"
"""On a container: the requests and limits that it was created with, as JSON."""
_COMPUTE: Final = ("cpu", "memory")
_decode = msgspec.json.Decoder(ResourceRequirements).decode

Applied = Mapping[str, ResourceRequirements]
"""By container id."""


@dataclass(frozen=True, slots=True)
class NodeSize:
    """A node's allocatable cpu and memory (0: unknown), or the part that pods have reserved."""

    cpu_millicores: int = 0
    memory_bytes: int = 0

    def __add__(self, other: "NodeSize") -> "NodeSize":
        return NodeSize(
            self.cpu_millicores + other.cpu_millicores, self.memory_bytes + other.memory_bytes
        )

    def of(self, name: str) -> int:
        """Return the amount of `cpu` or `memory`."""
        return self.cpu_millicores if name == "cpu" else self.memory_bytes


@dataclass(frozen=True, slots=True)
class Wanted:
    """A running container that should have other resources than it has."""

    record: ContainerRecord
    container: Container
    restart: bool


def written(container: Container) -> str:
    """Return the annotation of a container that is created now."""
    return msgspec.json.encode(_compute(container.resources)).decode()


def actual(pod: Pod, record: ContainerRecord, applied: Applied) -> ResourceRequirements | None:
    """Return a container's resources; None if they are unknown (an older agent created it)."""
    if record.id in applied:
        return applied[record.id]
    said = pod.container_status(record.name)
    if said is not None and said.resources is not None and said.container_id.endswith(record.id):
        return said.resources
    text = record.annotations.get(RESOURCES_ANNOTATION)
    return _decode(text) if text else None


def wanted(pod: Pod, runtime: RuntimePod, applied: Applied) -> list[Wanted]:
    """Return the running containers whose resources are not those of the spec."""
    found = []
    for container in (*pod.spec.containers, *pod.spec.sidecars):
        record = next((r for r in runtime.containers if r.name == container.name), None)
        if record is None or record.state is not ContainerState.RUNNING:
            continue
        now = actual(pod, record, applied)
        if now is None or same(now, container.resources):
            continue
        found.append(Wanted(record, container, _restarts(container, now)))
    return found


def resize_key(container_id: str) -> str:
    """Return where `Snapshot.failures` has the failure of a container's resize."""
    return f"resize/{container_id}"


def with_compute(
    resources: ResourceRequirements, of: ResourceRequirements | None
) -> ResourceRequirements:
    """Return `resources` with the cpu and memory `of` others; itself where that changes nothing."""
    if of is None or same(resources, of):
        return resources
    requests, limits = (
        {k: v for k, v in part.items() if k not in _COMPUTE}
        for part in (resources.requests, resources.limits)
    )
    return replace(resources, requests=requests | of.requests, limits=limits | of.limits)


def with_resources(pod: Pod, by_name: Mapping[str, ResourceRequirements | None]) -> Pod:
    """Return the pod with other cpu and memory for containers; itself where that changes nothing."""
    spec = pod.spec
    every = (*spec.containers, *spec.init_containers)
    if all(with_compute(c.resources, by_name.get(c.name)) is c.resources for c in every):
        return pod
    apps, inits = (
        [replace(c, resources=with_compute(c.resources, by_name.get(c.name))) for c in containers]
        for containers in (spec.containers, spec.init_containers)
    )
    if (apps, inits) == (spec.containers, spec.init_containers):
        return pod
    return replace(pod, spec=replace(spec, containers=apps, init_containers=inits))


def as_running(pod: Pod, runtime: RuntimePod, applied: Applied) -> Pod:
    """Return the pod with the resources that its newest containers have."""
    return with_resources(
        pod, {r.name: actual(pod, r, applied) for r in reversed(runtime.containers)}
    )


def as_reported(pod: Pod) -> Pod:
    """Return the pod with the resources that its status shows."""
    statuses = (*pod.status.container_statuses, *pod.status.init_container_statuses)
    return with_resources(pod, {s.name: s.resources for s in statuses})


def promised(pod: Pod, runtime: RuntimePod, applied: Applied) -> NodeSize:
    """Return the pod's reserved resources: those of its containers, or its requests before that."""
    return size_of(as_running(pod, runtime, applied))


def pending(pod: Pod, has: NodeSize, size: NodeSize, others: NodeSize) -> tuple[str, str]:
    """Return reason and message why the node refuses a resize; ("", "") if it does not.

    Args:
        pod: Which asks.
        has: What it has reserved (`promised`): a smaller request is always granted.
        size: What the node has.
        others: What its other pods have reserved.
    """
    asked = size_of(pod)
    deferred = ""
    for name in ("cpu", "memory"):
        wants, most = asked.of(name), size.of(name)
        if most and wants > most:
            why = f"Node didn't have enough capacity: {name}, requested: {wants}, capacity: {most}"
            return "Infeasible", why
        used = others.of(name)
        if most and wants > has.of(name) and wants + used > most and not deferred:
            deferred = (
                f"Node didn't have enough resource: {name}, requested: {wants}, used: {used}, "
                f"capacity: {most}"
            )
    return ("Deferred", deferred) if deferred else ("", "")


def size_of(pod: Pod) -> NodeSize:
    """Return the cpu and memory that the pod requests."""
    requests = pod_requests(pod)
    return NodeSize(requests["cpu"], requests["memory"])


def same(left: ResourceRequirements, right: ResourceRequirements) -> bool:
    """Tell whether both name the same amounts of cpu and memory, however they are written."""
    return left == right or _amounts(left) == _amounts(right)


def _amounts(resources: ResourceRequirements) -> tuple[int, ...]:
    requests = {**resources.limits, **resources.requests}
    return (
        millicores(requests),
        memory_bytes(requests),
        millicores(resources.limits),
        memory_bytes(resources.limits),
    )


def _restarts(container: Container, now: ResourceRequirements) -> bool:
    """Tell whether a resource changed whose resizePolicy is RestartContainer."""
    before, after = _amounts(now), _amounts(container.resources)
    changed = {"cpu": before[::2] != after[::2], "memory": before[1::2] != after[1::2]}
    return any(
        changed.get(policy.resource_name, False) and policy.restart_policy == "RestartContainer"
        for policy in container.resize_policy
    )


def _compute(resources: ResourceRequirements) -> ResourceRequirements:
    return ResourceRequirements(
        requests={k: v for k, v in resources.requests.items() if k in _COMPUTE},
        limits={k: v for k, v in resources.limits.items() if k in _COMPUTE},
    )
