"""The agent's flags for reservations, eviction, garbage collection and logs.

Names and syntax are the kubelet's.
"""

from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Annotated, Final, TypeVar

import click

from wherry.agent.logs.archive import ArchivePolicy
from wherry.agent.node.eviction.evictor import EvictionPolicy
from wherry.agent.node.eviction.garbage import ImagePolicy
from wherry.agent.node.eviction.thresholds import DEFAULTS, Amount, Threshold
from wherry.agent.node.resources import ResourceSettings
from wherry.agent.spec.resources import STORAGE, amount
from wherry.api.duration import parse_duration
from wherry.api.errors import InvalidQuantityError

T = TypeVar("T")
_PERCENT: Final = click.IntRange(0, 100)
_RESERVABLE: Final = ("cpu", "memory", STORAGE, "pid")


@dataclass(frozen=True, slots=True, kw_only=True)
class ResourceFlags:
    """The resource flags of `wherry agent`."""

    system_reserved: Annotated[
        str, "Reserved, not available to pods: cpu=500m,memory=1Gi,pid=1000."
    ] = ""
    kube_reserved: Annotated[str, "Added to --system-reserved."] = ""
    pod_max_pids: Annotated[int, click.IntRange(min=-1), "Threads of a pod; -1: no limit."] = -1
    single_process_oom_kill: Annotated[bool, "cgroup v2: do not kill whole containers."] = False
    eviction_hard: Annotated[
        str | None, "Replaces the defaults: memory.available<100Mi,nodefs.available<10%."
    ] = None
    eviction_soft: Annotated[str, "Thresholds that have a grace period."] = ""
    eviction_soft_grace_period: Annotated[
        str, "Grace period of each soft threshold: memory.available=1m30s."
    ] = ""
    eviction_max_pod_grace_period: Annotated[
        int, "A pod's grace period in seconds at a soft threshold; negative: the pod's own."
    ] = 0
    eviction_minimum_reclaim: Annotated[str, "Freed beyond a threshold: nodefs.available=1Gi."] = ""
    eviction_pressure_transition_period: Annotated[
        str, "How long a pressure condition stays set after the pressure ends."
    ] = "5m"
    image_gc_high_threshold: Annotated[
        int, _PERCENT, "Disk usage (%) at which image garbage collection starts."
    ] = 85
    image_gc_low_threshold: Annotated[
        int, _PERCENT, "Disk usage (%) at which image garbage collection stops."
    ] = 80
    minimum_image_ttl_duration: Annotated[
        str, "Minimum time for which an unused image is kept."
    ] = "2m"
    image_maximum_gc_age: Annotated[str, "An image unused for this long is removed; 0: never."] = (
        "0"
    )
    container_log_max_size: Annotated[str, "Size at which a container's log is rotated."] = "10Mi"
    container_log_max_files: Annotated[
        int, click.IntRange(min=2), "Log files to keep for each container."
    ] = 5
    log_archive_max_size: Annotated[str, "Space for the logs of deleted containers; 0: none."] = (
        "1Gi"
    )
    log_archive_max_age: Annotated[str, "How long such logs are kept."] = "168h"

    def settings(self) -> ResourceSettings:
        """Parse the flags.

        Raises:
            click.BadParameter: a flag cannot be parsed.
        """
        if self.image_gc_low_threshold > self.image_gc_high_threshold:
            raise click.BadParameter("--image-gc-low-threshold: must not be above the high one")
        return ResourceSettings(
            system_reserved=self._read("system_reserved", _reservations),
            kube_reserved=self._read("kube_reserved", _reservations),
            pod_pids=max(self.pod_max_pids, 0),
            oom_group=not self.single_process_oom_kill,
            eviction=EvictionPolicy(
                self._thresholds(),
                self._read("eviction_pressure_transition_period", _seconds),
                self.eviction_max_pod_grace_period,
            ),
            images=ImagePolicy(
                self.image_gc_high_threshold,
                self.image_gc_low_threshold,
                self._read("minimum_image_ttl_duration", _seconds),
                self._read("image_maximum_gc_age", _seconds),
            ),
            log_bytes=self._read("container_log_max_size", _quantity),
            log_files=self.container_log_max_files,
            log_archive=ArchivePolicy(
                self._read("log_archive_max_size", _quantity),
                self._read("log_archive_max_age", _seconds),
            ),
        )

    def _thresholds(self) -> tuple[Threshold, ...]:
        given = self.eviction_hard is not None
        hard = self._signals("eviction_hard", "<", _amount) if given else DEFAULTS
        soft = self._signals("eviction_soft", "<", _amount)
        grace = self._signals("eviction_soft_grace_period", "=", _seconds)
        reclaim = self._signals("eviction_minimum_reclaim", "=", _amount)
        if missing := sorted(soft.keys() - grace.keys()):
            raise click.BadParameter(f"--eviction-soft-grace-period: none for {missing[0]}")
        return tuple(
            Threshold(signal, least, grace_s.get(signal), reclaim.get(signal, Amount()))
            for amounts, grace_s in ((hard, dict[str, float]()), (soft, grace))
            for signal, least in amounts.items()
            if least.percent not in (0, 100)  # the kubelet's two ways to switch one off
        )

    def _signals(self, flag: str, sign: str, parse: Callable[[str], T]) -> dict[str, T]:
        return self._read(
            flag, lambda text: {k: parse(v) for k, v in _pairs(text, sign, DEFAULTS).items()}
        )

    def _read(self, flag: str, parse: Callable[[str], T]) -> T:
        try:
            return parse(getattr(self, flag))
        except (ValueError, InvalidQuantityError) as error:
            raise click.BadParameter(f"--{flag.replace('_', '-')}: {error}") from error


def _pairs(text: str, sign: str, names: Collection[str]) -> dict[str, str]:
    found = {}
    for part in filter(str.strip, text.split(",")):
        name, _, value = map(str.strip, part.partition(sign))
        if name not in names or not value:
            raise ValueError(f"expected NAME{sign}VALUE, got {part!r}; names: {', '.join(names)}")
        found[name] = value
    return found


def _reservations(text: str) -> Counter[str]:
    return Counter({k: _quantity(v, k) for k, v in _pairs(text, "=", _RESERVABLE).items()})


def _quantity(text: str, resource: str = "") -> int:
    if (value := amount(resource, text)) < 0:
        raise ValueError(f"{text} is negative")
    return value


def _seconds(text: str) -> float:
    if (value := parse_duration(text)) < 0:
        raise ValueError(f"{text} is negative")
    return value


def _amount(text: str) -> Amount:
    if not text.endswith("%"):
        return Amount(_quantity(text))
    if not 0 <= (percent := float(text[:-1])) <= 100:
        raise ValueError(f"{text} is not between 0% and 100%")
    return Amount(percent=percent)
