"""Printer columns of `kubectl get pods`: READY, STATUS, RESTARTS.

STATUS is not stored but computed: it is the phase, unless something more telling is known. Later
rules win: the pod's reason, init containers (`Init:1/2`, `Init:Error`), the containers' reasons
(the first container's over the last's), and `Terminating` over everything but a lost node. Source:
kube-apiserver `printPod`.
"""

from dataclasses import dataclass
from typing import Any

from wherry.api.times import parse_time
from wherry.kinds.columns import NONE, Obj, age_cell, columns_from_titles, format_age, name_of

_TERMINAL = ("Failed", "Succeeded")
_NODE_LOST = "NodeLost"


@dataclass(frozen=True, slots=True)
class PodState:
    """The cells READY, STATUS and RESTARTS of `kubectl get pods`."""

    ready: str
    status: str
    restarts: str


@dataclass(slots=True)
class _Restarts:
    """A pod's restart count and last restart time, overall and for sidecars alone."""

    total: int = 0
    restartable_total: int = 0
    last: str = ""
    restartable_last: str = ""

    def add(self, status: dict[str, Any], *, restartable: bool) -> None:
        count = status.get("restartCount", 0)
        finished = _terminated_state(status.get("lastState")).get("finishedAt") or ""
        self.total += count
        self.last = _later_timestamp(self.last, finished)
        if restartable:
            self.restartable_total += count
            self.restartable_last = _later_timestamp(self.restartable_last, finished)


def pod_state(pod: dict[str, Any], now: float) -> PodState:
    """Return the READY, STATUS and RESTARTS cells that `kubectl get pods` shows for `pod`.

    Args:
        pod: The decoded pod.
        now: Epoch seconds, for the time of the last restart.
    """
    spec = pod.get("spec", {})
    status = pod.get("status", {})
    word = status.get("reason") or status.get("phase") or "Pending"
    for condition in status.get("conditions") or ():
        if condition.get("type") == "PodScheduled" and condition.get("reason") == "SchedulingGated":
            word = "SchedulingGated"
    total = len(spec.get("containers") or ()) + len(_sidecar_names(spec))
    restarts = _Restarts()
    word, initializing, sidecars_ready = _init_containers_status(word, spec, status, restarts)
    ready = sidecars_ready
    if not initializing or _is_initialized(status):
        restarts.total = restarts.restartable_total
        restarts.last = restarts.restartable_last
        word, containers_ready = _containers_status(word, status, restarts)
        ready += containers_ready
    word = _status_with_deletion(word, pod)
    return PodState(f"{ready}/{total}", word, _restarts_text(restarts, now))


def _sidecar_names(spec: dict[str, Any]) -> set[str]:
    init = spec.get("initContainers") or ()
    return {c.get("name", "") for c in init if c.get("restartPolicy") == "Always"}


def _terminated_state(state: dict[str, Any] | None) -> dict[str, Any]:
    return (state or {}).get("terminated") or {}


def _termination_reason(terminated: dict[str, Any]) -> str:
    if terminated.get("reason"):
        return str(terminated["reason"])
    if terminated.get("signal"):
        return f"Signal:{terminated['signal']}"
    return f"ExitCode:{terminated.get('exitCode', 0)}"


def _init_containers_status(
    word: str, spec: dict[str, Any], status: dict[str, Any], restarts: _Restarts
) -> tuple[str, bool, int]:
    """Return (STATUS cell, still initializing, ready sidecars) from a pod's init containers.

    STATUS stays `word` if all init containers are done. Their restarts are added to `restarts`.
    """
    sidecars = _sidecar_names(spec)
    count = len(spec.get("initContainers") or ())
    ready = 0
    for index, container in enumerate(status.get("initContainerStatuses") or ()):
        sidecar = container.get("name") in sidecars
        restarts.add(container, restartable=sidecar)
        state = container.get("state") or {}
        terminated = _terminated_state(state)
        waiting = state.get("waiting") or {}
        if "terminated" in state and not terminated.get("exitCode"):
            continue
        if sidecar and container.get("started"):
            ready += 1 if container.get("ready") else 0
            continue
        if terminated:
            return f"Init:{_termination_reason(terminated)}", True, ready
        if waiting.get("reason") and waiting["reason"] != "PodInitializing":
            return f"Init:{waiting['reason']}", True, ready
        return f"Init:{index}/{count}", True, ready
    return word, False, ready


def _is_initialized(status: dict[str, Any]) -> bool:
    conditions = status.get("conditions") or ()
    return any(c.get("type") == "Initialized" and c.get("status") == "True" for c in conditions)


def _containers_status(word: str, status: dict[str, Any], restarts: _Restarts) -> tuple[str, int]:
    running = False
    ready = 0
    for container in reversed(status.get("containerStatuses") or ()):
        restarts.add(container, restartable=False)
        state = container.get("state") or {}
        terminated = _terminated_state(state)
        if (state.get("waiting") or {}).get("reason"):
            word = state["waiting"]["reason"]
        elif "terminated" in state:
            word = _termination_reason(terminated)
        elif container.get("ready") and "running" in state:
            running = True
            ready += 1
    if word == "Completed" and running:
        conditions = status.get("conditions") or ()
        is_ready = any(c.get("type") == "Ready" and c.get("status") == "True" for c in conditions)
        word = "Running" if is_ready else "NotReady"
    return word, ready


def _status_with_deletion(word: str, pod: dict[str, Any]) -> str:
    if not pod.get("metadata", {}).get("deletionTimestamp"):
        return word
    status = pod.get("status", {})
    if status.get("reason") == _NODE_LOST:
        return "Unknown"
    return word if status.get("phase") in _TERMINAL else "Terminating"


def _later_timestamp(one: str, other: str) -> str:
    if not one or not other:
        return one or other
    return max(one, other, key=parse_time)


def _restarts_text(restarts: _Restarts, now: float) -> str:
    if restarts.total and restarts.last:
        return f"{restarts.total} ({format_age(restarts.last, now)} ago)"
    return str(restarts.total)


def _pod_cells(obj: Obj, now: float) -> list[Any]:
    state = pod_state(obj, now)
    spec = obj.get("spec", {})
    status = obj.get("status", {})
    ips = [entry.get("ip") for entry in status.get("podIPs") or ()]
    gates = [gate.get("conditionType") for gate in spec.get("readinessGates") or ()]
    met = {c.get("type") for c in status.get("conditions") or () if c.get("status") == "True"}
    return [
        name_of(obj),
        state.ready,
        state.status,
        state.restarts,
        age_cell(obj, now),
        next(iter(ips), None) or status.get("podIP") or NONE,
        spec.get("nodeName") or NONE,
        status.get("nominatedNodeName") or NONE,
        f"{sum(gate in met for gate in gates)}/{len(gates)}" if gates else NONE,
    ]


COLUMNS = columns_from_titles(
    "Name|Ready|Status|Restarts|Age|IP+|Node+|Nominated Node+|Readiness Gates+", _pod_cells
)
