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
from wherry.api.quantity import cpu_millicores, format_bytes, parse_whole_units

Qos = Literal["Guaranteed", "Burstable", "BestEffort"]
STORAGE: Final = "ephemeral-storage"
HUGEPAGES: Final = "hugepages-"
NO_RESOURCES: Final = ResourceRequirements()
COMPUTE: Final = ("cpu", "memory")


def parse_amount(resource: str, quantity: Quantity) -> int:
    """Return a quantity in millicores for cpu, in whole units for all else."""
    return cpu_millicores(str(quantity)) if resource == "cpu" else parse_whole_units(str(quantity))


def millicores(amounts: dict[str, Quantity]) -> int:
    """Return the cpu of a resource list in millicores; 0 if it has none."""
    return cpu_millicores(str(amounts.get("cpu", "0")))


def memory_bytes(amounts: dict[str, Quantity]) -> int:
    """Return the memory of a resource list in bytes; 0 if it has none."""
    return parse_whole_units(str(amounts.get("memory", "0")))


def container_requests(container: Container) -> dict[str, Quantity]:
    """Return the requests, defaulted from the limits as the API server does."""
    return {**container.resources.limits, **container.resources.requests}


def container_limits(pod: Pod, container: Container) -> dict[str, Quantity]:
    """Return a container's limits, and the pod's where it names none."""
    return {**(pod.spec.resources or NO_RESOURCES).limits, **container.resources.limits}


def pod_requests(pod: Pod) -> Counter[str]:
    """Return the pod-level requests, else the sums of the containers' requests, plus `overhead`."""
    own = pod.spec.resources or NO_RESOURCES
    return Counter(
        {**effective_pod_amounts(pod, container_requests), **parse_amounts(own.requests)}
    ) + parse_amounts(pod.spec.overhead)


def pod_limits(pod: Pod) -> Counter[str]:
    """Return the pod-level limits, else the sums of the containers' limits, plus `overhead`."""
    own = pod.spec.resources or NO_RESOURCES
    overhead = parse_amounts(pod.spec.overhead)
    limits = {
        **effective_pod_amounts(pod, lambda c: c.resources.limits),
        **parse_amounts(own.limits),
    }
    return Counter({name: value + overhead[name] for name, value in limits.items() if value})


def parse_amounts(quantities: Mapping[str, Quantity]) -> Counter[str]:
    """Convert a resource list to integers: millicores for cpu, whole units for all else."""
    return Counter({name: parse_amount(name, quantity) for name, quantity in quantities.items()})


def format_amounts(amounts: Mapping[str, int]) -> dict[str, str]:
    """Convert the result of `parse_amounts` back to a resource list."""
    quantities = {}
    for name, amount in amounts.items():
        if name == "cpu":
            quantities[name] = f"{amount}m" if amount % 1000 else str(amount // 1000)
        elif name in ("memory", STORAGE) or name.startswith(HUGEPAGES):
            quantities[name] = format_bytes(amount)
        else:
            quantities[name] = str(amount)
    return quantities


def effective_pod_amounts(
    pod: Pod, of: Callable[[Container], Mapping[str, Quantity]]
) -> Counter[str]:
    """Return the pod's effective requests or limits, which `of` reads from each container.

    That is the highest sum at any time: init containers run one by one, beside earlier sidecars.
    """
    running = Counter[str]()
    peak = Counter[str]()
    for container in pod.spec.init_containers:
        if container.is_sidecar:
            running += parse_amounts(of(container))
        else:
            peak |= running + parse_amounts(of(container))
    for container in pod.spec.containers:
        running += parse_amounts(of(container))
    return peak | running


def qos_class(pod: Pod) -> Qos:
    """Return the pod's quality of service.

    Guaranteed: every container has limits for cpu and memory and requests no less;
    BestEffort: no container names either; Burstable: the rest. Pod-level resources decide alone.
    """
    containers = (*pod.spec.containers, *pod.spec.init_containers)
    amounts = [(container_requests(c), c.resources.limits) for c in containers]
    if (own := pod.spec.resources) is not None and (own.requests or own.limits):
        amounts = [({**own.limits, **own.requests}, own.limits)]
    if not any(_has_cpu_or_memory(r) or _has_cpu_or_memory(li) for r, li in amounts):
        return "BestEffort"
    guaranteed = all(
        millicores(r) == millicores(li) > 0 and memory_bytes(r) == memory_bytes(li) > 0
        for r, li in amounts
    )
    return "Guaranteed" if guaranteed else "Burstable"


def _has_cpu_or_memory(amounts: dict[str, Quantity]) -> bool:
    return millicores(amounts) > 0 or memory_bytes(amounts) > 0


@dataclass(frozen=True, slots=True)
class CpuAndMemory:
    """A node's allocatable cpu and memory (0: unknown), or the part that pods have reserved."""

    cpu_millicores: int = 0
    memory_bytes: int = 0

    def __add__(self, other: "CpuAndMemory") -> "CpuAndMemory":
        return CpuAndMemory(
            self.cpu_millicores + other.cpu_millicores, self.memory_bytes + other.memory_bytes
        )

    def amount_of(self, name: str) -> int:
        """Return the amount of `cpu` or `memory`."""
        return self.cpu_millicores if name == "cpu" else self.memory_bytes


def with_cpu_and_memory(
    resources: ResourceRequirements, of: ResourceRequirements | None
) -> ResourceRequirements:
    """Return `resources` with the cpu and memory from `of`; the same object if nothing changes."""
    if of is None or same_cpu_and_memory(resources, of):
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
    if all(with_cpu_and_memory(c.resources, by_name.get(c.name)) is c.resources for c in every):
        return pod
    apps, inits = (
        [
            replace(c, resources=with_cpu_and_memory(c.resources, by_name.get(c.name)))
            for c in containers
        ]
        for containers in (spec.containers, spec.init_containers)
    )
    if (apps, inits) == (spec.containers, spec.init_containers):
        return pod
    return replace(pod, spec=replace(spec, containers=apps, init_containers=inits))


def with_pod_level_resources(pod: Pod, of: ResourceRequirements | None) -> Pod:
    """Return the pod with other pod-level cpu and memory; the same object if nothing changes."""
    own = pod.spec.resources
    if own is None or of is None or same_cpu_and_memory(own, of):
        return pod
    return replace(pod, spec=replace(pod.spec, resources=with_cpu_and_memory(own, of)))


def with_status_resources(pod: Pod) -> Pod:
    """Return `pod` with the cpu and memory from its status in place of those in its spec."""
    statuses = (*pod.status.container_statuses, *pod.status.init_container_statuses)
    containers = with_resources(pod, {s.name: s.resources for s in statuses})
    return with_pod_level_resources(containers, pod.status.resources)


def requested_cpu_and_memory(pod: Pod) -> CpuAndMemory:
    """Return the cpu and memory that the pod requests."""
    requests = pod_requests(pod)
    return CpuAndMemory(requests["cpu"], requests["memory"])


def same_cpu_and_memory(left: ResourceRequirements, right: ResourceRequirements) -> bool:
    """Tell whether both name the same amounts of cpu and memory, however they are written."""
    return left == right or cpu_and_memory_amounts(left) == cpu_and_memory_amounts(right)


def cpu_and_memory_amounts(resources: ResourceRequirements) -> tuple[int, ...]:
    """Return cpu request, memory request, cpu limit and memory limit."""
    requests = {**resources.limits, **resources.requests}
    return (
        millicores(requests),
        memory_bytes(requests),
        millicores(resources.limits),
        memory_bytes(resources.limits),
    )
