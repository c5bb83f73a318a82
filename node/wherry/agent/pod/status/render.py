"""Renders a pod's `.status` from spec, runtime and probe results. Pure.

`render_status` is a pure function: the same input gives the same text, so one comparison tells
whether anything changed. A condition keeps its `lastTransitionTime` while its value stays. Source
of the rules: the kubelet's `generateAPIPodStatus`, `getPhase`, `convertStatusToAPIStatus` and its
status package's condition generators.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from wherry.agent.pod.lifecycle.resize import pod_level_fields, resource_fields
from wherry.agent.pod.lifecycle.restart import (
    predates_restart_all,
    restart_all_count,
    restart_at,
    will_restart,
)
from wherry.agent.pod.lifecycle.state import (
    has_ended_permanently,
    is_initialized,
    needs_replacement,
    termination_reason,
    usable_sandbox,
)
from wherry.agent.pod.lifecycle.sync_types import PodSnapshot
from wherry.agent.pod.status.conditions import render_conditions, was_initialized
from wherry.agent.runtime.interface import ContainerRecord, ContainerState, latest_attempt
from wherry.agent.spec.resources import qos_class
from wherry.agent.spec.views import Container, ContainerStatus, Pod
from wherry.agent.storage.runtime_mounts import mount_statuses
from wherry.api import Json
from wherry.api.times import format_time

MAX_MESSAGE: Final = 4096
LOST_EXIT_CODE: Final = 137


@dataclass(frozen=True, slots=True)
class StatusInputs:
    """The inputs to a pod's status that the `PodSnapshot` lacks, such as probe results.

    `ready`: ids of running containers whose readiness probe passes, or that have none.
    `messages`: termination messages by container id. `runtime_name`: prefix of container ids.
    `settled`: the pod's containers and sandboxes have stopped.
    """

    host_ips: tuple[str, ...]
    runtime_name: str
    ready: frozenset[str] = frozenset()
    messages: Mapping[str, str] = field(default_factory=dict)
    settled: bool = False


def render_status(pod: Pod, snapshot: PodSnapshot, observed: StatusInputs) -> Json:
    """Return the pod's status as JSON."""
    inits = _container_statuses(pod.spec.init_containers, pod, snapshot, observed, init=True)
    apps = _container_statuses(pod.spec.containers, pod, snapshot, observed)
    ephemeral = _container_statuses(
        pod.spec.ephemeral_containers, pod, snapshot, observed, ephemeral=True
    )
    phase = _phase(pod, snapshot, inits, apps, settled=observed.settled)
    why = termination_reason(snapshot) if phase == "Failed" else None
    pod_ips = _pod_ips(pod, snapshot, observed)
    began = min((s.created_at for s in snapshot.runtime.sandboxes), default=snapshot.now)
    status: Json = {
        "phase": phase,
        "conditions": render_conditions(pod, snapshot, phase, inits, apps),
        "hostIP": observed.host_ips[0],
        "hostIPs": [{"ip": ip} for ip in observed.host_ips],
        "startTime": pod.status.start_time or format_time(began),
        "containerStatuses": sorted(apps, key=lambda each: each["name"]),
        "qosClass": qos_class(pod),
        **pod_level_fields(pod, snapshot),
    }
    if pod.metadata.generation:
        status["observedGeneration"] = pod.metadata.generation
    if inits:
        status["initContainerStatuses"] = inits
    if ephemeral:
        status["ephemeralContainerStatuses"] = ephemeral
    if pod_ips:
        status |= {"podIP": pod_ips[0], "podIPs": [{"ip": ip} for ip in pod_ips]}
    if why is not None and why.reason:
        status |= {"reason": why.reason, "message": why.message}
        if not pod.status.container_statuses and not snapshot.runtime.sandboxes:
            # The pod was rejected. `kubectl get` would show a container's reason in place of this
            # one.
            del status["containerStatuses"]
            status.pop("initContainerStatuses", None)
    return status


def _pod_ips(pod: Pod, snapshot: PodSnapshot, observed: StatusInputs) -> tuple[str, ...]:
    if pod.spec.host_network:
        return observed.host_ips
    sandbox = usable_sandbox(pod, snapshot.runtime)
    if sandbox is not None:
        return sandbox.ips
    # A sandbox that was stopped has lost its address; the last one stays visible.
    last = (pod.status.pod_ip, *(each.ip for each in pod.status.pod_ips[1:]))
    return last if last[0] and snapshot.runtime.sandboxes else ()


# -- containers -------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class _ContainerContext:
    """A container with all the inputs needed to render its `ContainerStatus`."""

    container: Container
    init: bool
    ephemeral: bool
    pod: Pod
    snapshot: PodSnapshot
    observed: StatusInputs
    record: ContainerRecord | None
    before: ContainerStatus | None


def _container_statuses(
    containers: Iterable[Container],
    pod: Pod,
    snapshot: PodSnapshot,
    observed: StatusInputs,
    *,
    init: bool = False,
    ephemeral: bool = False,
) -> list[Json]:
    result = []
    for container in containers:
        record = latest_attempt(snapshot.runtime, container.name)
        before = pod.container_status(container.name)
        subject = _ContainerContext(
            container, init, ephemeral, pod, snapshot, observed, record, before
        )
        result.append(_container_status(subject))
    return result


def _container_status(of: _ContainerContext) -> Json:
    record = of.record
    before = of.before
    container = of.container
    state = _container_state(of)
    started = "running" in state and record is not None and record.id in of.snapshot.started
    ready = started and record is not None and record.id in of.observed.ready
    if of.init and not container.is_sidecar:
        ready = state.get("terminated", {}).get("exitCode") == 0
        started = "running" in state
    if of.ephemeral:
        ready = started = False
    status: Json = {
        "name": container.name,
        "state": state,
        "lastState": _last_state(of, state),
        "ready": ready,
        **mount_statuses(container, record),
        "restartCount": record.attempt if record else (before.restart_count if before else 0),
        "image": _reported_image(container, record),
        "imageID": record.image_ref if record else "",
        **({} if of.ephemeral else {"started": started}),
    }
    if record is not None:
        status["containerID"] = f"{of.observed.runtime_name}://{record.id}"
    elif before is not None and before.container_id and "terminated" in state:
        status |= {"containerID": before.container_id, "imageID": before.image_id}
    if record is not None and record.user:
        uid, gid, *groups = record.user
        status["user"] = {"linux": {"uid": uid, "gid": gid, "supplementalGroups": groups}}
    return status if of.ephemeral else status | resource_fields(of.pod, container, of.snapshot)


def _reported_image(container: Container, record: ContainerRecord | None) -> str:
    if record is None or not record.image or record.image.startswith("sha256:"):
        return container.image
    return record.image


def _container_state(of: _ContainerContext) -> Json:
    record = of.record
    if record is not None and record.state is ContainerState.RUNNING:
        return {"running": {"startedAt": format_time(record.started_at)}}
    if record is not None and record.state is ContainerState.EXITED:
        return _ended_state(of, record)
    removed = record is None and of.init and not of.container.is_sidecar
    if removed and is_initialized(of.pod, of.snapshot.runtime, of.snapshot.started):
        return _completed_state(of.before)
    # A new agent stops a finished pod's sandbox once more, so the pod is not settled at first.
    finished = of.pod.status.phase in ("Succeeded", "Failed")
    if (of.observed.settled or finished) and _may_have_run(of):
        return _lost_container_state(of.before)
    return {"waiting": _waiting_state(of)}


def _may_have_run(of: _ContainerContext) -> bool:
    """Tell whether a container may have run, which it has not if an earlier init one failed."""
    return (
        of.container in of.pod.spec.init_containers[:1]
        or (of.before is not None and "waiting" not in of.before.state)
        or is_initialized(of.pod, of.snapshot.runtime, of.snapshot.started)
        or was_initialized(of.pod)  # its sidecars have stopped since
    )


def _ended_state(of: _ContainerContext, record: ContainerRecord) -> Json:
    runtime = of.snapshot.runtime
    if (
        not has_ended_permanently(of.pod, of.snapshot, of.container)
        and termination_reason(of.snapshot) is None
    ):
        if restart_at(record, of.snapshot) > of.snapshot.now:
            message = crash_loop_message(of.container.name, of.pod, record.backoff_s)
            return {"waiting": {"reason": "CrashLoopBackOff", "message": message}}
        replaced = needs_replacement(of.container, record) and not will_restart(of.pod, record)
        if replaced or of.container.name in of.snapshot.failures:
            return {"waiting": _waiting_state(of)}
        if predates_restart_all(of.pod, runtime, record):
            return {"waiting": {"reason": "RestartingAllContainers"}}
    return {"terminated": terminated_state(record, of.observed)}


def _waiting_state(of: _ContainerContext) -> Json:
    failure = of.snapshot.failures.get(of.container.name)
    if failure is not None and not of.pod.metadata.deleting:
        named = {"reason": failure.reason, "message": failure.message}
        return {key: text for key, text in named.items() if text}
    return {"reason": "PodInitializing" if of.pod.spec.init_containers else "ContainerCreating"}


def _completed_state(before: ContainerStatus | None) -> Json:
    """Return the Completed state for an init container that the runtime no longer has.

    It was removed after the app containers started. A successful state in `before` is kept.
    """
    if before is not None and before.state.get("terminated", {}).get("exitCode") == 0:
        return before.state
    return {
        "terminated": {"reason": "Completed", "exitCode": 0, "startedAt": None, "finishedAt": None}
    }


def _lost_container_state(before: ContainerStatus | None) -> Json:
    """Return the `terminated` state for a missing container of a pod that has ended.

    The one in `before` is kept; otherwise the reason is ContainerStatusUnknown.
    """
    if before is not None and "terminated" in before.state:
        return before.state
    return {
        "terminated": {
            "reason": "ContainerStatusUnknown",
            "message": "The container could not be located when the pod was terminated",
            "exitCode": LOST_EXIT_CODE,
            "startedAt": None,
            "finishedAt": None,
        }
    }


def crash_loop_message(name: str, pod: Pod, backoff_s: float) -> str:
    """Return the kubelet's CrashLoopBackOff message, with the delay as Go prints durations."""
    minutes, seconds = divmod(int(backoff_s), 60)
    delay = f"{minutes}m{seconds}s" if minutes else f"{seconds}s"
    return f"back-off {delay} restarting failed container={name} pod={pod.full_name}"


def terminated_state(record: ContainerRecord, observed: StatusInputs) -> Json:
    """Return the `state.terminated` JSON of a container that has exited."""
    state: Json = {
        "exitCode": record.exit_code,
        "reason": record.reason or ("Completed" if record.exit_code == 0 else "Error"),
        "startedAt": format_time(record.started_at or record.created_at),
        "finishedAt": format_time(record.finished_at),
        "containerID": f"{observed.runtime_name}://{record.id}",
    }
    message = observed.messages.get(record.id) or record.message
    if message:
        state["message"] = message[:MAX_MESSAGE]
    return state


def _last_state(of: _ContainerContext, state: Json) -> Json:
    attempts = of.snapshot.runtime.attempts(of.container.name)
    dead = [r for r in attempts if r.state is ContainerState.EXITED]
    current = state.get("terminated", {}).get("containerID")
    for record in dead:
        if f"{of.observed.runtime_name}://{record.id}" != current:
            return {"terminated": terminated_state(record, of.observed)}
    return of.before.last_state if of.before is not None and not dead else {}


# -- phase ------------------------------------------------------------------------------


def _phase(
    pod: Pod, snapshot: PodSnapshot, inits: list[Json], apps: list[Json], *, settled: bool
) -> str:
    if pod.status.phase in ("Succeeded", "Failed"):
        return pod.status.phase
    why = termination_reason(snapshot)
    if why is not None and settled:
        succeeded = all(s["state"].get("terminated", {}).get("exitCode") == 0 for s in apps)
        return "Succeeded" if succeeded and not why.reason else "Failed"
    if pod.status.phase == "Running" and restart_all_count(pod, snapshot.runtime):
        return "Running"
    plain = [s for s, c in zip(inits, pod.spec.init_containers, strict=True) if not c.is_sidecar]
    if why is None and not is_initialized(pod, snapshot.runtime, snapshot.started):
        return "Pending"
    if any("waiting" in s["state"] and not s["lastState"] for s in (*plain, *apps)):
        return "Pending"
    return "Running"
