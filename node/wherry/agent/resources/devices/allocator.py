"""Gives the devices of plugins to containers, each device to one pod at a time.

A pod gets its devices before its sandbox and keeps them over restarts of containers, agent and
machine: the plugin's answers are written to a file before a container sees them.
"""

import asyncio
import logging
from collections.abc import Set as AbstractSet
from pathlib import Path

import msgspec

from wherry.agent.plugins.interface import ContainerEdits, PodPlugin, PrepareError
from wherry.agent.resources.devices.registry import CALL_TIMEOUT_S, DevicePlugin, DeviceRegistry
from wherry.agent.runtime.config import Device, Mount, PodRef
from wherry.agent.spec.environment import ContainerConfigError
from wherry.agent.spec.resources import parse_amount
from wherry.agent.spec.views import Container, Pod
from wherry.client.plugin import PluginError, connect
from wherry.process.files import atomic_write
from wherry.wire.deviceplugin import deviceplugin_pb2 as pb
from wherry.wire.deviceplugin import deviceplugin_pb2_grpc as rpc

log = logging.getLogger(__name__)


class DeviceAllocation(msgspec.Struct, frozen=True):
    """The devices of one resource for one container; `answer` is a ContainerAllocateResponse."""

    pod_uid: str
    container: str
    resource: str
    ids: list[str]
    answer: bytes
    pre_start: bool


class _Checkpoint(msgspec.Struct):
    resources: list[str] = []
    """The resources that have had a plugin; their pods wait for the plugin instead of starting
    without devices."""
    allocations: list[DeviceAllocation] = []


class DeviceAllocator(PodPlugin):
    """Allocates the devices of device plugins to containers.

    `directory` holds the plugins' sockets, and `file` is the checkpoint of the allocations.
    """

    def __init__(self, directory: Path, file: Path) -> None:
        self.registry = DeviceRegistry(directory, self._on_plugin_registered)
        self._file = file
        self._lock = asyncio.Lock()
        saved = _load(file)
        self._allocations = saved.allocations
        self.registry.plugins |= {name: DevicePlugin() for name in saved.resources}

    async def prepare(self, pod: Pod) -> None:
        """Allocate the devices that the pod's containers do not have yet."""
        containers = (*pod.spec.init_containers, *pod.spec.containers)
        named = {name for c in containers for name in c.resources.limits}
        for resource in sorted((named - pod.dra_resources) & self.registry.plugins.keys()):
            try:
                async with self._lock:
                    await self._allocate_all(pod, resource)
            except PluginError as error:
                message = f"Allocate failed due to {error}"
                raise PrepareError("FailedAllocateDevices", message) from error

    async def _allocate_all(self, pod: Pod, resource: str) -> None:
        """Allocate the devices of `resource` to the pod's containers, in their start order.

        Later containers reuse the devices of an init container.
        """
        plugin = self.registry.plugins[resource]
        uid = pod.metadata.uid
        reusable: set[str] = set()
        for container in (*pod.spec.init_containers, *pod.spec.containers):
            count = parse_amount(resource, container.resources.limits.get(resource, 0))
            if not count:
                continue
            known = [
                a for a in self._container_allocations(uid, container) if a.resource == resource
            ]
            ids = known[0].ids if known else await self._choose_devices(resource, count, reusable)
            if not plugin.healthy.issuperset(ids):
                raise PluginError(f"previously allocated devices of {resource} are not healthy")
            if not known:
                answer = await _allocate(plugin, ids)
                pre_start = plugin.options.pre_start_required
                new = DeviceAllocation(uid, container.name, resource, ids, answer, pre_start)
                self._save([*self._allocations, new])
            ends = container in pod.spec.init_containers and not container.is_sidecar
            reusable = reusable.union(ids) if ends else reusable.difference(ids)

    async def _choose_devices(
        self, resource: str, count: int, reusable: AbstractSet[str]
    ) -> list[str]:
        plugin = self.registry.plugins[resource]
        taken = {i for a in self._allocations if a.resource == resource for i in a.ids}
        reused = sorted(reusable)[:count]
        free = sorted(plugin.healthy - taken)
        if len(reused) + len(free) < count:
            raise PluginError(
                f"requested number of devices unavailable for {resource}. "
                f"Requested: {count}, Available: {len(reused) + len(free)}"
            )
        if len(reused) < count and plugin.options.get_preferred_allocation_available:
            request = pb.PreferredAllocationRequest()
            request.container_requests.add(
                available_deviceIDs=reused + free,
                must_include_deviceIDs=reused,
                allocation_size=count,
            )
            async with connect(plugin.endpoint) as channel:
                stub = rpc.DevicePluginStub(channel)
                reply = await stub.GetPreferredAllocation(request, timeout=CALL_TIMEOUT_S)
            preferred = {i for each in reply.container_responses for i in each.deviceIDs}
            free.sort(key=lambda i: i not in preferred)
        return (reused + free)[:count]

    async def container_edits(self, pod: Pod, container: Container) -> ContainerEdits | None:
        """Return the variables, mounts and devices that device plugins allocated to a container.

        PreStartContainer is called first where required. Return None without an allocation.
        """
        allocations = self._container_allocations(pod.metadata.uid, container)
        if not allocations:
            return None
        merged = pb.ContainerAllocateResponse()
        for allocation in allocations:
            merged.MergeFromString(allocation.answer)
            if allocation.pre_start:
                await self._pre_start(allocation)
        return ContainerEdits(
            env=dict(merged.envs),
            mounts=tuple(Mount(m.container_path, m.host_path, m.read_only) for m in merged.mounts),
            devices=tuple(
                Device(d.container_path, d.host_path, d.permissions) for d in merged.devices
            ),
            cdi_devices=tuple(d.name for d in merged.cdi_devices),
            annotations=dict(merged.annotations),
        )

    async def _pre_start(self, allocation: DeviceAllocation) -> None:
        endpoint = self.registry.plugins[allocation.resource].endpoint
        if not endpoint:
            raise ContainerConfigError(f"no device plugin of {allocation.resource} has registered")
        request = pb.PreStartContainerRequest(devices_ids=allocation.ids)
        try:
            async with connect(endpoint) as channel:
                stub = rpc.DevicePluginStub(channel)
                await stub.PreStartContainer(request, timeout=CALL_TIMEOUT_S)
        except PluginError as error:
            message = f"device plugin PreStartContainer rpc failed with err: {error}"
            raise ContainerConfigError(message) from error

    async def release(self, pod: PodRef) -> None:
        """Free the pod's devices."""
        kept = [a for a in self._allocations if a.pod_uid != pod.uid]
        if len(kept) < len(self._allocations):
            self._save(kept)

    def _container_allocations(self, uid: str, container: Container) -> list[DeviceAllocation]:
        return [a for a in self._allocations if (a.pod_uid, a.container) == (uid, container.name)]

    def _on_plugin_registered(self) -> None:
        self._save(self._allocations)

    def _save(self, allocations: list[DeviceAllocation]) -> None:
        """Write `allocations` to the checkpoint file, synchronously.

        In a thread, the write of a cancelled call could overwrite that of a later call.
        """
        checkpoint = _Checkpoint(sorted(self.registry.plugins), allocations)
        atomic_write(self._file, msgspec.json.encode(checkpoint), mode=0o600)
        self._allocations = allocations


async def _allocate(plugin: DevicePlugin, ids: list[str]) -> bytes:
    request = pb.AllocateRequest(container_requests=[pb.ContainerAllocateRequest(devices_ids=ids)])
    async with connect(plugin.endpoint) as channel:
        reply = await rpc.DevicePluginStub(channel).Allocate(request, timeout=CALL_TIMEOUT_S)
    if not reply.container_responses:
        raise PluginError("the plugin's response has no containers")
    return reply.container_responses[0].SerializeToString()


def _load(file: Path) -> _Checkpoint:
    try:
        return msgspec.json.decode(file.read_bytes(), type=_Checkpoint)
    except FileNotFoundError:
        return _Checkpoint()
    except msgspec.DecodeError as error:
        log.warning("%s is damaged (%s): delete the pods that have devices", file, error)
        return _Checkpoint()
