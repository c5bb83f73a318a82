"""Resource requests of pods and capacities of nodes, in whole units. Pure.

cpu in millicores, memory and ephemeral-storage in bytes, everything else (GPUs, huge
pages) as a count by name.
Source of the sums: kubernetes `component-helpers/resource.PodRequests`.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final

from msgspec.structs import replace

from wherry.api import quantity
from wherry.api.objects import Container, ResourceRequirements
from wherry.scheduler.views import Pod, PodSpec

CPU: Final = "cpu"
MEMORY: Final = "memory"
EPHEMERAL: Final = "ephemeral-storage"
PODS: Final = "pods"
_NATIVE: Final = frozenset((CPU, MEMORY, EPHEMERAL, PODS))

DEFAULT_MILLICORES: Final = 100
DEFAULT_MEMORY_BYTES: Final = 200 * 1024 * 1024
"""The request that *scores* assume for a container without one, so that such pods spread too."""

Quantities = Mapping[str, str | int | float]


@dataclass(frozen=True, slots=True)
class Resources:
    """Amounts of CPU, memory, storage and extended resources; only a node has `pods`."""

    cpu_millicores: int = 0
    memory_bytes: int = 0
    ephemeral_bytes: int = 0
    pods: int = 0
    extended: Mapping[str, int] = field(default_factory=dict)

    def amount_for(self, name: str) -> int:
        """Return the amount of the resource `name`: millicores, bytes or a count."""
        match name:
            case "cpu":
                return self.cpu_millicores
            case "memory":
                return self.memory_bytes
            case "ephemeral-storage":
                return self.ephemeral_bytes
            case _:
                return self.extended.get(name, 0)

    @property
    def is_empty(self) -> bool:
        """Tell whether CPU, memory, ephemeral storage and extended resources are all zero."""
        asked = self.cpu_millicores or self.memory_bytes or self.ephemeral_bytes
        return not asked and not self.extended


@lru_cache(maxsize=4096)
def parse_amount(name: str, text: str) -> int:
    """Parse a quantity in its resource's unit; cached, because manifests repeat a few values."""
    return quantity.cpu_millicores(text) if name == CPU else quantity.parse_whole_units(text)


def parse_resource_list(quantities: Quantities) -> Resources:
    """Parse a ResourceList, such as a node's `.status.allocatable`, into Resources."""
    return _build_resources(
        {name: parse_amount(name, str(value)) for name, value in quantities.items()}
    )


def _build_resources(amounts: Mapping[str, int]) -> Resources:
    return Resources(
        amounts.get(CPU, 0),
        amounts.get(MEMORY, 0),
        amounts.get(EPHEMERAL, 0),
        amounts.get(PODS, 0),
        {k: v for k, v in amounts.items() if k not in _NATIVE and v},
    )


def spec_during_resize(pod: Pod) -> PodSpec | None:
    """Return the pod's spec with the requests that count during an in-place resize, or None.

    None means that no container is being resized. A container counts with the maximum of its
    desired, actual and allocated requests. The desired ones are ignored if the node has reported
    the resize as Infeasible.
    """
    spec = pod.spec
    status = pod.status
    statuses = {s.name: s for s in (*status.container_statuses, *status.init_container_statuses)}
    refused = any(
        (each.type, each.reason) == ("PodResizePending", "Infeasible") for each in status.conditions
    )
    resized: dict[str, Container] = {}
    sidecars = (each for each in spec.init_containers if each.restart_policy == "Always")
    for container in (*spec.containers, *sidecars):
        shown = statuses.get(container.name)
        asked = container.resources.requests
        if shown is None or shown.resources is None:
            continue
        actual = shown.resources.requests
        allocated = shown.allocated_resources or {}
        if not asked == actual == allocated:
            pairs = [*actual.items(), *allocated.items(), *(() if refused else asked.items())]
            pairs.sort(key=lambda pair: parse_amount(pair[0], str(pair[1])))
            most = ResourceRequirements(requests=dict(pairs))
            resized[container.name] = replace(container, resources=most)
    if not resized:
        return None
    return replace(
        spec,
        containers=[resized.get(each.name, each) for each in spec.containers],
        init_containers=[resized.get(each.name, each) for each in spec.init_containers],
    )


def requests_of(spec: PodSpec) -> Resources:
    """Return a pod's requests on a node: the peak of its containers' requests, plus overhead.

    Containers and sidecars (init containers that restart always) run together; each other
    init container runs with the sidecars that started before it. What the pod itself requests
    (`spec.resources`) replaces the sum over its containers.
    """
    return _build_resources(_total_requests(spec, {}))


def scored_requests(spec: PodSpec) -> tuple[int, int]:
    """Return (millicores, bytes) for scoring, with defaults for containers that ask for nothing."""
    total = _total_requests(spec, {CPU: DEFAULT_MILLICORES, MEMORY: DEFAULT_MEMORY_BYTES})
    return total.get(CPU, 0), total.get(MEMORY, 0)


def _total_requests(spec: PodSpec, defaults: Mapping[str, int]) -> dict[str, int]:
    total: dict[str, int] = {}
    for container in spec.containers:
        _add_amounts(total, {**defaults, **_parse_requests(container.resources)})
    peak: dict[str, int] = {}
    sidecars: dict[str, int] = {}
    for container in spec.init_containers:
        asked = {**defaults, **_parse_requests(container.resources)}
        if container.restart_policy == "Always":
            _add_amounts(total, asked)
            _add_amounts(sidecars, asked)
            asked = dict(sidecars)
        else:
            _add_amounts(asked, sidecars)
        _max_amounts(peak, asked)
    _max_amounts(total, peak)
    if spec.resources is not None:
        total |= _parse_requests(spec.resources)
    _add_amounts(
        total, {name: parse_amount(name, str(value)) for name, value in spec.overhead.items()}
    )
    return total


def _parse_requests(resources: ResourceRequirements) -> dict[str, int]:
    """Return the parsed requests by resource name; a missing request defaults to the limit."""
    merged = {**resources.limits, **resources.requests} if resources.limits else resources.requests
    return {name: parse_amount(name, str(v)) for name, v in merged.items()}


def _add_amounts(total: dict[str, int], more: Mapping[str, int]) -> None:
    for name, value in more.items():
        total[name] = total.get(name, 0) + value


def _max_amounts(total: dict[str, int], least: Mapping[str, int]) -> None:
    for name, value in least.items():
        total[name] = max(total.get(name, 0), value)
