"""Slices: the cgroups of pods where the runtime leaves cgroups to systemd.

systemd makes a slice by itself when a container's scope begins in it, but without limits, and
undoes direct writes to the slice's files at the next `daemon-reload`. So the agent asks systemd
for a transient slice with the pod's limits, as the kubelet does, by systemd's own `busctl`.
systemd keeps the slice, empty or not, until the agent stops it or the machine goes down.
"""

import subprocess
from collections.abc import Callable, Sequence
from typing import Final

from wherry.agent.resources.cgroups.resource_conversion import PERIOD_US, PodCgroup, cpu_weight
from wherry.api.errors import WherryError

TIMEOUT_S: Final = 30.0
_MANAGER: Final = (
    "org.freedesktop.systemd1",
    "/org/freedesktop/systemd1",
    "org.freedesktop.systemd1.Manager",
)
_INFINITY: Final = 2**64 - 1
_QUOTA_STEP_US: Final = 10_000
"""systemd keeps a cpu quota in whole percents of a second."""

Call = Callable[[Sequence[str]], None]


class SystemdError(WherryError):
    """systemd refused, or could not be asked."""


class SystemdSlices:
    """Creates, updates and stops the transient systemd slices that serve as pod cgroups.

    Args:
        unified: Whether the machine has cgroup v2; the names of limits differ.
        call: Calls a method of systemd's manager: its name, signature and arguments.
    """

    def __init__(self, *, unified: bool, call: Call | None = None) -> None:
        self._unified = unified
        self._call = call or _busctl

    def ensure(self, cgroup: PodCgroup) -> None:
        """Create the systemd slice for `cgroup`, or update its limits if it exists.

        Raises:
            SystemdError: systemd can neither make nor change the slice.
        """
        name = unit_name(cgroup.path)
        limits = self._limit_properties(cgroup)
        fixed = [
            *("Description", "s", "Kubernetes pods"),
            *("DefaultDependencies", "b", "false"),
            *("CPUAccounting", "b", "true"),
            *("MemoryAccounting", "b", "true"),
            *("TasksAccounting", "b", "true"),
        ]
        properties = _busctl_array([*fixed, *limits])
        try:
            self._call(
                ["StartTransientUnit", "ssa(sv)a(sa(sv))", name, "replace", *properties, "0"]
            )
        except SystemdError:  # the slice exists, perhaps from an earlier agent
            self._call(["SetUnitProperties", "sba(sv)", name, "true", *_busctl_array(limits)])

    def stop(self, path: str) -> None:
        """Let systemd remove the slice with its processes and cgroups.

        Raises:
            SystemdError: systemd has no such slice, or refuses.
        """
        self._call(["StopUnit", "ss", unit_name(path), "replace"])

    def _limit_properties(self, cgroup: PodCgroup) -> list[str]:
        memory = str(cgroup.memory_limit_bytes or _INFINITY)
        if self._unified:
            weight = ("CPUWeight", "t", str(cpu_weight(cgroup.cpu_shares)))
            most = ("MemoryMax", "t", memory)
        else:
            weight = ("CPUShares", "t", str(cgroup.cpu_shares))
            most = ("MemoryLimit", "t", memory)
        quota = _quota_per_second_us(cgroup.cpu_quota_us)
        tasks = ("TasksMax", "t", str(cgroup.pids)) if cgroup.pids else ()
        return [*weight, *most, *tasks, "CPUQuotaPerSecUSec", "t", str(quota)]


def unit_name(path: str) -> str:
    """Return the slice's name, which is the last part of its path."""
    return path.rpartition("/")[2]


def _quota_per_second_us(quota_us: int) -> int:
    if not quota_us:
        return _INFINITY
    steps = -(-quota_us * 1_000_000 // (PERIOD_US * _QUOTA_STEP_US))
    return steps * _QUOTA_STEP_US


def _busctl_array(properties: Sequence[str]) -> list[str]:
    """Prefix flat (name, type, value) triples with their count, as busctl expects an array."""
    return [str(len(properties) // 3), *properties]


def _busctl(arguments: Sequence[str]) -> None:
    try:
        done = subprocess.run(  # noqa: S603  a fixed program, and no shell
            ["busctl", "--system", "call", *_MANAGER, *arguments],  # noqa: S607
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise SystemdError(f"busctl: {error}") from error
    if done.returncode:
        method, _, unit = arguments[:3]
        advice = "; install and start dbus" if "connect to" in done.stderr else ""
        raise SystemdError(f"systemd: {method} {unit}: {done.stderr.strip()}{advice}")
