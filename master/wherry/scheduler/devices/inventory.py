"""The devices of all ResourceSlices, by the nodes that reach them. Pure."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from fractions import Fraction
from functools import cached_property
from typing import Any

from wherry.api.objects import Node, NodeSelector
from wherry.api.objects.resource_slice import (
    Device,
    DeviceId,
    ResourceSlice,
    current_slices,
    qualified,
)
from wherry.scheduler.devices.capacity import parse_exact_quantity
from wherry.scheduler.plugins.node_affinity import NodeTest, compile_node_selector

Counters = dict[tuple[str, str], Fraction]
"""Amounts by counter set and counter."""


@dataclass(eq=False)
class OfferedDevice:
    """A ResourceSlice's device with its pool; `selected` caches CEL results by expression."""

    id: DeviceId
    device: Device
    pool: "DevicePool"
    node_name: str
    node_selector: NodeSelector | None
    selected: dict[str, bool] = field(default_factory=dict)

    @cached_property
    def consumed_counters(self) -> Counters:
        """The amounts that the device takes of its pool's counters while it is allocated."""
        return {
            (each.counter_set, name): parse_exact_quantity(counter.value)
            for each in self.device.consumes_counters
            for name, counter in each.counters.items()
        }

    @cached_property
    def attributes(self) -> dict[str, dict[str, Any]]:
        """The device's attributes by qualified name (`domain/name`)."""
        return {qualified(k, self.id.driver): v for k, v in self.device.attributes.items()}

    @cached_property
    def node_predicate(self) -> NodeTest:
        """A predicate that tells whether a Node matches the device's node selector."""
        return compile_node_selector(self.node_selector)


class DevicePool:
    """The devices and shared counters of one DRA resource pool, from its ResourceSlices.

    `fault` says why the pool is incomplete or invalid; its devices are then not allocated.
    """

    def __init__(self, slices: list[ResourceSlice]) -> None:
        specs = current_slices(slices)
        self.offers = [
            OfferedDevice(
                DeviceId(spec.driver, spec.pool.name, device.name),
                device,
                self,
                spec.node_name or device.node_name,
                spec.node_selector or device.node_selector,
            )
            for spec in specs
            for device in spec.devices
        ]
        self.counters: Counters = {
            (each.name, name): parse_exact_quantity(counter.value)
            for spec in specs
            for each in spec.shared_counters
            for name, counter in each.counters.items()
        }
        what = f"resource pool {specs[0].driver}/{specs[0].pool.name}"
        self.fault = ""
        if len(specs) != specs[0].pool.resource_slice_count:
            self.fault = f"{what} is currently being updated"
        elif len({offer.id for offer in self.offers}) < len(self.offers):
            self.fault = f"{what} is invalid: duplicate device name"
        elif any(offer.consumed_counters.keys() - self.counters.keys() for offer in self.offers):
            self.fault = f"{what} is invalid: a device consumes a counter that does not exist"


class Inventory:
    """The devices of all ResourceSlices, by pool and by node."""

    def __init__(self, slices: Iterable[ResourceSlice]) -> None:
        pools: dict[tuple[str, str], list[ResourceSlice]] = {}
        for each in slices:
            pools.setdefault((each.spec.driver, each.spec.pool.name), []).append(each)
        self._by_node: dict[str, list[OfferedDevice]] = {}
        for name in sorted(pools):
            for offer in DevicePool(pools[name]).offers:
                self._by_node.setdefault(offer.node_name, []).append(offer)

    def devices_for_node(self, node: Node) -> list[OfferedDevice]:
        """Return the devices that `node` can use: local first, with `bindingConditions` last."""
        own = self._by_node.get(node.metadata.name, ())
        shared = (offer for offer in self._by_node.get("", ()) if offer.node_predicate(node))
        return sorted((*own, *shared), key=lambda offer: bool(offer.device.binding_conditions))
