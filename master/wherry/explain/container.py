"""Why a container does not run, in a sentence, and what helps. Pure.

The agent's reasons are the kubelet's; what is behind them stands in messages, exit codes and
events.
"""

import re
from dataclasses import dataclass
from typing import Final

from wherry.api.times import parse_time
from wherry.control.explanation import BROKEN, WAITING, State
from wherry.explain.views import ContainerStatus, Event, Pod, Terminated

_BACKOFF: Final = re.compile(r"back-off (\S+) restarting")
_WRAPPING: Final = re.compile(
    r'rpc error: code = \w+ desc = |failed to (pull and unpack image|resolve reference) "[^"]*": '
)
"""What containerd puts around the registry's answer."""
_PULL_HELPS: Final = (
    (
        r"unauthorized|denied|forbidden|401|403|authentication",
        "correct the image's name, or name a Secret with the registry's login in imagePullSecrets",
    ),
    (r"not found|manifest unknown|404", "correct the image's name or tag"),
    (
        r"no such host|timeout|timed out|refused|unreachable|dial tcp|i/o|EOF",
        "let node {node} reach the registry: look at its DNS, route and proxy",
    ),
)
_EXIT_HELPS: Final = {
    126: "the command exists and cannot be executed; look at its permissions and last output",
    127: "the command does not exist in the image; correct it, and look at the last output",
    139: "the program crashed with a segmentation fault; look at its last output",
}
_KILLED: Final = 137
_LOOP_RESTARTS: Final = 3
_LOOP_LEAST_S: Final = 60.0
_LOOP_RUN_S: Final = 3600.0


@dataclass(frozen=True, slots=True)
class Trouble:
    """A container's problem, and the remedy."""

    reason: str
    cause: str
    helps: str = ""
    next: str = ""
    state: State = BROKEN


def trouble(
    pod: Pod, status: ContainerStatus, events: tuple[Event, ...], *, init: bool = False
) -> Trouble | None:
    """Return a container's problem, None if it has none."""
    name = f"{'init ' if init else ''}container {status.name}"
    state, node = status.state, pod.spec.node_name
    if state.waiting is not None:
        return _waiting(pod, status, name, events)
    if state.terminated is not None:
        if state.terminated.exit_code == 0:
            return None
        limit = _limit(pod, status.name)
        return Trouble(
            _end_reason(status, events),
            f"{name} {_ended(state.terminated, limit)}",
            _after_end(pod, status, events),
        )
    if state.running is None or status.ready or init:
        return None
    probe = _last(events, "Unhealthy", "Readiness probe failed") or _last(
        events, "Unhealthy", "Startup probe failed"
    )
    if probe:
        helps = "let the program answer the probe, or correct the probe's port, path or times"
        return Trouble(
            "ProbeFailed", f"{name} runs and is not ready: {probe}", helps, _PROBED.format(node)
        )
    return Trouble(
        "Starting", f"{name} runs and is not ready yet", "", _PROBED.format(node), WAITING
    )


def restart_loop(pod: Pod, now: float, events: tuple[Event, ...] = ()) -> Trouble | None:
    """Return the problem of a container that runs now, but keeps ending.

    One that ended after 200 s counts as cured when it has run twice as long, and at least a minute.
    """
    for status in pod.status.container_statuses:
        last = status.last_state.terminated
        if status.restart_count < _LOOP_RESTARTS or not (
            last and last.started_at and last.finished_at
        ):
            continue
        ended = parse_time(last.finished_at)
        ran_s = ended - parse_time(last.started_at)
        started = status.state.running.started_at if status.state.running else None
        runs_s = now - (parse_time(started) if started else ended)
        if ran_s < _LOOP_RUN_S and runs_s < max(2 * ran_s, _LOOP_LEAST_S):
            how = f"{_ended(last, _limit(pod, status.name))} after {ran_s:.0f} s"
            cause = f"container {status.name} {how} ({status.restart_count} restarts)"
            return Trouble(_end_reason(status, events), cause, _after_end(pod, status, events))
    return None


_PROBED: Final = "the agent on node {} goes on probing it; the pod gets traffic once it is ready"


def _waiting(pod: Pod, status: ContainerStatus, name: str, events: tuple[Event, ...]) -> Trouble:
    waiting, node = status.state.waiting, pod.spec.node_name
    reason, message = (waiting.reason, waiting.message) if waiting is not None else ("", "")
    match reason:
        case "ErrImagePull" | "ImagePullBackOff" | "InvalidImageName" | "ErrImageNeverPull":
            return _image(status, name, node, message, events)
        case "CrashLoopBackOff":
            last = status.last_state.terminated or Terminated()
            times = f"{status.restart_count} restart{'' if status.restart_count == 1 else 's'}"
            pause = _BACKOFF.search(message)
            again = f"the agent on node {node} starts it again"
            return Trouble(
                _end_reason(status, events),
                f"{name} {_ended(last, _limit(pod, status.name))}, each time it starts ({times})",
                _after_end(pod, status, events),
                f"{again} {pause[1]} after its last end" if pause else again,
            )
        case "CreateContainerConfigError":
            helps = "create what is missing, or correct the reference to it"
            again = f"the agent on node {node} goes on by itself as soon as it exists"
            return Trouble(reason, f"{name} cannot be created: {message}", helps, again)
        case "ContainerCreating" | "PodInitializing" | "":
            return _starting(pod, name, events)
        case _:
            return Trouble("CannotStart", f"{name} cannot start: {reason}: {message}")


def _image(
    status: ContainerStatus, name: str, node: str, message: str, events: tuple[Event, ...]
) -> Trouble:
    reason = status.state.waiting.reason if status.state.waiting is not None else ""
    if reason == "InvalidImageName":
        return Trouble(
            reason, f"{name} has no valid image name: {status.image}", "correct the image's name"
        )
    if reason == "ErrImageNeverPull":
        return Trouble(
            reason,
            f"{name} needs image {status.image}, which node {node} has not",
            "load it there, or let imagePullPolicy be IfNotPresent",
        )
    why = _WRAPPING.sub("", _last(events, "Failed", "Failed to pull image") or message)
    helps = next((text for pattern, text in _PULL_HELPS if re.search(pattern, why, re.I)), "")
    again = f"the agent on node {node} tries again, less and less often, every 5 minutes at last"
    unsure = "look whether name and tag are right, and whether the registry asks for a login"
    return Trouble(
        "ErrImagePull", f"{name} has no image: {why}", (helps or unsure).format(node=node), again
    )


def _starting(pod: Pod, name: str, events: tuple[Event, ...]) -> Trouble:
    node = pod.spec.node_name
    for reason, what, helps in (
        ("FailedMount", "a volume is missing", "create what the volume names, or correct it"),
        ("FailedPrepareDynamicResources", "a device is not prepared", "look at its DRA driver"),
        ("FailedAttachVolume", "a volume is missing", ""),
        (
            "FailedCreatePodSandBox",
            "the pod's network or sandbox fails",
            f"look at containerd and the CNI plugins on node {node}",
        ),
    ):
        said = _last(events, reason)
        if said:
            return Trouble(
                reason, f"{name} is not created, because {what}: {said}", helps, _again(node)
            )
    pulling = events and events[-1].reason == "Pulling"
    doing = "its image is being pulled" if pulling else "it is being created"
    return Trouble(
        "Starting",
        f"{name} does not run yet: {doing}",
        "",
        f"the agent on node {node} starts it",
        WAITING,
    )


def _again(node: str) -> str:
    return f"the agent on node {node} tries again by itself"


def _limit(pod: Pod, name: str) -> str:
    """Return a container's memory limit, "" for none."""
    containers = [*pod.spec.init_containers, *pod.spec.containers]
    return next(
        (str(c.resources.limits.get("memory", "")) for c in containers if c.name == name), ""
    )


def _ended(end: Terminated, limit: str) -> str:
    if end.reason == "OOMKilled":
        than = f"its memory limit of {limit}" if limit else "the node had left"
        return f"is killed because it uses more than {than}"
    reason = f" ({end.reason})" if end.reason not in ("", "Error", "Completed") else ""
    said = f": {end.message}" if end.message else ""
    return f"ends with exit code {end.exit_code}{reason}{said}"


def _end_reason(status: ContainerStatus, events: tuple[Event, ...]) -> str:
    end = status.state.terminated or status.last_state.terminated or Terminated()
    if end.reason == "OOMKilled":
        return end.reason
    probed = end.exit_code in (_KILLED, 143, 0) and _last(events, "Unhealthy", "Liveness probe")
    return "ProbeFailed" if probed else "ContainerExited"


def _after_end(pod: Pod, status: ContainerStatus, events: tuple[Event, ...]) -> str:
    """Return the remedy for a container that has ended, by the way that it ended."""
    looping = status.last_state.terminated is not None and status.state.terminated is None
    end = status.state.terminated or status.last_state.terminated or Terminated()
    probe = _last(events, "Unhealthy", "Liveness probe failed")
    if end.reason == "OOMKilled":
        return "raise resources.limits.memory of the container, or let the program use less"
    if probe and end.exit_code in (_KILLED, 143, 0):
        return f"let the program answer its liveness probe, or correct the probe ({probe})"
    if end.exit_code == 0:
        return (
            "let the program run for ever in the foreground; what shall end belongs into a Job, or "
            "into a pod with restartPolicy: OnFailure"
        )
    meta = pod.metadata
    logs = f"kubectl logs -n {meta.namespace} {meta.name} -c {status.name}"
    known = _EXIT_HELPS.get(end.exit_code, "look at its last output")
    return f"{known}: {logs}{' --previous' if looping else ''}"


def _last(events: tuple[Event, ...], reason: str, begins: str = "") -> str:
    """Return the message of the newest event of that reason, "" if there is none."""
    found = [e.message for e in events if e.reason == reason and e.message.startswith(begins)]
    return found[-1] if found else ""
