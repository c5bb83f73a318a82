"""A pod's requests and limits as numbers, their sums, and its QoS class. Pure.

Source of the QoS rules: the kubelet's `qos` package.
"""

from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final, Literal

from msgspec.structs import replace

from wherry.agent.spec.views import Container, Pod
from wherry.agent.spec.volume_views import Quantity
from wherry.api.objects import ResourceRequirements
from wherry.api.quantity import cpu_millicores, whole

Qos = Literal["Guaranteed", "Burstable", "BestEffort"]
STORAGE: Final = "ephemeral-storage"
HUGEPAGES: Final = "hugepages-"
NO_RESOURCES: Final = ResourceRequirements()
COMPUTE: Final = ("cpu", "memory")


def amount(resource: str, quantity: Quantity) -> int:
    """Return a quantity in millicores for cpu, in whole units for all else."""
    return cpu_millicores(str(quantity)) if resource == "cpu" else whole(str(quantity))


def millicores(amounts: dict[str, Quantity]) -> int:
    """Return the cpu of a resource list in millicores; 0 if it has none."""
    return cpu_millicores(str(amounts.get("cpu", "0")))


def memory_bytes(amounts: dict[str, Quantity]) -> int:
    """Return the memory of a resource list in bytes; 0 if it has none."""
    return whole(str(amounts.get("memory", "0")))


def requested(container: Container) -> dict[str, Quantity]:
    """Return the requests, defaulted from the limits as the API server does."""
    return {**container.resources.limits, **container.resources.requests}


def container_limits(pod: Pod, container: Container) -> dict[str, Quantity]:
    """Return a container's limits, and the pod's where it names none."""
    return {**(pod.spec.resources or NO_RESOURCES).limits, **container.resources.limits}


def pod_requests(pod: Pod) -> Counter[str]:
    """Return the pod-level requests, else the sums of the containers' requests, plus `overhead`."""
    own = pod.spec.resources or NO_RESOURCES
    return Counter({**peak_of(pod, requested), **amounts_of(own.requests)}) + amounts_of(
        pod.spec.overhead
    )


def pod_limits(pod: Pod) -> Counter[str]:
    """Return the pod-level limits, else the sums of the containers' limits, plus `overhead`."""
    own, overhead = pod.spec.resources or NO_RESOURCES, amounts_of(pod.spec.overhead)
    limits = {**peak_of(pod, lambda c: c.resources.limits), **amounts_of(own.limits)}
    return Counter({name: value + overhead[name] for name, value in limits.items() if value})


def amounts_of(quantities: Mapping[str, Quantity]) -> Counter[str]:
    """Convert a resource list to integers: millicores for cpu, whole units for all else."""
    return Counter({name: amount(name, quantity) for name, quantity in quantities.items()})


def peak_of(pod: Pod, of: Callable[[Container], Mapping[str, Quantity]]) -> Counter[str]:
    """Return the pod's effective requests or limits, which `of` reads from each container.

    That is the highest sum at any time: init containers run one by one, beside earlier sidecars.
    """
    running, peak = Counter[str](), Counter[str]()
    for container in pod.spec.init_containers:
        if container.sidecar:
            running += amounts_of(of(container))
        else:
            peak |= running + amounts_of(of(container))
    for container in pod.spec.containers:
        running += amounts_of(of(container))
    return peak | running


def qos_class(pod: Pod) -> Qos:
    """Return the pod's quality of service.

    Guaranteed: every container has limits for cpu and memory and requests no less;
    BestEffort: no container names either; Burstable: the rest. Pod-level resources decide alone.
    """
    containers = (*pod.spec.containers, *pod.spec.init_containers)
    amounts = [(requested(c), c.resources.limits) for c in containers]
    if (own := pod.spec.resources) is not None and (own.requests or own.limits):
        amounts = [({**own.limits, **own.requests}, own.limits)]
    if not any(_named(r) or _named(li) for r, li in amounts):
        return "BestEffort"
    guaranteed = all(
        millicores(r) == millicores(li) > 0 and memory_bytes(r) == memory_bytes(li) > 0
        for r, li in amounts
    )
    return "Guaranteed" if guaranteed else "Burstable"


def _named(amounts: dict[str, Quantity]) -> bool:
    return millicores(amounts) > 0 or memory_bytes(amounts) > 0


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


def with_compute(
    resources: ResourceRequirements, of: ResourceRequirements | None
) -> ResourceRequirements:
    """Return `resources` with the cpu and memory from `of`; the same object if nothing changes."""
    if of is None or same(resources, of):
        return resources
    requests, limits = (
        {k: v for k, v in part.items() if k not in COMPUTE}
        for part in (resources.requests, resources.limits)
    )
    return replace(resources, requests=requests | of.requests, limits=limits | of.limits)


def with_resources(pod: Pod, by_name: Mapping[str, ResourceRequirements | None]) -> Pod:
    """Return `pod` with the cpu and memory in `by_name`, which is keyed by container name.

    The same object is returned if nothing changes.
    """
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


def with_pod_level(pod: Pod, of: ResourceRequirements | None) -> Pod:
    """Return the pod with other pod-level cpu and memory; the same object if nothing changes."""
    own = pod.spec.resources
    if own is None or of is None or same(own, of):
        return pod
    return replace(pod, spec=replace(pod.spec, resources=with_compute(own, of)))


def as_reported(pod: Pod) -> Pod:
    """Return `pod` with the cpu and memory from its status in place of those in its spec."""
    statuses = (*pod.status.container_statuses, *pod.status.init_container_statuses)
    containers = with_resources(pod, {s.name: s.resources for s in statuses})
    return with_pod_level(containers, pod.status.resources)


def size_of(pod: Pod) -> NodeSize:
    """Return the cpu and memory that the pod requests."""
    requests = pod_requests(pod)
    return NodeSize(requests["cpu"], requests["memory"])


def same(left: ResourceRequirements, right: ResourceRequirements) -> bool:
    """Tell whether both name the same amounts of cpu and memory, however they are written."""
    return left == right or compute_amounts(left) == compute_amounts(right)


def compute_amounts(resources: ResourceRequirements) -> tuple[int, ...]:
    """Return cpu request, memory request, cpu limit and memory limit."""
    requests = {**resources.limits, **resources.requests}
    return (
        millicores(requests),
        memory_bytes(requests),
        millicores(resources.limits),
        memory_bytes(resources.limits),
    )
