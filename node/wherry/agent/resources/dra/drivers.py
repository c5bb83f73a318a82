"""The DRA drivers that have registered with this node, and the calls to them.

A driver that is killed leaves its socket file behind, and so stays registered. The agent therefore
keeps a connection to each instance, and calls one that answers.

The scheduler would go on allocating the devices of a driver that is dead or was uninstalled, so the
agent deletes its ResourceSlices. It waits 30 s first, which is enough for a restart or an update.
Source: the kubelet's `cm/dra/plugin`.
"""

import asyncio
import contextlib
import logging
from dataclasses import dataclass
from typing import Any, Final

import grpc
import msgspec

from wherry.agent.plugins.registration_watcher import PluginInfo
from wherry.api.errors import StatusError, UnavailableError
from wherry.api.kinds import RESOURCE_SLICE
from wherry.api.objects import ObjectReference
from wherry.api.objects.resource_slice import ResourceSlice
from wherry.client.api import Api
from wherry.client.plugin import PluginError, connect
from wherry.wire.dra import dra_pb2 as pb

log = logging.getLogger(__name__)
WIPE_AFTER_S: Final = 30.0
_CALL_TIMEOUT_S: Final = 45.0
_SERVICES: Final = ("v1.DRAPlugin", "v1beta1.DRAPlugin")
_RECONNECT_S: Final = 1.0
_CONNECT_TIMEOUT_S: Final = 5.0


@dataclass(eq=False, slots=True)
class _Instance:
    plugin: PluginInfo
    connected: bool = True  # it has just answered the registration


class DraDrivers:
    """The DRA drivers registered on this node; the `PluginHandler` for the type DRAPlugin.

    Failed calls raise `PluginError`.
    """

    def __init__(self, api: Api, node: str) -> None:
        self._api = api
        self._node = node
        self._instances: list[_Instance] = []
        self._instances_changed = asyncio.Event()
        self._lost_at: dict[str, float] = {}
        """When each driver lost its last connected instance, until its slices are deleted."""
        self._lost = asyncio.Event()

    async def register(self, plugin: PluginInfo) -> None:
        """Add a driver; during its update two instances run, and the newer one is called."""
        if set(plugin.versions).isdisjoint(_SERVICES):
            raise PluginError(f"the driver has none of the services {', '.join(_SERVICES)}")
        self._instances.append(_Instance(plugin))
        self._instances_changed.set()

    def deregister(self, plugin: PluginInfo) -> None:
        """Remove an instance of a driver."""
        instance = next(each for each in self._instances if each.plugin == plugin)
        self._instances.remove(instance)
        self._mark_disconnected(instance)
        self._instances_changed.set()

    def _mark_disconnected(self, instance: _Instance) -> None:
        if instance.connected:
            instance.connected = False
            self._lost_at[instance.plugin.name] = asyncio.get_running_loop().time()
            self._lost.set()

    def find(self, driver: str) -> PluginInfo:
        """Return the newest connected instance of a driver, or else its newest."""
        own = [each for each in self._instances if each.plugin.name == driver]
        if not own:
            raise PluginError(f"DRA driver {driver} is not registered")
        connected = [each for each in own if each.connected]
        return (connected or own)[-1].plugin

    async def prepare(self, driver: str, claim: ObjectReference) -> list[pb.Device]:
        """Call the driver's NodePrepareResources for `claim`, and return the prepared devices.

        The driver reads the claim's allocation itself.
        """
        return list((await self._call(driver, "NodePrepareResources", claim)).devices)

    async def unprepare(self, driver: str, claim: ObjectReference) -> None:
        """Call the driver's NodeUnprepareResources for `claim`, even after a failed `prepare`."""
        await self._call(driver, "NodeUnprepareResources", claim)

    async def _call(self, driver: str, method: str, claim: ObjectReference) -> Any:
        """Call `method` on a DRA driver, and return its result for `claim`.

        No generated stub is used, since a stub would fit only one of v1 and v1beta1.
        """
        plugin = self.find(driver)
        service = next(each for each in _SERVICES if each in plugin.versions)
        request = getattr(pb, f"{method}Request")
        response = getattr(pb, f"{method}Response")
        named = pb.Claim(namespace=claim.namespace, name=claim.name, uid=claim.uid)
        async with connect(plugin.endpoint) as channel:
            path = f"/k8s.io.kubelet.pkg.apis.dra.{service}/{method}"
            call = channel.unary_unary(path, request.SerializeToString, response.FromString)
            answer = await call(request(claims=[named]), timeout=_CALL_TIMEOUT_S)
        result = answer.claims.get(claim.uid)
        if result is None or result.error:
            why = "the driver's response omits it" if result is None else result.error
            raise PluginError(f"{method} failed for ResourceClaim {claim.name}: {why}")
        return result

    async def run(self) -> None:
        """Watch the drivers' instances, and delete the slices of lost drivers, until cancelled."""
        monitors: dict[_Instance, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._delete_slices_of_lost_drivers())
            while True:
                self._instances_changed.clear()
                for instance in monitors.keys() - self._instances:
                    monitors.pop(instance).cancel()
                for instance in self._instances - monitors.keys():
                    monitors[instance] = tasks.create_task(self._monitor_connection(instance))
                await self._instances_changed.wait()

    async def _monitor_connection(self, instance: _Instance) -> None:
        while True:
            async with connect(instance.plugin.endpoint) as channel:
                if await _becomes_ready(channel):
                    instance.connected = True
                    await channel.wait_for_state_change(grpc.ChannelConnectivity.READY)
            self._mark_disconnected(instance)
            await asyncio.sleep(_RECONNECT_S)

    async def _delete_slices_of_lost_drivers(self) -> None:
        """Delete a driver's slices 30 s after its loss, or after the start if it never connects."""
        now = asyncio.get_running_loop().time
        await asyncio.sleep(WIPE_AFTER_S)
        while True:
            self._lost.clear()
            due = {name: at for name, at in self._lost_at.items() if now() >= at + WIPE_AFTER_S}
            try:
                await self._delete_slices(spared=self._lost_at.keys() - due)
            except (StatusError, UnavailableError) as error:
                log.debug("ResourceSlices of absent drivers are not deleted yet: %s", error)
                await asyncio.sleep(WIPE_AFTER_S)
                continue
            self._lost_at = {name: at for name, at in self._lost_at.items() if due.get(name) != at}
            if not self._lost_at:
                await self._lost.wait()
            await asyncio.sleep(min(self._lost_at.values()) + WIPE_AFTER_S - now())

    async def _delete_slices(self, spared: set[str]) -> None:
        """Delete the node's slices, except those of connected drivers and of the `spared` ones."""
        page = await self._api.list(RESOURCE_SLICE, fields=f"spec.nodeName={self._node}")
        for each in (msgspec.json.decode(raw, type=ResourceSlice) for raw in page.items):
            connected = {i.plugin.name for i in self._instances if i.connected}
            if each.spec.driver not in connected | spared:
                await self._api.delete(RESOURCE_SLICE, each.metadata.name, uid=each.metadata.uid)


async def _becomes_ready(channel: grpc.aio.Channel) -> bool:
    """Connect the channel once, and tell whether the driver has answered."""
    pending = (grpc.ChannelConnectivity.IDLE, grpc.ChannelConnectivity.CONNECTING)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(_CONNECT_TIMEOUT_S):
            while (state := channel.get_state(try_to_connect=True)) in pending:
                await channel.wait_for_state_change(state)
    return channel.get_state() is grpc.ChannelConnectivity.READY
