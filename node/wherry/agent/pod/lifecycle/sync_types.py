"""Input and output of `sync_pod`, as values. Pure."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from wherry.agent.plugins.interface import Rejection
from wherry.agent.runtime.interface import RuntimePod
from wherry.agent.spec.resources import (
    CpuAndMemory,
)
from wherry.agent.spec.views import Pod
from wherry.api.objects import ResourceRequirements

Applied = Mapping[str, ResourceRequirements]
"""The resources that the agent has set by a resize, by container id."""


@dataclass(frozen=True, slots=True)
class ActionFailure:
    """A failed action, such as creating a container, with its reason and the time of retry."""

    reason: str
    message: str
    retry_at: float


@dataclass(frozen=True, slots=True)
class PodSnapshot:
    """The input of `sync_pod`: a pod, its state in the runtime, and the worker's own state.

    `unhealthy` maps the ids of containers whose liveness probe failed to its message; `started` are
    the ids of running containers whose startup probe has passed, or that have none. `stopped` are
    the ids of sandboxes that the worker has stopped: one that is not ready, but was not stopped
    either (a reboot, a killed pause container), still holds its address and host ports. `last_seen`
    is a pod that is gone; `ending_since` is when the worker saw that the pod must end. `suspend_by`
    is when the containers must have stopped for a reboot, which the pod outlives. `applied`, `size`
    and `others` are the input of a resize decision: see `resize.py`.
    """

    pod: Pod | None
    runtime: RuntimePod
    now: float
    failures: Mapping[str, ActionFailure] = field(default_factory=dict)
    unhealthy: Mapping[str, str] = field(default_factory=dict)
    started: frozenset[str] = frozenset()
    stopped: frozenset[str] = frozenset()
    rejection: Rejection | None = None
    last_seen: Pod | None = None
    ending_since: float | None = None
    suspend_by: float | None = None
    applied: Applied = field(default_factory=dict)
    size: CpuAndMemory = field(default_factory=CpuAndMemory)
    others: CpuAndMemory = field(default_factory=CpuAndMemory)


@dataclass(frozen=True, slots=True)
class RunSandbox:
    """Action: create and start the pod's sandbox."""

    attempt: int


@dataclass(frozen=True, slots=True)
class StopSandbox:
    """Action: kill a sandbox's containers and free its IP address."""

    id: str


@dataclass(frozen=True, slots=True)
class RemoveSandbox:
    """Action: remove a stopped sandbox from the runtime."""

    id: str


@dataclass(frozen=True, slots=True)
class StartContainer:
    """Action: pull the image if needed, then create and start a container.

    `backoff_s` is the delay before the next attempt, should this one crash.
    """

    name: str
    attempt: int
    backoff_s: float
    init: bool = False
    target_id: str = ""
    round: int = 0


@dataclass(frozen=True, slots=True)
class KillContainer:
    """Action: run the preStop hook, signal the container, and kill it after `grace_s`.

    `message` goes into the Killing Event.
    """

    id: str
    name: str
    grace_s: float
    message: str


@dataclass(frozen=True, slots=True)
class RemoveContainer:
    """Action: remove a dead container and its log."""

    id: str
    name: str
    attempt: int


@dataclass(frozen=True, slots=True)
class ResizeContainer:
    """Action: update a running container's resources in the runtime to those of the spec."""

    id: str
    name: str


Action = (
    RunSandbox
    | StopSandbox
    | RemoveSandbox
    | StartContainer
    | KillContainer
    | RemoveContainer
    | ResizeContainer
)


@dataclass(frozen=True, slots=True)
class SyncPlan:
    """The actions to perform, in order; `wake_at` is when to decide again at the latest.

    `settled`: the pod's containers and sandboxes have stopped, and none will start.
    """

    actions: tuple[Action, ...] = ()
    wake_at: float | None = None
    settled: bool = False
