"""`Runtime`, the interface to the container runtime, and its values. Pure.

Two implementations, one contract suite (tests/contract/agent/test_runtime.py): `CriRuntime`
(containerd) and `HollowRuntime` (memory). Times are seconds since the epoch, 0.0
for an event that has not happened. Stopping or removing a container that is gone succeeds.

Errors: `UnavailableError` when the runtime does not answer (retry), `RuntimeRefusedError`
when the runtime refuses; users see its text, as `rpc error: code = X desc = Y`.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Protocol

from wherry.agent.runtime.config import (
    BACKOFF_ANNOTATION,
    ROUND_ANNOTATION,
    CgroupDriver,
    ContainerConfig,
    PodRef,
    Resources,
    SandboxConfig,
)
from wherry.api.errors import WherryError


class RuntimeRefusedError(WherryError):
    """The runtime refused a call; `code` is the gRPC code's name (`ProbeFailure`)."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(f"rpc error: code = {code} desc = {message}")
        self.code = code
        self.message = message


class ContainerState(StrEnum):
    """The state of a container; an exited container never runs again."""

    CREATED = "created"
    RUNNING = "running"
    EXITED = "exited"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Sandbox:
    """A pod sandbox as the runtime reports it; `ip` is "" on the host's network."""

    id: str
    pod: PodRef
    attempt: int
    ready: bool
    created_at: float
    ip: str = ""
    runtime_handler: str = ""
    root_id: int = 0
    additional_ips: tuple[str, ...] = ()

    @property
    def ips(self) -> tuple[str, ...]:
        """Return the sandbox's address of each IP family, the primary one first; () without any."""
        return (self.ip, *self.additional_ips) if self.ip else ()


@dataclass(frozen=True, slots=True)
class ContainerRecord:
    """A container as the runtime knows it, alive or dead."""

    id: str
    sandbox_id: str
    name: str
    attempt: int
    state: ContainerState
    image: str
    image_ref: str
    created_at: float
    started_at: float = 0.0
    finished_at: float = 0.0
    exit_code: int = 0
    reason: str = ""
    message: str = ""
    annotations: Mapping[str, str] = field(default_factory=dict)
    user: tuple[int, ...] = ()
    """uid, gid and supplemental groups of its first process, where the runtime reports them."""
    replaced: bool = False
    """Set by the agent: the container was stopped for a resize."""

    @property
    def backoff_s(self) -> float:
        """Return the seconds of CrashLoopBackOff between this container's exit and its restart."""
        return float(self.annotations.get(BACKOFF_ANNOTATION, "0"))

    @property
    def restart_all_count(self) -> int:
        """Return how many RestartAllContainers its pod had had when the container was created."""
        return int(self.annotations.get(ROUND_ANNOTATION, "0"))


@dataclass(frozen=True, slots=True)
class RuntimePod:
    """The sandboxes and containers of one pod, newest first."""

    pod: PodRef
    sandboxes: tuple[Sandbox, ...] = ()
    containers: tuple[ContainerRecord, ...] = ()

    @property
    def sandbox(self) -> Sandbox | None:
        """Return the pod's newest sandbox; None if it has none."""
        return self.sandboxes[0] if self.sandboxes else None

    @property
    def running(self) -> bool:
        """Tell whether a sandbox is ready, or a container runs."""
        states = {container.state for container in self.containers}
        return ContainerState.RUNNING in states or any(sandbox.ready for sandbox in self.sandboxes)

    def attempts(self, name: str) -> list[ContainerRecord]:
        """Return all runs of the container `name` that the runtime has, newest first."""
        return [c for c in self.containers if c.name == name]


def runtime_pod(
    pod: PodRef, sandboxes: Sequence[Sandbox], containers: Sequence[ContainerRecord]
) -> RuntimePod:
    """Build a `RuntimePod`, sorting its parts newest first."""
    return RuntimePod(
        pod,
        tuple(sorted(sandboxes, key=lambda s: (s.attempt, s.created_at), reverse=True)),
        tuple(sorted(containers, key=lambda c: (c.attempt, c.created_at), reverse=True)),
    )


def latest_attempt(runtime: RuntimePod, name: str) -> ContainerRecord | None:
    """Return the latest run of the container `name`, alive or dead; None if there is none."""
    return next((c for c in runtime.containers if c.name == name), None)


def has_exited(record: ContainerRecord) -> bool:
    """Tell whether the container has exited."""
    return record.state is ContainerState.EXITED


@dataclass(frozen=True, slots=True)
class Image:
    """An image on the node."""

    id: str
    tags: tuple[str, ...] = ()
    digests: tuple[str, ...] = ()
    size_bytes: int = 0
    uid: int | None = None
    username: str = ""
    pinned: bool = False


@dataclass(frozen=True, slots=True)
class ImageAuth:
    """A registry login; with `server`, a URL, the runtime sends the login to that server only."""

    username: str
    password: str = field(repr=False)
    identity_token: str = field(default="", repr=False)
    server: str = ""
    secret_uid: str = field(default="", compare=False)
    """The uid of the pull Secret that has the login; "" for a login of the node."""


@dataclass(frozen=True, slots=True)
class ExecResult:
    """The exit code and output of a command."""

    exit_code: int
    stdout: bytes = b""
    stderr: bytes = b""


@dataclass(frozen=True, slots=True)
class ContainerStats:
    """The resource usage of one running container."""

    id: str
    name: str
    pod: PodRef
    at: float
    cpu_usage_ns: int
    memory_working_set_bytes: int
    rootfs_used_bytes: int
    rootfs_inodes: int = 0


@dataclass(frozen=True, slots=True)
class RuntimeVersion:
    """The container runtime's name and version, such as `containerd` and `1.6.20`."""

    name: str
    version: str


@dataclass(frozen=True, slots=True)
class RuntimeHealth:
    """The runtime's readiness; a message is "" if that part is ready, else the reason."""

    runtime_message: str = ""
    network_message: str = ""


@dataclass(frozen=True, slots=True)
class HandlerFeatures:
    """The features of one runtime handler, such as runc or runsc."""

    recursive_readonly_mounts: bool = False
    user_namespaces: bool = False


@dataclass(frozen=True, slots=True)
class RuntimeFeatures:
    """The runtime's features; a runtime silently ignores the fields of a feature that it lacks."""

    handlers: Mapping[str, HandlerFeatures] = field(default_factory=dict)
    """The features of each runtime handler by name, "" for the default one; containerd lists
    them since 2.0."""
    supplemental_groups_policy: bool = False
    image_volumes: bool = False
    image_sub_paths: bool = False
    cdi: bool = False
    selinux: bool = False
    registry_directory: str = ""
    """The directory in which the runtime looks for the mirrors and certificates of registries."""

    def for_handler(self, handler: str = "") -> HandlerFeatures:
        """Return the features of the runtime handler `handler`; "" is the default handler."""
        return self.handlers.get(handler, HandlerFeatures())


class RuntimeEventKind(StrEnum):
    """The type of a runtime event."""

    STARTED = "started"
    EXITED = "exited"
    OOM = "oom"
    RESYNC = "resync"  # events may have been lost: look at everything


@dataclass(frozen=True, slots=True)
class RuntimeEvent:
    """A start, exit or OOM kill in the runtime; `id` is that of the container or sandbox."""

    kind: RuntimeEventKind
    id: str = ""


class Runtime(Protocol):
    """The operations of a container runtime, modelled on the CRI."""

    async def version(self) -> RuntimeVersion:
        """Return the runtime's name and version."""
        ...

    async def health(self) -> RuntimeHealth:
        """Return the runtime's RuntimeReady and NetworkReady state."""
        ...

    async def features(self) -> RuntimeFeatures:
        """Return the runtime's features."""
        ...

    async def cgroup_driver(self) -> CgroupDriver:
        """Return the runtime's cgroup driver, which decides how cgroups of pods are named."""
        ...

    async def list_pods(self) -> list[RuntimePod]:
        """Return all pods with the full status of each container."""
        ...

    async def pod_status(self, pod: PodRef) -> RuntimePod:
        """Return sandboxes and containers of the pod with `pod.uid`; empty if there are none."""
        ...

    async def pod_status_with_created(self, known: RuntimePod, made: Sequence[str]) -> RuntimePod:
        """Return the pod status `known`, updated with the newly created ids in `made`.

        They are either the pod's first sandbox, or new containers in its newest sandbox.
        """
        ...

    async def run_sandbox(self, config: SandboxConfig) -> str:
        """Make and start a sandbox; return its id."""
        ...

    async def stop_sandbox(self, sandbox_id: str) -> None:
        """Kill the sandbox's containers, and free its address."""
        ...

    async def remove_sandbox(self, sandbox_id: str) -> None:
        """Remove the sandbox and its containers."""
        ...

    async def create_container(
        self, sandbox_id: str, config: ContainerConfig, sandbox: SandboxConfig
    ) -> str:
        """Make a container of an image that is on the node; return its id."""
        ...

    async def start_container(self, container_id: str) -> None:
        """Start the container; if its command cannot run, raise and leave it EXITED with 128."""
        ...

    async def stop_container(self, container_id: str, grace_s: float) -> None:
        """Signal the container, kill it after `grace_s`, and return when it has ended."""
        ...

    async def remove_container(self, container_id: str) -> None:
        """Remove the container."""
        ...

    async def update_resources(self, container_id: str, resources: Resources) -> None:
        """Change the cgroup limits of a running container."""
        ...

    async def reopen_log(self, container_id: str) -> None:
        """Make the runtime reopen the container's log file, after a rotation renamed it."""
        ...

    async def exec_sync(
        self, container_id: str, command: Sequence[str], timeout_s: float
    ) -> ExecResult:
        """Run a command in the container.

        Raises:
            RuntimeRefusedError: with code DeadlineExceeded after `timeout_s`.
        """
        ...

    async def exec_url(
        self,
        container_id: str,
        command: Sequence[str],
        *,
        stdin: bool,
        stdout: bool,
        stderr: bool,
        tty: bool,
    ) -> str:
        """Return a one-time URL of the stream server that runs the command."""
        ...

    async def attach_url(
        self, container_id: str, *, stdin: bool, stdout: bool, stderr: bool, tty: bool
    ) -> str:
        """Return a one-time URL that attaches to the container's own process."""
        ...

    async def port_forward_url(self, sandbox_id: str, ports: Sequence[int]) -> str:
        """Return a one-time URL that forwards to ports of the pod."""
        ...

    async def pod_address(self, sandbox: Sandbox) -> str:
        """Return the address under which the node reaches the pod, "" for the node's own."""
        ...

    async def network_namespace(self, sandbox_id: str) -> str:
        """Return the path of a sandbox's network namespace; refused for hostNetwork pods."""
        ...

    async def pull_image(self, image: str, auth: ImageAuth | None = None) -> str:
        """Fetch an image; return its id."""
        ...

    async def import_images(self, archive: AsyncIterator[bytes]) -> None:
        """Import the images of a tar archive; every failure raises `UnavailableError`."""
        ...

    def export_image(self, image_id: str) -> AsyncGenerator[bytes, None]:
        """Yield a tar archive of the image; every failure raises `UnavailableError`."""
        ...

    async def pause_image(self) -> str:
        """Return the name of the image that every sandbox needs; "" while it is not known."""
        ...

    async def image(self, image: str) -> Image | None:
        """Return the image with this name or id if it is on the node; otherwise None."""
        ...

    async def list_images(self) -> list[Image]:
        """Return all images on the node."""
        ...

    async def remove_image(self, image_id: str) -> None:
        """Delete an image."""
        ...

    async def image_directory(self) -> str:
        """Return a directory on the file system of images and writable layers; "" if unknown."""
        ...

    async def stats(self) -> list[ContainerStats]:
        """Return the resource usage of every running container."""
        ...

    def events(self) -> AsyncIterator[RuntimeEvent]:
        """Yield container and sandbox events, each once `pod_status` reflects it.

        Begins with RESYNC; raises `UnavailableError` when cut off.
        """
        ...
