"""Turns probe results into states, by thresholds. Pure."""

from dataclasses import dataclass
from enum import StrEnum

from wherry.agent.spec.lifecycle_views import Probe
from wherry.agent.spec.views import Container, Pod


class ProbeKind(StrEnum):
    """Which question a probe answers."""

    LIVENESS = "Liveness"
    READINESS = "Readiness"
    STARTUP = "Startup"


@dataclass(frozen=True, slots=True)
class ProbeResult:
    """One answer; `success` None means that the probe could not be run, which changes no state.

    The message is for an event; that of a success is a warning.
    """

    success: bool | None
    message: str = ""

    def event(self, kind: ProbeKind) -> tuple[str, str] | None:
        """Return reason and message of the warning that users see, if there is one."""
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
    """How often in a row the same answer came; thresholds decide when it counts."""

    success_threshold: int
    failure_threshold: int
    last: bool = False
    run: int = 0

    def step(self, success: bool) -> "tuple[ProbeCounter, bool | None]":  # noqa: FBT001
        """Count an answer; return the new counter and the verdict, None while undecided."""
        run = self.run + 1 if success == self.last else 1
        counter = ProbeCounter(self.success_threshold, self.failure_threshold, success, run)
        needed = self.success_threshold if success else self.failure_threshold
        return counter, success if run >= needed else None


def counter_of(probe: Probe) -> ProbeCounter:
    """Return a fresh counter for a probe."""
    return ProbeCounter(max(probe.success_threshold, 1), max(probe.failure_threshold, 1))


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
    if named is None and port.isdigit():
        return int(port)
    return named


def condemned(name: str, kind: ProbeKind) -> str:
    """Return the message of the Killing event after a failed probe."""
    return f"Container {name} failed {kind.lower()} probe, will be restarted"


def all_probes(pod: Pod) -> list[tuple[Container, ProbeKind, Probe]]:
    """Return the probes of every container that may have some."""
    containers = (*pod.spec.sidecars, *pod.spec.containers)
    return [
        (container, kind, probe)
        for container in containers
        for kind in ProbeKind
        if (probe := probe_of(container, kind)) is not None
    ]
