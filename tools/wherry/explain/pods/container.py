"""Why a container does not run, in a sentence, and what helps. Pure.

The agent's reasons are the kubelet's; what is behind them stands in messages, exit codes and
events.
"""

import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from wherry.api.errors import ForbiddenError
from wherry.api.kinds import NODE
from wherry.api.times import parse_time
from wherry.control.explanation import BROKEN, HINT, WAITING, Fix, State
from wherry.explain.fix import Remedy
from wherry.explain.foreign.events import last_seen_time, sort_by_relevance
from wherry.explain.observe.other_copies import describe_copies_elsewhere
from wherry.explain.pods.container_spec_lookup import ContainerManifest
from wherry.explain.pods.probe import Probe
from wherry.explain.pods.pull_secret_failure import refused_login_remedy
from wherry.explain.pods.start_failure import start_remedy, tiny_memory_limit_remedy
from wherry.explain.reader import CachedReader
from wherry.explain.views import ContainerStateTerminated, ContainerStatus, Event, Pod

_BACKOFF: Final = re.compile(r"back-off (\S+) restarting")
_WRAPPING: Final = re.compile(
    r'rpc error: code = \w+ desc = |failed to (pull and unpack image|resolve reference) "[^"]*": '
)
"""What containerd puts around the registry's answer."""
_RUNTIME_WRAPPING: Final = re.compile(
    r"rpc error: code = \w+ desc = |failed to create (containerd|shim) task: |"
    r'failed to exec in container: |failed to start exec "\w+": |(OCI runtime )?exec failed: |'
    r"(OCI runtime|runc) create failed: |unable to start container process: |: unknown$"
)
_NODE_ADVICE: Final = re.compile(r"(?<=NUL byte)[:;.].*")
"""The node's own guess at a remedy, which the answer replaces."""
_PULL_HELPS: Final = (
    (
        r"toomanyrequests|429",
        "add a registry login to imagePullSecrets, or use a mirror of the registry",
    ),
    (
        r"no match for platform",
        "use an image for the node's CPU, or a nodeSelector on kubernetes.io/arch",
    ),
    (
        r"x509|HTTP response to HTTPS",
        "configure the registry's CA, or its http:// endpoint, in {registries} on node {node}",
    ),
    (
        r"unauthorized|denied|forbidden|401|403|authentication",
        "a registry answers so for a private image and for one that does not exist. If it is "
        "private, add a Secret with the registry's login to imagePullSecrets; if you built it "
        "yourself, {publish}; otherwise correct the image's name",
    ),
    (
        r"not found|manifest unknown|404",
        "correct the image's name or tag; if both are right and you built it yourself, {publish}",
    ),
    (
        r"no such host|timeout|timed out|refused|unreachable|dial tcp|i/o|EOF",
        "check the registry's name in the image, and DNS, routes and proxy settings of node "
        "{node}; if the image exists only on your machine, {publish}",
    ),
)
_EXIT_HELPS: Final = {
    126: "the command is not executable; check its permissions, and its output",
    127: "the command does not exist in the image; correct it, and check its output",
    132: (
        "the program has used an instruction that this CPU lacks (SIGILL), often AVX; "
        "check its output"
    ),
    135: "the program got SIGBUS. If it uses shared memory, mount an emptyDir with medium: Memory "
    "at /dev/shm, which otherwise has only 64 MiB; check its output",
    139: "the program crashed with a segmentation fault; check its output",
}
_STOPPED: Final = (137, 143, 0)
"""Exit codes of a program that the agent has stopped."""
KILLED: Final = 137
"""The exit code after SIGKILL."""
_NEVER_RAN: Final = ("StartError", "ContainerCannotRun")
_LOOP_RESTARTS: Final = 3
_LOOP_LEAST_S: Final = 60.0
_LOOP_RUN_S: Final = 3600.0
_WORK_S: Final = 30.0
"""A container that exits with 0 after this long has done some work. Queue workers and CI runners
end on purpose after a while, and rely on their restart."""
STARTING_S: Final = 60.0
"""For this long after a start, a failing readiness probe, mount or sandbox is not a fault."""
_PROBED: Final = "node {} keeps probing it; the pod gets traffic once it is ready"


@dataclass(frozen=True, slots=True)
class ContainerProblem:
    """What is wrong with one container: reason, cause, remedy and severity."""

    reason: str
    cause: str
    helps: str = ""
    next: str = ""
    state: State = BROKEN
    container: str = ""
    """The container whose output may tell more."""
    probe: str = ""
    logs: str = ""
    fix: Fix | None = None
    """`probe`, `logs` and `fix` are those of `Answer`."""

    def with_remedy(self, remedy: Remedy | None) -> "ContainerProblem":
        """Return the trouble with `remedy`, unless that is empty."""
        return replace(self, helps=remedy.text, fix=remedy.fix) if remedy and remedy.text else self


def strip_runtime_prefixes(message: str) -> str:
    """Strip the generic prefixes that containerd and runc add to an error message."""
    return _RUNTIME_WRAPPING.sub("", message)


def is_crash_looping(status: ContainerStatus, now: float) -> bool:
    """Tell whether a container is crash-looping, with three or more restarts.

    It counts as recovered once it has run twice as long as its last run, and at least a minute.
    """
    last = status.last_state.terminated
    if status.restart_count < _LOOP_RESTARTS or not (last and last.started_at and last.finished_at):
        return False
    ended = parse_time(last.finished_at)
    ran_s = ended - parse_time(last.started_at)
    started = status.state.running.started_at if status.state.running else None
    runs_s = now - (parse_time(started) if started else ended)
    return ran_s < _LOOP_RUN_S and runs_s < max(2 * ran_s, _LOOP_LEAST_S)


def has_notable_restarts(status: ContainerStatus, now: float) -> bool:
    """Tell whether a container's restarts are worth reporting.

    They are if it is crash-looping, or if within the last hour it was OOM-killed or restarted for
    at least the second time. Failed starts that have ended are not: a program often exits until
    its database is up.
    """
    last = status.last_state.terminated
    if last is None or not last.finished_at or last.reason == "Unknown":  # the node has restarted
        return False
    lately = now - parse_time(last.finished_at) < _LOOP_RUN_S
    is_over = (
        last.started_at is not None
        and _seconds_between(last.started_at, last.finished_at) < STARTING_S / 2
        and last.exit_code != KILLED
        and status.state.running is not None
        and now - parse_time(status.state.running.started_at or last.finished_at) > _LOOP_LEAST_S
    )
    is_repeated = status.restart_count > 1 and not is_over
    return is_crash_looping(status, now) or (lately and (is_repeated or last.reason == "OOMKilled"))


class ContainerDiagnoser:
    """Diagnoses one container of a pod, from its status, its spec and the Events about it."""

    def __init__(
        self, pod: Pod, status: ContainerStatus, events: Sequence[Event], reader: CachedReader
    ) -> None:
        self._pod = pod
        self._status = status
        self._now = reader.now
        self._node = pod.spec.node_name
        self._manifest = ContainerManifest.from_pod(pod.metadata, status.name, reader)
        self._init = status in pod.status.init_container_statuses
        self._name = f"{'init ' if self._init else ''}container {status.name}"
        self._events = tuple(
            each
            for each in events
            if each.involved_object.field_path.partition("{")[2] in ("", f"{status.name}}}")
        )

    @property
    def is_sidecar(self) -> bool:
        """Tell whether this is a sidecar: an init container with `restartPolicy: Always`."""
        return self._manifest.container.get("restartPolicy") == "Always"

    def find_problem(self) -> ContainerProblem | None:
        """Return the container's problem, None if it has none."""
        status = self._status
        state = self._status.state
        if state.waiting is not None:
            return self._explain_waiting(state.waiting.reason, state.waiting.message)
        if state.terminated is not None:
            again = self._manifest.spec.get("restartPolicy") == "Always" and not self._init
            if state.terminated.exit_code or (again and not self._pod.finished):
                return self._explain_termination(state.terminated, "")
            return None
        if state.running is None:
            return None
        # A container that fails has this problem in each phase, also while it runs again.
        last = status.last_state.terminated
        unready = not status.ready
        if last and (
            is_crash_looping(status, self._now) or (unready and self._uptime_s < STARTING_S)
        ):
            ran_s = _seconds_between(last.started_at, last.finished_at)
            found = self._explain_termination(
                last, f" after {ran_s:.0f} s ({_format_restarts(status)})"
            )
            return found if status.restart_count > 1 else replace(found, state=WAITING)
        if status.ready and last and has_notable_restarts(status, self._now):
            ago = f" at {last.finished_at} ({_format_restarts(status)})"
            return replace(self._explain_termination(last, ago), state=HINT)
        if status.ready:
            return None
        if self._init and not self.is_sidecar:
            cause = (
                f"{self._name} is still running after {self._uptime_s:.0f} s, and the others wait "
                "for it"
            )
            helps = (
                f"see what it waits for: {self._logs_command()}"
                if self._uptime_s > STARTING_S
                else ""
            )
            return ContainerProblem("Initializing", cause, helps, "", WAITING, status.name)
        return self._explain_unready()

    @property
    def _uptime_s(self) -> float:
        running = self._status.state.running
        began = (running.started_at if running else None) or self._pod.status.start_time
        return self._now - parse_time(began) if began else float("inf")

    def _explain_unready(self) -> ContainerProblem:
        name = self._status.name
        again = _PROBED.format(self._node)
        said = _last_event_message(self._events, "Unhealthy", "Readiness probe")
        if not said or self._status.started is False:
            said = _last_event_message(self._events, "Unhealthy", "Startup probe") or said
        if not said:
            cause = f"{self._name} is running, and has not passed its probes yet"
            if delay_s := Probe.from_event_message("Readiness", self._manifest).spec.get(
                "initialDelaySeconds"
            ):
                cause += f"; readinessProbe.initialDelaySeconds is {delay_s}"
            return ContainerProblem("Starting", cause, "", again, WAITING, name)
        probe = Probe.from_event_message(said, self._manifest)
        patience_s = STARTING_S + probe.failure_window_s
        if "startupProbe" in self._manifest.container and self._status.restart_count == 0:
            allowed_s = Probe.from_event_message("Startup", self._manifest).failure_window_s
            patience_s += allowed_s
            if probe.field == "startupProbe" and self._uptime_s < allowed_s:
                cause = (
                    f"{self._name} has used {self._uptime_s:.0f} of the {allowed_s} s that its "
                    f"startupProbe allows: {strip_runtime_prefixes(said)}"
                )
                return ContainerProblem("ProbeFailed", cause, "", again, WAITING, name, said)
        state: State = WAITING if self._uptime_s < patience_s else BROKEN
        cause = f"{self._name} {_format_probe_failure(said)}"
        return ContainerProblem("ProbeFailed", cause, "", again, state, name, said).with_remedy(
            probe.remedy(said)
        )

    def _explain_waiting(self, reason: str, message: str) -> ContainerProblem:
        status = self._status
        name = self._name
        node = self._node
        match reason:
            case "ErrImagePull" | "ImagePullBackOff" | "InvalidImageName" | "ErrImageNeverPull":
                found = _explain_image_error(
                    status, name, node, message, self._events, self._manifest.reader
                )
                if login := refused_login_remedy(found.cause, self._manifest):
                    found = replace(found, helps=login)
                loaded = _preloaded_image_advice(self._manifest, node)
                return replace(found, helps=f"{found.helps}; or {loaded}") if loaded else found
            case "CrashLoopBackOff":
                last = status.last_state.terminated or ContainerStateTerminated()
                found = self._explain_termination(
                    last, f" each time it starts ({_format_restarts(status)})"
                )
                pause = _BACKOFF.search(message)
                again = f"node {node} restarts it"
                return replace(
                    found, next=f"{again} {pause[1]} after its last exit" if pause else again
                )
            case "CreateContainerConfigError":
                said = _NODE_ADVICE.sub("", message)
                found = ContainerProblem(
                    reason, f"{name} cannot be created: {said}", "", _node_retries_text(node)
                )
                return found.with_remedy(start_remedy(message, self._manifest, node))
            case "ContainerCreating" | "PodInitializing" | "":
                return self._explain_starting()
            case _:
                found = ContainerProblem(
                    "CannotStart",
                    f"{name} cannot start: {reason}: {strip_runtime_prefixes(message)}",
                )
                return found.with_remedy(start_remedy(f"{reason}: {message}", self._manifest, node))

    def _explain_starting(self) -> ContainerProblem:
        node = self._node
        name = self._name
        # The node pulls images only after it has mounted the volumes and made the sandbox.
        pulls = [last_seen_time(each) for each in self._events if each.reason == "Pulling"]
        failures = [each for each in self._events if each.reason in _BEFORE_START]
        pulling = bool(pulls) and max(pulls) >= max(map(last_seen_time, failures), default=0.0)
        if failures and not pulling:
            return self._explain_pre_start_failure(sort_by_relevance(failures)[0])
        doing = "its image is being pulled" if pulling else "it is being created"
        return ContainerProblem(
            "Starting",
            f"{name} is not running yet: {doing}",
            "",
            f"node {node} starts it",
            WAITING,
        ).with_remedy(tiny_memory_limit_remedy(self._manifest))

    def _explain_pre_start_failure(self, event: Event) -> ContainerProblem:
        (what, usual) = _BEFORE_START[event.reason]
        node = self._node
        known = start_remedy(event.message, self._manifest, node)
        why = "a memory limit is too small" if tiny_memory_limit_remedy(self._manifest) else what
        passing = not known.text or "Multi-Attach" in event.message
        if not known.text and "rpc error" in event.message and "Volume" in event.message:
            usual = "correct what the volume's CSI driver reports"
        if "To start without the files: " in event.message:
            usual = "bring the files back, or start without them, as that message says"
            usual += describe_copies_elsewhere(event.message, node, self._manifest.reader)
            passing = False
        if "Its volume follows them" in event.message:
            usual = "nothing, unless this lasts: then check that the controller manager runs"
        return ContainerProblem(
            event.reason,
            (
                f"{self._name} cannot be created, because {why}: "
                f"{strip_runtime_prefixes(event.message)}"
            ),
            usual.replace("{node}", node),
            _node_retries_text(node),
            WAITING if passing and self._uptime_s < STARTING_S else BROKEN,
        ).with_remedy(known)

    def _explain_termination(
        self, end: ContainerStateTerminated, how_often: str
    ) -> ContainerProblem:
        """Explain a container's termination by its reason and exit code."""
        manifest = self._manifest
        limit = self._manifest.memory_limit
        ended = f"{self._name} exits with code {end.exit_code}{how_often}"
        found = partial(ContainerProblem, container=self._status.name)
        if end.reason == "OOMKilled":
            than = f"its memory limit of {limit}" if limit else "the node had available"
            helps = (
                "raise resources.limits.memory of the container, or reduce the program's memory use"
            )
            if self._has_default_limit():
                than += " (the default of a LimitRange)"
                helps = (
                    "set resources.limits.memory of the container, or raise the LimitRange's "
                    "default"
                )
            cause = f"{self._name} is OOMKilled for using more than {than}{how_often}"
            return found("OOMKilled", cause, helps).with_remedy(tiny_memory_limit_remedy(manifest))
        if end.reason in _NEVER_RAN:
            why = "a memory limit is too small: " if tiny_memory_limit_remedy(manifest) else ""
            cause = f"{self._name} cannot start: {why}{strip_runtime_prefixes(end.message)}"
            return ContainerProblem("CannotStart", cause).with_remedy(
                start_remedy(end.message, manifest, self._node)
            )
        if said := self._fatal_probe_message(end):
            cause = f"{self._name} is killed{how_often}, because it {_format_probe_failure(said)}"
            return found("ProbeFailed", cause, probe=said).with_remedy(
                Probe.from_event_message(said, manifest).remedy(said)
            )
        if end.exit_code in _STOPPED and (
            said := _last_event_message(self._events, "FailedPostStartHook")
        ):
            cause = f"{self._name} is killed{how_often}, because its hook fails: {said}"
            return found("ContainerExited", cause).with_remedy(
                start_remedy(said, manifest, self._node)
            )
        if end.exit_code == 0 and _seconds_between(end.started_at, end.finished_at) >= _WORK_S:
            helps = (
                "nothing is needed if the program ends on purpose, as a worker may after each job. "
                "If it is meant to keep running, see why it stops"
            )
            state: State = HINT if self._status.ready else WAITING
            return found("ContainerExited", ended, f"{helps}: {self._logs_command()}", state=state)
        if end.exit_code == 0:
            helps = (
                "keep the command running in the foreground; "
                "run one-off work as a Job, or in a pod with restartPolicy: OnFailure"
            )
            return found("ContainerExited", ended, helps)
        if end.reason not in ("", "Error"):
            ended += f" ({end.reason})"
        elif end.exit_code == KILLED:
            return self._explain_kill(how_often)
        known = _EXIT_HELPS.get(end.exit_code)
        logs = self._logs_command()
        helps = f"{known or 'check its output'}: {logs}"
        return found("ContainerExited", ended, helps, logs="" if known else logs)

    def _explain_kill(self, how_often: str) -> ContainerProblem:
        """Explain a SIGKILL that nobody has reported. containerd may miss an OOM kill."""
        limit = self._manifest.memory_limit
        likely = f"at its memory limit of {limit}" if limit else "because the node is out of memory"
        cause = (
            f"{self._name} is probably OOM-killed {likely}; it exits with code {KILLED}{how_often}"
        )
        other = "its livenessProbe" if "livenessProbe" in self._manifest.container else "a process"
        helps = (
            f"if dmesg on node {self._node} shows an OOM kill, raise "
            f"resources.{'limits' if limit else 'requests'}.memory of the container; if not, "
            f"{other} may have caused the SIGKILL: {self._logs_command()}"
        )
        return ContainerProblem("ContainerExited", cause, helps, container=self._status.name)

    def _has_default_limit(self) -> bool:
        """Tell whether the container's memory limit is a default that a LimitRange filled in."""
        noted = self._pod.metadata.annotations.get("kubernetes.io/limit-ranger", "")
        pattern = rf"[ ,]memory(, [^ ;]+)* limit for {re.escape(self._name)}(;|$)"
        return re.search(pattern, noted) is not None

    def _fatal_probe_message(self, end: ContainerStateTerminated) -> str:
        """Return the message of the liveness or startup probe that got the container killed.

        Return "" if no probe caused the termination `end`.
        """
        killed = _last_event_message(self._events, "Killing")
        for word in ("Liveness", "Startup"):
            said = _last_event_message(self._events, "Unhealthy", f"{word} probe")
            blamed = f"failed {word.lower()} probe" in killed
            if said and (blamed or (word == "Liveness" and end.exit_code in _STOPPED)):
                return said
        return ""

    def _logs_command(self) -> str:
        meta = self._pod.metadata
        status = self._status
        again = status.last_state.terminated is not None and status.state.terminated is None
        previous = " --previous" if again else ""
        return f"kubectl logs -n {meta.namespace} {meta.name} -c {status.name}{previous}"


_BEFORE_START: Final = {
    "FailedMount": ("a volume cannot be mounted", "create what the volume names, or correct it"),
    "FailedPrepareDynamicResources": ("a device is not prepared", "check its DRA driver"),
    "FailedAttachVolume": ("a volume cannot be attached", "check the volume's CSI driver"),
    "FailedCreatePodSandBox": (
        "the pod's network or sandbox fails",
        "check containerd and the CNI plugins on node {node}",
    ),
    "FailedCreatePodContainer": ("the pod's cgroup fails", "check the pod's resources.limits"),
}
"""The reason of an Event, what it means, and the remedy if its message names no field."""


def _format_probe_failure(message: str) -> str:
    """Turn the Event `Readiness probe failed: WHY` into `fails its readiness probe: WHY`."""
    head, _, why = strip_runtime_prefixes(message).partition(":")
    return f"fails its {head.partition(' ')[0].lower()} probe:{why}".rstrip(": \n")


def _format_restarts(status: ContainerStatus) -> str:
    return f"{status.restart_count} restart{'' if status.restart_count == 1 else 's'}"


def _seconds_between(start: str | None, end: str | None) -> float:
    return parse_time(end) - parse_time(start) if start and end else 0.0


def _explain_image_error(
    status: ContainerStatus,
    name: str,
    node: str,
    message: str,
    events: tuple[Event, ...],
    reader: CachedReader,
) -> ContainerProblem:
    reason = status.state.waiting.reason if status.state.waiting is not None else ""
    if reason == "InvalidImageName":
        return ContainerProblem(
            reason, f"{name} has no valid image name: {status.image}", "correct the image's name"
        )
    if reason == "ErrImageNeverPull":
        return ContainerProblem(
            reason,
            f"{name} needs image {status.image}, which is not on node {node}",
            "load it there, or set imagePullPolicy to IfNotPresent",
        )
    why = _WRAPPING.sub(
        "", _last_event_message(events, "Failed", "Failed to pull image") or message
    )
    helps = next((text for pattern, text in _PULL_HELPS if re.search(pattern, why, re.I)), "")
    again = f"node {node} retries, with a back-off of up to 5 minutes"
    helps = helps or "check the image's name and tag, and whether the registry needs a login"
    registries = reader.choose_advice("registries.yaml", "the container runtime")
    publish = reader.choose_advice("push it, or import it with wherry image load", "push it")
    return ContainerProblem(
        "ErrImagePull",
        f"{name} cannot pull its image: {why}",
        helps.format(node=node, registries=registries, publish=publish),
        again,
    )


def _preloaded_image_advice(manifest: ContainerManifest, node: str) -> str:
    """Return advice if the node has the image, perhaps with another prefix; otherwise ""."""
    wanted = str(manifest.container.get("image", "")).rpartition("/")[2]
    wanted += "" if ":" in wanted else ":latest"
    with suppress(ForbiddenError):
        for image in (manifest.reader.get_json(NODE, node) or {}).get("status", {}).get(
            "images"
        ) or ():
            for name in image.get("names") or ():
                if name.rpartition("/")[2] == wanted:
                    return f"use {name}, which node {node} has, with imagePullPolicy IfNotPresent"
    return ""


def _node_retries_text(node: str) -> str:
    return f"node {node} retries by itself"


def _last_event_message(events: tuple[Event, ...], reason: str, begins: str = "") -> str:
    """Return the newest message with this `reason` that starts with `begins`, or ""."""
    found = [e.message for e in events if e.reason == reason and e.message.startswith(begins)]
    return found[-1] if found else ""
