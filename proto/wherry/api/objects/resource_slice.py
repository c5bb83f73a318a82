"""Views of ResourceSlices, in which a DRA driver publishes its devices."""

from typing import Any, NamedTuple

from wherry.api.objects.meta import ObjectMeta
from wherry.api.objects.pod import NodeSelector
from wherry.api.objects.storage import Quantity
from wherry.api.objects.taint import Taint
from wherry.api.objects.view import View


class DeviceId(NamedTuple):
    """Names a device in the whole cluster."""

    driver: str
    pool: str
    device: str


class RequestRange(View, frozen=True, kw_only=True):
    """Amounts from `min` to `max`, in steps that count from `min`."""

    min: Quantity = 0
    max: Quantity | None = None
    step: Quantity = 0


class RequestPolicy(View, frozen=True, kw_only=True):
    """The shares in which a capacity is given out."""

    default: Quantity | None = None
    valid_values: list[Quantity] = []
    valid_range: RequestRange | None = None


class Amount(View, frozen=True, kw_only=True):
    """A capacity, or a counter, which has no policy."""

    value: Quantity = 0
    request_policy: RequestPolicy = RequestPolicy()


class CounterSet(View, frozen=True, kw_only=True):
    """What overlapping devices share, such as the memory of a GPU and its partitions."""

    name: str = ""
    counters: dict[str, Amount] = {}


class CounterConsumption(View, frozen=True, kw_only=True):
    """What an allocated device takes of a `CounterSet`."""

    counter_set: str = ""
    counters: dict[str, Amount] = {}


class Device(View, frozen=True, kw_only=True):
    """Entry of `.spec.devices`; an attribute is one value by its type, as `{"int": 4}`."""

    name: str = ""
    attributes: dict[str, dict[str, Any]] = {}
    capacity: dict[str, Amount] = {}
    consumes_counters: list[CounterConsumption] = []
    allow_multiple_allocations: bool = False
    taints: list[Taint] = []
    node_name: str = ""
    node_selector: NodeSelector | None = None
    binds_to_node: bool = False
    binding_conditions: list[str] = []
    binding_failure_conditions: list[str] = []


class ResourcePool(View, frozen=True, kw_only=True):
    """`.spec.pool`; only the slices of its highest generation count."""

    name: str = ""
    generation: int = 0
    resource_slice_count: int = 0


class ResourceSliceSpec(View, frozen=True, kw_only=True):
    """`.spec`; all nodes reach a device if neither it nor its slice has a node name or selector."""

    driver: str = ""
    pool: ResourcePool = ResourcePool()
    node_name: str = ""
    node_selector: NodeSelector | None = None
    devices: list[Device] = []
    shared_counters: list[CounterSet] = []


class ResourceSlice(View, frozen=True, kw_only=True):
    """A ResourceSlice."""

    metadata: ObjectMeta = ObjectMeta()
    spec: ResourceSliceSpec = ResourceSliceSpec()


def current_slices(pool: list[ResourceSlice]) -> list[ResourceSliceSpec]:
    """Return the slices of a pool's newest generation, by name."""
    newest = max((each.spec.pool.generation for each in pool), default=0)
    ordered = sorted(pool, key=lambda each: each.metadata.name)
    return [each.spec for each in ordered if each.spec.pool.generation == newest]


def qualified(name: str, driver: str) -> str:
    """Return the name of an attribute or capacity with its domain, by default the driver's."""
    return name if "/" in name else f"{driver}/{name}"
