"""Simulates a CPU load that hollow pods share, so that with more pods each uses less. Pure.

    wherry.io/hollow-load: "3"      pods with the same labels use 3 CPUs together

An autoscaler can thus find the number of pods that the load needs. The pods may run on any hollow
node of the process.

A container's counter of CPU time has to grow evenly while the number of pods changes. Each group
therefore counts the CPU time of one container that ran from the beginning; a container's own is the
increase since its start. Example: 3 CPUs, one pod for 10 s, then two for 10 s: one container has
30 s + 15 s = 45 s, so the first pod used 45 s and the second 15 s.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from wherry.agent.runtime.config import SandboxConfig
from wherry.agent.runtime.interface import RuntimeRefusedError
from wherry.api.errors import InvalidQuantityError
from wherry.api.quantity import parse_quantity

LOAD: Final = "wherry.io/hollow-load"
_OF_ONE_POD: Final = (
    "apps.kubernetes.io/pod-index",
    "controller-revision-hash",
    "io.kubernetes.pod.name",
    "io.kubernetes.pod.uid",
    "pod-template-hash",
    "statefulset.kubernetes.io/pod-name",
)
"""Labels that pods of one workload do not share."""
Group = frozenset[tuple[str, str]]


def annotated_cpu_load(annotations: Mapping[str, str]) -> float | None:
    """Return the number of CPUs in the annotation `wherry.io/hollow-load`; None without it.

    Raises:
        RuntimeRefusedError: the annotation is no quantity.
    """
    text = annotations.get(LOAD)
    if text is None:
        return None
    try:
        cpus = float(parse_quantity(text))
    except InvalidQuantityError:
        cpus = -1.0
    if cpus < 0:
        message = f'annotation {LOAD}: "{text}" is not a number of CPUs'
        raise RuntimeRefusedError("InvalidArgument", message)
    return cpus


def load_group_key(config: SandboxConfig) -> Group:
    """Return the labels that identify the pods which share a load."""
    return frozenset(each for each in config.labels.items() if each[0] not in _OF_ONE_POD)


@dataclass(slots=True)
class _GroupLoad:
    """The simulated CPU load of one group of hollow pods.

    `each_s` is the CPU time, up to the time `at`, of a container that has always been running.
    """

    cpus: float = 0.0
    running: int = 0
    at: float = 0.0
    each_s: float = 0.0

    def advance(self, now: float) -> float:
        if self.running:
            self.each_s += self.cpus * (now - self.at) / self.running
        self.at = now
        return self.each_s


class SharedLoad:
    """Divides a simulated CPU load among the running containers of each group of hollow pods."""

    def __init__(self) -> None:
        self._groups: dict[Group, _GroupLoad] = {}

    def add_container(self, group: Group, cpus: float, now: float) -> float:
        """Add a container to a group that shares a load of `cpus`.

        Return the container's baseline, which `cpu_seconds_used` takes as `began`.
        """
        use = self._groups.setdefault(group, _GroupLoad())
        began = use.advance(now)
        use.cpus = cpus
        use.running = use.running + 1
        return began

    def remove_container(self, group: Group, now: float) -> None:
        """Remove an ended container from its group, so that the others take over its load."""
        use = self._groups[group]
        use.advance(now)
        use.running -= 1
        if not use.running:
            del self._groups[group]

    def cpu_seconds_used(self, group: Group, began: float, now: float) -> float:
        """Return the CPU seconds that a container has used.

        `began` is the baseline that `add_container` returned for the container.
        """
        return self._groups[group].advance(now) - began
