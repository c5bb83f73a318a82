"""Resizes the containers of one pod, and keeps the pod's cgroup large enough for them.

cgroup v1 refuses a container's cpu quota above its pod's, and a pod's memory limit below its
containers' would kill them. While a resize is in progress the pod therefore gets the larger of its
old and its new limits: from 200m and 1Gi to 400m and 512Mi it passes through 400m and 1Gi.
"""

from dataclasses import replace

from wherry.agent.plugins.events import PodEvents
from wherry.agent.pod.actions import NodeDependencies
from wherry.agent.pod.failures import PodFailures
from wherry.agent.pod.lifecycle.resize import (
    containers_to_resize,
    pod_level_key,
    resize_key,
    resize_pending_reason,
    with_actual_resources,
)
from wherry.agent.pod.lifecycle.state import termination_reason
from wherry.agent.pod.lifecycle.sync_types import PodSnapshot, ResizeContainer
from wherry.agent.resources.cgroups.resource_conversion import pod_memory_limit_bytes
from wherry.agent.runtime.interface import RuntimePod, RuntimeRefusedError, has_exited
from wherry.agent.spec.resources import NO_RESOURCES, CpuAndMemory, memory_bytes
from wherry.agent.spec.views import Container, Pod
from wherry.api.objects import ResourceRequirements


class Resizer:
    """Resizes one pod; `applied` has the resources that the runtime was given, by container id."""

    def __init__(self, node: NodeDependencies, events: PodEvents, failures: PodFailures) -> None:
        self._node = node
        self._events = events
        self._failures = failures
        self.granted: Pod | None = None
        """The pod with its granted resources, which a restarted container gets, too."""
        self._replaced: set[str] = set()
        self._limit_failure = ""
        self.applied: dict[str, ResourceRequirements] = {}

    def reserved_by_other_pods(self, pod: Pod | None, runtime: RuntimePod) -> CpuAndMemory:
        """Return the resources reserved by the node's other pods; zero unless `pod` is resized."""
        if pod is None or with_actual_resources(pod, runtime, self.applied) is pod:
            return CpuAndMemory()
        return self._node.others(pod)

    async def fit_pod_cgroup(self, snapshot: PodSnapshot) -> None:
        """Set the limits of the pod's cgroup; called before the actions of each plan."""
        if (pod := snapshot.pod) is None or termination_reason(snapshot) is not None:
            return
        known = {c.id for c in snapshot.runtime.containers}
        self.applied = {i: r for i, r in self.applied.items() if i.rpartition("/")[2] in known}
        self._record_pod_level_resources(
            snapshot.runtime, pod.status.resources or pod.spec.resources
        )
        running = with_actual_resources(pod, snapshot.runtime, self.applied)
        granted = running
        if running is not pod and not resize_pending_reason(snapshot, pod)[0]:
            granted = pod
            changes = containers_to_resize(pod, snapshot.runtime, self.applied)
            self._replaced = (self._replaced & known) | {c.record.id for c in changes if c.restart}
        self.granted = granted
        failure = await self._node.host.apply_cgroup_limits(granted, running)
        if failure and failure != self._limit_failure:
            text = f"The limits of the pod as a whole are not enforced: {failure}"
            self._events.record_pod_event("Warning", "PodLimitsNotEnforced", text)
        self._limit_failure = failure

    def _record_pod_level_resources(
        self, runtime: RuntimePod, given: ResourceRequirements | None
    ) -> None:
        """Record `given` as the pod-level resources of each container that has no record yet.

        None is recorded too, as empty resources, because a resize may add some later.
        """
        for container in runtime.containers:
            self.applied.setdefault(pod_level_key(container.id), given or NO_RESOURCES)

    def mark_replaced_containers(self, runtime: RuntimePod) -> RuntimePod:
        """Return `runtime` with `replaced` set on the containers that were stopped for a resize.

        Such containers have neither finished nor crashed.
        """
        if self.granted is not None:
            # New ones have these.
            self._record_pod_level_resources(runtime, self.granted.spec.resources)
        if not self._replaced:
            return runtime
        marked = (
            replace(c, replaced=c.id in self._replaced and has_exited(c))
            for c in runtime.containers
        )
        return replace(runtime, containers=tuple(marked))

    async def resize(self, action: ResizeContainer) -> None:
        """Give a running container its granted resources, or record why that failed."""
        pod = self.granted
        if pod is None or (container := pod.container(action.name)) is None:
            return
        if failure := await self._update_container_resources(pod, container, action.id):
            self._failures.add(resize_key(action.id), "Error", failure)
            self._events.record_container_event(pod, container, "Warning", "ResizeError", failure)
            return
        self._failures.clear_failure(resize_key(action.id))
        self.applied[action.id] = container.resources
        if pod.spec.resources is not None:
            self.applied[pod_level_key(action.id)] = pod.spec.resources
        text = f"Container {container.name} was resized"
        self._events.record_container_event(pod, container, "Normal", "Resized", text)

    async def _update_container_resources(
        self, pod: Pod, container: Container, container_id: str
    ) -> str:
        try:
            if why := await self._limit_below_usage(pod, container, container_id):
                return f"cannot decrease memory limits: attempting to set {why}"
            resources = self._node.settings.container_resources(pod, container)
            await self._node.runtime.update_resources(container_id, resources)
        except RuntimeRefusedError as error:
            return str(error)
        return ""

    async def _limit_below_usage(self, pod: Pod, container: Container, container_id: str) -> str:
        """Describe the new memory limit, of the container or the pod, that is below its usage.

        The pod's cgroup can use more than its running containers do: files in `/dev/shm` outlast
        the container that wrote them. Return "" if both limits are high enough.
        """
        limit = memory_bytes(container.resources.limits)
        pod_limit = pod_memory_limit_bytes(pod)
        if not limit and not pod_limit:
            return ""
        usage = {
            stats.id: stats.memory_working_set_bytes
            for stats in await self._node.runtime.stats()
            if stats.pod.uid == pod.metadata.uid
        }
        used = usage.get(container_id, 0)
        if used > limit > 0:
            name = container.name
            return f'container "{name}" memory limit ({limit}) below current usage ({used})'
        used = max(sum(usage.values()), await self._node.host.working_set_bytes(pod))
        if used > pod_limit > 0:
            return f"pod memory limit ({pod_limit}) below current usage ({used})"
        return ""
