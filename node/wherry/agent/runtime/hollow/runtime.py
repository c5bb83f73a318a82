# ruff: noqa: ARG002 - the arguments are those of the Runtime protocol
"""The runtime of hollow nodes: simulates pods in memory, without containers.

Made for tests, for CI of operators, and for a thousand nodes on a laptop. All images exist,
except those whose name begins with `does-not-exist/`. A container's environment, else its pod's
annotations, say how it ends (`simulated_exit.py`). A killed container ends at once, with 137.
"""

import asyncio
import ipaddress
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from wherry.agent.runtime.config import (
    INIT_ANNOTATION,
    CgroupDriver,
    ContainerConfig,
    PodRef,
    Resources,
    SandboxConfig,
)
from wherry.agent.runtime.hollow.images import HollowImages
from wherry.agent.runtime.hollow.load import SharedLoad, annotated_cpu_load, load_group_key
from wherry.agent.runtime.hollow.simulated_exit import KILLED, simulated_exit, simulated_stats
from wherry.agent.runtime.interface import (
    ContainerRecord,
    ContainerState,
    ContainerStats,
    ExecResult,
    HandlerFeatures,
    RuntimeEvent,
    RuntimeEventKind,
    RuntimeFeatures,
    RuntimeHealth,
    RuntimePod,
    RuntimeRefusedError,
    RuntimeVersion,
    Sandbox,
    runtime_pod,
)
from wherry.api.clock import Clock

ALL_FEATURES: Final = RuntimeFeatures(
    {"": HandlerFeatures(recursive_readonly_mounts=True, user_namespaces=True)},
    supplemental_groups_policy=True,
    image_volumes=True,
    image_sub_paths=True,
    cdi=True,
    selinux=True,
)


@dataclass(slots=True)
class _SimulatedSandbox:
    """A sandbox, its configuration, its containers and their resources."""

    sandbox: Sandbox
    config: SandboxConfig
    address: str
    """The sandbox's address, which stays taken until the sandbox is stopped, even if it has
    died."""
    containers: dict[str, ContainerRecord] = field(default_factory=dict)
    resources: dict[str, Resources] = field(default_factory=dict)
    settings: dict[str, dict[str, str]] = field(default_factory=dict)
    """The environment of each container."""
    loads: dict[str, float] = field(default_factory=dict)
    """Containers that share a load, and since when: see `load.py`."""


class HollowRuntime(HollowImages):
    """Implements `Runtime` in memory. It outlives the agent that uses it, as containerd does.

    Args:
        clock: Source of timestamps; waiting is the event loop's.
        name: Makes ids unique among the runtimes of one process.
        pod_cidr: Where addresses come from until `use_pod_cidr` gives the node's own.
        start_latency_s: How long a container takes to start.
        load: Shared with the runtimes of other nodes.
        features: The features that the runtime reports.
    """

    def __init__(
        self,
        clock: Clock,
        *,
        name: str = "hollow",
        pod_cidr: str = "10.244.0.0/24",
        start_latency_s: float = 0.0,
        load: SharedLoad | None = None,
        features: RuntimeFeatures = ALL_FEATURES,
    ) -> None:
        super().__init__()
        self._features = features
        self._clock = clock
        self._load = load or SharedLoad()
        self._name = name
        self._start_latency_s = start_latency_s
        self._boxes: dict[str, _SimulatedSandbox] = {}
        self._homes: dict[str, str] = {}
        self._uids: dict[str, list[str]] = {}
        self._timers: dict[str, asyncio.TimerHandle] = {}
        self._subscribers: set[asyncio.Queue[RuntimeEvent]] = set()
        self._serial = 0
        self._taken: set[int] = set()
        self.use_pod_cidr(pod_cidr)

    def use_pod_cidr(self, pod_cidr: str) -> None:
        """Allocate the IPs of new pods from `pod_cidr`; existing pods keep theirs."""
        self._network = ipaddress.IPv4Network(pod_cidr)

    async def version(self) -> RuntimeVersion:
        """Return the name `hollow`."""
        return RuntimeVersion("hollow", "0.1.0")

    async def health(self) -> RuntimeHealth:
        """Report a healthy runtime."""
        return RuntimeHealth()

    async def features(self) -> RuntimeFeatures:
        """Return the features given to the constructor."""
        return self._features

    async def cgroup_driver(self) -> CgroupDriver:
        """Return cgroupfs; hollow containers have no cgroups."""
        return CgroupDriver.CGROUPFS

    async def list_pods(self) -> list[RuntimePod]:
        """Return all pods."""
        return [self._runtime_pod(uid) for uid in self._uids]

    async def pod_status(self, pod: PodRef) -> RuntimePod:
        """Return the simulated sandboxes and containers of `pod`; empty if it has none."""
        return self._runtime_pod(pod.uid) if pod.uid in self._uids else RuntimePod(pod)

    async def pod_status_with_created(self, known: RuntimePod, made: Sequence[str]) -> RuntimePod:
        """Return the pod's full status; in memory there is no need to read only `made`."""
        return await self.pod_status(known.pod)

    def _runtime_pod(self, uid: str) -> RuntimePod:
        boxes = [self._boxes[i] for i in self._uids[uid]]
        records = [c for box in boxes for c in box.containers.values()]
        return runtime_pod(boxes[0].config.pod, [b.sandbox for b in boxes], records)

    async def run_sandbox(self, config: SandboxConfig) -> str:
        """Create a simulated sandbox, with a pod IP unless on the host network; return its id."""
        siblings = [self._boxes[i] for i in self._uids.get(config.pod.uid, ())]
        if any(b.config.attempt == config.attempt for b in siblings):
            raise RuntimeRefusedError(
                "Unknown", f"failed to reserve sandbox name {config.pod.name}"
            )
        sandbox_id = self._new_id()
        ip = "" if config.namespaces.host_network else self._allocate_pod_ip()
        sandbox = Sandbox(
            sandbox_id,
            config.pod,
            config.attempt,
            ready=True,
            created_at=self._clock.now(),
            ip=ip,
            runtime_handler=config.runtime_handler,
            root_id=config.namespaces.root_id,
        )
        self._boxes[sandbox_id] = _SimulatedSandbox(sandbox, config, ip)
        self._uids.setdefault(config.pod.uid, []).append(sandbox_id)
        self._homes[sandbox_id] = sandbox_id
        return sandbox_id

    def _allocate_pod_ip(self) -> str:
        first = int(self._network.network_address)
        size = self._network.num_addresses
        for offset in range(2, size - 1):
            if first + offset not in self._taken:
                self._taken.add(first + offset)
                return str(ipaddress.IPv4Address(first + offset))
        raise RuntimeRefusedError(
            "Unknown", f"no IP addresses available in range set: {self._network}"
        )

    def _new_id(self) -> str:
        self._serial += 1
        return f"{self._name}-{self._serial:x}"

    async def stop_sandbox(self, sandbox_id: str) -> None:
        """Kill the sandbox's containers, and free its address."""
        box = self._boxes.get(sandbox_id)
        if box is None:
            return
        for container_id in list(box.containers):
            self._end_container(container_id, KILLED, "Error")
        if box.address:
            self._taken.discard(int(ipaddress.IPv4Address(box.address)))
            box.address = ""
        self._mark_sandbox_not_ready(box)

    async def remove_sandbox(self, sandbox_id: str) -> None:
        """Stop and forget the sandbox."""
        await self.stop_sandbox(sandbox_id)
        box = self._boxes.pop(sandbox_id, None)
        if box is None:
            return
        uid = box.config.pod.uid
        self._uids[uid].remove(sandbox_id)
        if not self._uids[uid]:
            del self._uids[uid]
        for gone in (sandbox_id, *box.containers):
            self._homes.pop(gone, None)

    async def create_container(
        self, sandbox_id: str, config: ContainerConfig, sandbox: SandboxConfig
    ) -> str:
        """Create a simulated container in the sandbox, and return its id."""
        box = self._boxes.get(sandbox_id)
        if box is None:
            raise RuntimeRefusedError("NotFound", f"sandbox {sandbox_id} not found")
        if not box.sandbox.ready:
            raise RuntimeRefusedError("NotFound", "failed to get sandbox container task: not found")
        image = await self.image(config.image)
        if image is None:
            raise RuntimeRefusedError("NotFound", f"image {config.image} not found")
        same = self._runtime_pod(box.config.pod.uid).attempts(config.name)
        if any(c.attempt == config.attempt for c in same):
            raise RuntimeRefusedError("Unknown", f"failed to reserve container name {config.name}")
        container_id = self._new_id()
        box.containers[container_id] = ContainerRecord(
            id=container_id,
            sandbox_id=sandbox_id,
            name=config.name,
            attempt=config.attempt,
            state=ContainerState.CREATED,
            image=image.tags[0],
            image_ref=image.digests[0],
            created_at=self._clock.now(),
            annotations=dict(config.annotations),
        )
        box.resources[container_id] = config.resources
        box.settings[container_id] = dict(config.env)
        self._homes[container_id] = sandbox_id
        return container_id

    async def start_container(self, container_id: str) -> None:
        """Mark a simulated container as running, and schedule its exit if its settings have one."""
        if self._start_latency_s:
            await asyncio.sleep(self._start_latency_s)
        box, record = self._find_container(container_id)
        if record.state is not ContainerState.CREATED:
            raise RuntimeRefusedError(
                "Unknown", f"container {container_id} is in {record.state} state"
            )
        is_init = INIT_ANNOTATION in record.annotations
        own = box.settings.get(container_id, {})
        settings = {**box.config.annotations, **own}
        life = simulated_exit(own if is_init else settings, init=is_init)
        cpus = None if is_init else annotated_cpu_load(settings)
        if cpus is not None:
            group = load_group_key(box.config)
            box.loads[container_id] = self._load.add_container(group, cpus, self._clock.now())
        box.containers[container_id] = replace(
            record, state=ContainerState.RUNNING, started_at=self._clock.now()
        )
        self._publish(RuntimeEventKind.STARTED, container_id)
        if life is not None:
            after_s, code, reason = life
            loop = asyncio.get_running_loop()
            self._timers[container_id] = loop.call_later(
                after_s, self._end_container, container_id, code, reason
            )

    def _end_container(self, container_id: str, code: int, reason: str) -> None:
        timer = self._timers.pop(container_id, None)
        if timer is not None:
            timer.cancel()
        home = self._homes.get(container_id)
        record = self._boxes[home].containers.get(container_id) if home is not None else None
        if home is None or record is None or record.state is ContainerState.EXITED:
            return
        box = self._boxes[home]
        if box.loads.pop(container_id, None) is not None:
            self._load.remove_container(load_group_key(box.config), self._clock.now())
        box.containers[container_id] = replace(
            record,
            state=ContainerState.EXITED,
            started_at=record.started_at or self._clock.now(),
            finished_at=self._clock.now(),
            exit_code=code,
            reason=reason,
        )
        if reason == "OOMKilled":
            self._publish(RuntimeEventKind.OOM, container_id)
        self._publish(RuntimeEventKind.EXITED, container_id)

    def crash(self, container_id: str, code: int = 1) -> None:
        """Make a simulated container exit with `code` now; for tests."""
        self._end_container(container_id, code, "Completed" if code == 0 else "Error")

    def lose_sandbox(self, sandbox_id: str, *, containers: bool = True) -> None:
        """Simulate the death of a sandbox's shim, which also ends its containers.

        With `containers` False, only the pause process dies.
        """
        box = self._boxes[sandbox_id]
        for container_id in list(box.containers) if containers else ():
            self._end_container(container_id, 255, "Unknown")
        self._mark_sandbox_not_ready(box)

    def lose_power(self) -> None:
        """End every sandbox and container, as a reboot does."""
        for sandbox_id in self._boxes:
            self.lose_sandbox(sandbox_id)

    def _mark_sandbox_not_ready(self, box: _SimulatedSandbox) -> None:
        if box.sandbox.ready:
            box.sandbox = replace(box.sandbox, ready=False, ip="")
            self._publish(RuntimeEventKind.EXITED, box.sandbox.id)

    async def stop_container(self, container_id: str, grace_s: float) -> None:
        """End the container at once: it has no process that needs the grace period."""
        self._end_container(container_id, KILLED, "Error")

    async def remove_container(self, container_id: str) -> None:
        """End and forget the container."""
        self._end_container(container_id, KILLED, "Error")
        home = self._homes.pop(container_id, None)
        if home is not None:
            self._boxes[home].containers.pop(container_id, None)
            self._boxes[home].resources.pop(container_id, None)
            self._boxes[home].settings.pop(container_id, None)

    async def update_resources(self, container_id: str, resources: Resources) -> None:
        """Store the container's resources, from which `stats` is computed."""
        box, _ = self._find_container(container_id)
        box.resources[container_id] = resources

    async def reopen_log(self, container_id: str) -> None:
        """Do nothing: there is no log file."""
        self._find_container(container_id)

    async def exec_sync(
        self, container_id: str, command: Sequence[str], timeout_s: float
    ) -> ExecResult:
        """Return exit code 0 without running `command`, if the container is running."""
        _, record = self._find_container(container_id)
        if record.state is not ContainerState.RUNNING:
            raise RuntimeRefusedError("Unknown", f"container {container_id} is not running")
        return ExecResult(0)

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
        """Raise `RuntimeRefusedError`: a hollow container cannot run commands."""
        raise _no_processes_error()

    async def attach_url(
        self, container_id: str, *, stdin: bool, stdout: bool, stderr: bool, tty: bool
    ) -> str:
        """Raise `RuntimeRefusedError`: a hollow container has no process to attach to."""
        raise _no_processes_error()

    async def port_forward_url(self, sandbox_id: str, ports: Sequence[int]) -> str:
        """Raise `RuntimeRefusedError`: a hollow pod has no ports to forward to."""
        raise _no_processes_error()

    async def pod_address(self, sandbox: Sandbox) -> str:
        """Raise `RuntimeRefusedError`: a hollow pod's IP is not reachable."""
        raise _no_processes_error()

    async def network_namespace(self, sandbox_id: str) -> str:
        """Raise `RuntimeRefusedError`: a hollow pod has no network namespace."""
        raise _no_processes_error()

    async def image_directory(self) -> str:
        """Return "": hollow images are on no file system."""
        return ""

    async def stats(self) -> list[ContainerStats]:
        """Return simulated usage for each running container.

        Cpu is a tenth of the request, or a share of the pods' load. Memory is a quarter of the
        limit.
        """
        now = self._clock.now()
        return [
            simulated_stats(
                c, box.config.pod, box.resources[c.id], now, self._cpu_seconds_used(box, c.id, now)
            )
            for box in self._boxes.values()
            for c in box.containers.values()
            if c.state is ContainerState.RUNNING
        ]

    def _cpu_seconds_used(
        self, box: _SimulatedSandbox, container_id: str, now: float
    ) -> float | None:
        began = box.loads.get(container_id)
        return (
            None
            if began is None
            else self._load.cpu_seconds_used(load_group_key(box.config), began, now)
        )

    async def events(self) -> AsyncIterator[RuntimeEvent]:
        """Yield RESYNC, then each later event."""
        queue: asyncio.Queue[RuntimeEvent] = asyncio.Queue()
        self._subscribers.add(queue)
        try:
            yield RuntimeEvent(RuntimeEventKind.RESYNC)
            while True:
                yield await queue.get()
        finally:
            self._subscribers.discard(queue)

    def _publish(self, kind: RuntimeEventKind, subject: str) -> None:
        for queue in self._subscribers:
            queue.put_nowait(RuntimeEvent(kind, subject))

    def _find_container(self, container_id: str) -> tuple[_SimulatedSandbox, ContainerRecord]:
        home = self._homes.get(container_id)
        record = self._boxes[home].containers.get(container_id) if home is not None else None
        if home is None or record is None:
            raise RuntimeRefusedError("NotFound", f"container {container_id} not found")
        return self._boxes[home], record


def _no_processes_error() -> RuntimeRefusedError:
    remedy = "'wherry up --runtime cri' runs real containers"
    return RuntimeRefusedError("Unimplemented", f"hollow pods have no processes; {remedy}")
