"""Turns probe results into states, by thresholds. Pure."""

from collections import Counter, defaultdict
from dataclasses import dataclass
from enum import StrEnum

from wherry.agent.spec.lifecycle_views import Probe
from wherry.agent.spec.views import Container, Pod


class ProbeKind(StrEnum):
    """The type of a probe."""

    LIVENESS = "Liveness"
    READINESS = "Readiness"
    STARTUP = "Startup"


@dataclass(frozen=True, slots=True)
class ProbeResult:
    """One probe's result; `success` is None if the probe could not be run, which changes no state.

    `message` goes into an Event. A probe that succeeds with a message gets a Warning.
    """

    success: bool | None
    message: str = ""

    def warning_event(self, kind: ProbeKind) -> tuple[str, str] | None:
        """Return (reason, message) of the Warning Event for this result; None if it needs none."""
        if self.success is None:
            return (
                "Unhealthy",
                f"{kind} probe errored and resulted in unknown state: {self.message}",
            )
        if not self.success:
            return "Unhealthy", f"{kind} probe failed: {self.message}"
        return ("ProbeWarning", f"{kind} probe warning: {self.message}") if self.message else None


@dataclass(frozen=True, slots=True)
class ProbeCounter:
    """Counts a probe's consecutive results against `successThreshold` and `failureThreshold`."""

    success_threshold: int
    failure_threshold: int
    last: bool = False
    run: int = 0

    def record_result(self, success: bool) -> "tuple[ProbeCounter, bool | None]":  # noqa: FBT001
        """Count a probe result; return the new counter, and `success` if its threshold is met.

        The second value is None while the threshold is not met.
        """
        run = self.run + 1 if success == self.last else 1
        counter = ProbeCounter(self.success_threshold, self.failure_threshold, success, run)
        needed = self.success_threshold if success else self.failure_threshold
        return counter, success if run >= needed else None


class ProbeMetrics:
    """One pod's probe counts and durations for `/metrics/probes`.

    `seconds` is keyed by container and probe type, `results` also by result.
    """

    def __init__(self) -> None:
        self.results = Counter[tuple[str, str, str]]()
        self.seconds = defaultdict[tuple[str, str], float](float)

    def count(self, container: str, kind: str, result: str, took_s: float) -> None:
        """Count one probe; `result` is successful, failed or unknown."""
        self.results[container, kind, result] += 1
        self.seconds[container, kind] += took_s


def new_probe_counter(probe: Probe) -> ProbeCounter:
    """Return a fresh counter for a probe."""
    return ProbeCounter(max(probe.success_threshold, 1), max(probe.failure_threshold, 1))


def extra_probe_delay_s(probe: Probe, waited_s: float) -> float:
    """Return the delay until an extra probe, for a container that has failed for `waited_s`.

    A server that listens after 3 s is found within 3.75 s, by about 14 connections. An exec probe
    starts a process in the container, so its pauses double: 5 probes within the first 10 s.
    """
    if probe.exec is not None:
        return max(0.5, waited_s)
    return max(0.1, waited_s / 4)


def probe_of(container: Container, kind: ProbeKind) -> Probe | None:
    """Return the container's probe of that kind."""
    match kind:
        case ProbeKind.LIVENESS:
            return container.liveness_probe
        case ProbeKind.READINESS:
            return container.readiness_probe
        case ProbeKind.STARTUP:
            return container.startup_probe


def port_number(port: int | str, container: Container) -> int | None:
    """Return the number of a port that is given by number or by name; None if it has none."""
    if isinstance(port, int):
        return port
    named = next((p.container_port for p in container.ports if p.name == port), None)
    if named is None and port.isdecimal():
        return int(port)
    return named


def killing_message(pod: Pod, container: Container, kind: ProbeKind) -> str:
    """Return the message of the Killing event after a failed probe."""
    failed = f"{container.name} failed {kind.lower()} probe"
    if container in pod.spec.init_containers:
        return f"Init container {failed}"
    if (container.restart_policy or pod.spec.restart_policy) == "Never":
        return f"Container {failed}"
    return f"Container {failed}, will be restarted"


def all_probes(pod: Pod) -> list[tuple[Container, ProbeKind, Probe]]:
    """Return (container, kind, probe) for each probe of the pod's sidecars and app containers."""
    containers = (*pod.spec.sidecars, *pod.spec.containers)
    return [
        (container, kind, probe)
        for container in containers
        for kind in ProbeKind
        if (probe := probe_of(container, kind)) is not None
    ]
