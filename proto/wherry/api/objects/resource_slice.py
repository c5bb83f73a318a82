"""Views of ResourceSlices, in which a DRA driver publishes its devices."""

from typing import Any, NamedTuple

from wherry.api.objects.meta import ObjectMeta
from wherry.api.objects.pod import NodeSelector
from wherry.api.objects.storage import Quantity
from wherry.api.objects.taint import Taint
from wherry.api.objects.view import View


class DeviceId(NamedTuple):
    """The cluster-wide identity of a DRA device: driver, pool and device name."""

    driver: str
    pool: str
    device: str


class RequestRange(View, frozen=True, kw_only=True):
    """A capacity's `validRange`: amounts from `min` to `max`, in steps counted from `min`."""

    min: Quantity = 0
    max: Quantity | None = None
    step: Quantity = 0


class RequestPolicy(View, frozen=True, kw_only=True):
    """A device capacity's `requestPolicy`: the amounts that a request may consume."""

    default: Quantity | None = None
    valid_values: list[Quantity] = []
    valid_range: RequestRange | None = None


class Amount(View, frozen=True, kw_only=True):
    """The value of a device's capacity or of a counter; only a capacity has a policy."""

    value: Quantity = 0
    request_policy: RequestPolicy = RequestPolicy()


class CounterSet(View, frozen=True, kw_only=True):
    """Entry of `sharedCounters`: resources that devices share, such as one GPU's memory."""

    name: str = ""
    counters: dict[str, Amount] = {}


class CounterConsumption(View, frozen=True, kw_only=True):
    """Entry of `consumesCounters`: the amounts that a device uses of a shared counter set."""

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
    """A ResourceSlice's `.spec.pool`; only slices of the pool's highest generation count."""

    name: str = ""
    generation: int = 0
    resource_slice_count: int = 0


class ResourceSliceSpec(View, frozen=True, kw_only=True):
    """`.spec` of a ResourceSlice.

    A device is usable on all nodes if neither it nor its slice has a node name or selector.
    """

    driver: str = ""
    pool: ResourcePool = ResourcePool()
    node_name: str = ""
    node_selector: NodeSelector | None = None
    devices: list[Device] = []
    shared_counters: list[CounterSet] = []


class ResourceSlice(View, frozen=True, kw_only=True):
    """A ResourceSlice: some or all of the devices in a DRA driver's pool."""

    metadata: ObjectMeta = ObjectMeta()
    spec: ResourceSliceSpec = ResourceSliceSpec()


def current_slices(pool: list[ResourceSlice]) -> list[ResourceSliceSpec]:
    """Return the specs of a pool's slices of the newest generation, sorted by slice name."""
    newest = max((each.spec.pool.generation for each in pool), default=0)
    ordered = sorted(pool, key=lambda each: each.metadata.name)
    return [each.spec for each in ordered if each.spec.pool.generation == newest]


def qualified(name: str, driver: str) -> str:
    """Return the name of an attribute or capacity with its domain, by default the driver's."""
    return name if "/" in name else f"{driver}/{name}"
