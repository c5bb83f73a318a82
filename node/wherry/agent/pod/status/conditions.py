"""Renders the conditions of a pod's status. Pure."""

from collections.abc import Iterable
from typing import Any, Final

from wherry.agent.pod.lifecycle.resize import resize_conditions
from wherry.agent.pod.lifecycle.restart import can_restart_all, predates_restart_all
from wherry.agent.pod.lifecycle.state import (
    is_initialized,
    usable_sandbox,
)
from wherry.agent.pod.lifecycle.sync_types import PodSnapshot
from wherry.agent.pod.lifecycle.termination import live_containers
from wherry.agent.spec.views import Pod
from wherry.api import Json
from wherry.api.conditions import transition_time

OURS: Final = (
    "PodReadyToStartContainers",
    "Initialized",
    "Ready",
    "ContainersReady",
    "PodScheduled",
    "AllContainersRestarting",
    "PodResizePending",
    "PodResizeInProgress",
)
"""The conditions that the agent owns; others (readiness gates) are passed on as they are."""


def render_conditions(
    pod: Pod, snapshot: PodSnapshot, phase: str, inits: list[Json], apps: list[Json]
) -> list[Json]:
    """Return the pod conditions that the agent owns, followed by those of other writers.

    `inits` and `apps` are the rendered statuses of the init and app containers.
    """
    sandboxed = usable_sandbox(pod, snapshot.runtime) is not None
    serving = [
        s for s, c in zip(inits, pod.spec.init_containers, strict=True) if c.is_sidecar
    ] + apps
    wanted = [
        ("PodReadyToStartContainers", sandboxed, "", ""),
        ("Initialized", *_initialized_condition(pod, snapshot, phase, inits)),
        ("Ready", *_ready_condition(pod, phase, serving)),
        ("ContainersReady", *_containers_ready_condition(phase, serving)),
        ("PodScheduled", True, "", ""),
    ]
    wanted += resize_conditions(pod, snapshot)
    if can_restart_all(pod):
        wanted.append(("AllContainersRestarting", *_restarting_condition(pod, snapshot)))
    if snapshot.rejection is not None and snapshot.rejection.disruption:
        wanted.append(
            ("DisruptionTarget", True, "TerminationByKubelet", snapshot.rejection.message)
        )
    before = {c.type: c for c in pod.status.conditions}
    result: list[Json] = []
    for kind, holds, reason, message in wanted:
        value = "True" if holds else "False"
        condition: Json = {
            "type": kind,
            "status": value,
            "lastProbeTime": None,
            "lastTransitionTime": transition_time(before.get(kind), value, snapshot.now),
        }
        if pod.metadata.generation:
            condition["observedGeneration"] = pod.metadata.generation
        if reason:
            condition["reason"] = reason
        if message:
            condition["message"] = message
        result.append(condition)
    own = {*OURS, *(c["type"] for c in result)}
    return result + [_foreign_condition_json(c) for c in pod.status.conditions if c.type not in own]


def _foreign_condition_json(condition: Any) -> Json:
    fields = {
        "type": condition.type,
        "status": condition.status,
        "reason": condition.reason,
        "message": condition.message,
        "lastProbeTime": condition.last_probe_time,
        "lastTransitionTime": condition.last_transition_time,
        "observedGeneration": condition.observed_generation,
    }
    return {k: v for k, v in fields.items() if v or k == "lastProbeTime"}


Verdict = tuple[bool, str, str]


def was_initialized(pod: Pod) -> bool:
    """Tell whether the pod's status has the condition Initialized, which is never taken back."""
    return any(c.type == "Initialized" and c.status == "True" for c in pod.status.conditions)


def _initialized_condition(
    pod: Pod, snapshot: PodSnapshot, phase: str, inits: list[Json]
) -> Verdict:
    if phase == "Succeeded":
        return True, "PodCompleted", ""
    if is_initialized(pod, snapshot.runtime, snapshot.started):
        return True, "", ""
    if was_initialized(pod):
        return True, "", ""  # also while init containers run again
    both = zip(inits, pod.spec.init_containers, strict=True)
    names = [s["name"] for s, c in both if not s["started" if c.is_sidecar else "ready"]]
    return (
        False,
        "ContainersNotInitialized",
        f"containers with incomplete status: {_format_go_list(names)}",
    )


def _restarting_condition(pod: Pod, snapshot: PodSnapshot) -> Verdict:
    if any(
        predates_restart_all(pod, snapshot.runtime, record)
        for record in live_containers(snapshot.runtime)
    ):
        return True, "RestartAllContainersStarted", "container exited with restart policy rule"
    return False, "", ""


def _containers_ready_condition(phase: str, apps: list[Json]) -> Verdict:
    if phase == "Succeeded":
        return False, "PodCompleted", ""
    if phase == "Failed":
        return False, "PodFailed", ""
    unready = [s["name"] for s in apps if not s["ready"]]
    if unready:
        return (
            False,
            "ContainersNotReady",
            f"containers with unready status: {_format_go_list(unready)}",
        )
    return True, "", ""


def _ready_condition(pod: Pod, phase: str, apps: list[Json]) -> Verdict:
    holds, reason, message = _containers_ready_condition(phase, apps)
    if not holds:
        return holds, reason, message
    conditions = {c.type: c.status for c in pod.status.conditions}
    missing = [
        g.condition_type
        for g in pod.spec.readiness_gates
        if conditions.get(g.condition_type) != "True"
    ]
    if not missing:
        return True, "", ""
    parts = [
        f'corresponding condition of pod readiness gate "{gate}" does not exist.'
        if gate not in conditions
        else f'the status of pod readiness gate "{gate}" is not "True", but {conditions[gate]}'
        for gate in missing
    ]
    return False, "ReadinessGatesNotReady", ", ".join(parts)


def _format_go_list(names: Iterable[str]) -> str:
    """Format a list as Go's %v does, as in the kubelet's messages."""
    return f"[{' '.join(names)}]"
