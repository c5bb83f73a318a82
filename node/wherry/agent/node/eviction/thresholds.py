"""Eviction thresholds, and which of them are met. Pure.

With `nodefs.available<1Gi` as a soft threshold, a grace period of 1m and a minimum reclaim of
500Mi:

    0:00   900Mi free    met: the node reports DiskPressure and refuses pods
    1:00   900Mi free    due: the agent removes garbage, then evicts one pod after the other
    1:10  1200Mi free    still due, until 1Gi + 500Mi are free
    1:20  1600Mi free    not met; the condition stays for the transition period, so it does not flap

A hard threshold is due at once. Source: the kubelet's `eviction` package.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from wherry.agent.resources.machine_info import ResourceSupply
from wherry.agent.spec.resources import STORAGE


class Signal(NamedTuple):
    """The resource that an eviction signal measures, and the node condition that it sets."""

    resource: str
    condition: str


PODS_MEMORY: Final = "allocatableMemory.available"
"""The memory left below the limit of `kubepods`; the thresholds of `memory.available` apply too."""
SIGNALS: Final = {
    "memory.available": Signal("memory", "MemoryPressure"),
    PODS_MEMORY: Signal("memory", "MemoryPressure"),
    "nodefs.available": Signal(STORAGE, "DiskPressure"),
    "nodefs.inodesFree": Signal("inodes", "DiskPressure"),
    "imagefs.available": Signal(STORAGE, "DiskPressure"),
    "imagefs.inodesFree": Signal("inodes", "DiskPressure"),
    "pid.available": Signal("pids", "PIDPressure"),
}


@dataclass(frozen=True, slots=True)
class ThresholdValue:
    """An eviction threshold's value: a quantity, a percentage, or the smaller of both."""

    quantity: int | None = None
    percent: float | None = None

    def absolute_value(self, capacity: int) -> int:
        """Return the absolute amount, taking the percentage of `capacity`."""
        share = None if self.percent is None else int(capacity * self.percent / 100)
        return min((n for n in (self.quantity, share) if n is not None), default=0)


@dataclass(frozen=True, slots=True)
class Threshold:
    """An eviction threshold, met when less than `least` is available.

    `grace_s` is None for a hard threshold. `reclaim` is the minimum reclaim beyond `least`.
    """

    signal: str
    least: ThresholdValue
    grace_s: float | None = None
    reclaim: ThresholdValue = ThresholdValue()


def highest_level(thresholds: Iterable[Threshold], suffix: str, capacity: int) -> int:
    """Return how much must be free to satisfy all thresholds whose signal ends in `suffix`."""
    own = (t for t in thresholds if t.signal.endswith(suffix))
    return max(
        (t.least.absolute_value(capacity) + t.reclaim.absolute_value(capacity) for t in own),
        default=0,
    )


DEFAULTS: Final = {
    "memory.available": ThresholdValue(100 << 20),
    "nodefs.available": ThresholdValue(1 << 30, 10),
    "nodefs.inodesFree": ThresholdValue(50_000, 5),
    "imagefs.available": ThresholdValue(1 << 30, 15),
    "imagefs.inodesFree": ThresholdValue(50_000, 5),
    "pid.available": ThresholdValue(100),
}
"""The default hard eviction thresholds: the kubelet's percentages with a cap, so that a laptop
with 60 GB free of 1 TB runs pods (ADR 93)."""


@dataclass(frozen=True, slots=True)
class PressureState:
    """The pressure state of a node.

    `met_since` has the time since which each threshold is met, `due` the thresholds whose grace
    period is over (most urgent first), and `conditions` the last time at which each condition held.
    """

    met_since: Mapping[Threshold, float] = field(default_factory=dict)
    due: tuple[Threshold, ...] = ()
    conditions: Mapping[str, float] = field(default_factory=dict)

    def next_state(
        self,
        thresholds: Iterable[Threshold],
        supplies: Mapping[str, ResourceSupply],
        now: float,
        transition_s: float,
    ) -> "PressureState":
        """Return the next pressure state, given the measured `supplies` by eviction signal."""
        met = {
            t: self.met_since.get(t, now) for t in thresholds if self._is_threshold_met(t, supplies)
        }
        due = [t for t, since in met.items() if now - since >= (t.grace_s or 0)]
        due.sort(key=lambda t: (SIGNALS[t.signal].resource != "memory", t.grace_s is not None))
        lasting = {name: at for name, at in self.conditions.items() if now - at < transition_s}
        return PressureState(
            met, tuple(due), lasting | {SIGNALS[t.signal].condition: now for t in met}
        )

    def _is_threshold_met(
        self, threshold: Threshold, supplies: Mapping[str, ResourceSupply]
    ) -> bool:
        supply = supplies.get(threshold.signal)
        if supply is None or not supply.capacity:  # btrfs does not count inodes
            return False
        more = threshold.reclaim.absolute_value(supply.capacity) if threshold in self.due else 0
        return supply.available < threshold.least.absolute_value(supply.capacity) + more
