"""The DRA drivers that have registered with this node, and the calls to them.

The scheduler would go on allocating the devices of a driver that was uninstalled, so the agent
deletes its ResourceSlices. It waits 30 s first, which is enough for a restart or an update.
"""

import asyncio
import contextlib
import logging
from typing import Any, Final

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


class DraDrivers:
    """The DRA drivers registered on this node; the `PluginHandler` for the type DRAPlugin.

    Failed calls raise `PluginError`.
    """

    def __init__(self, api: Api, node: str) -> None:
        self._api = api
        self._node = node
        self._plugins: list[PluginInfo] = []
        self._lost = asyncio.Event()

    async def register(self, plugin: PluginInfo) -> None:
        """Add a driver; during its update two instances run, and the newer one is called."""
        if set(plugin.versions).isdisjoint(_SERVICES):
            raise PluginError(f"the driver has none of the services {', '.join(_SERVICES)}")
        self._plugins.append(plugin)

    def deregister(self, plugin: PluginInfo) -> None:
        """Remove an instance of a driver."""
        self._plugins.remove(plugin)
        self._lost.set()

    def find(self, driver: str) -> PluginInfo:
        """Return the newest instance of a driver."""
        for plugin in reversed(self._plugins):
            if plugin.name == driver:
                return plugin
        raise PluginError(f"DRA driver {driver} is not registered")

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
        request, response = getattr(pb, f"{method}Request"), getattr(pb, f"{method}Response")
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
        """Delete the node's ResourceSlices of unregistered DRA drivers, until cancelled.

        That happens 30 s after the agent's start, and 30 s after each deregistration.
        """
        while True:
            self._lost.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(WIPE_AFTER_S):
                    await self._lost.wait()
                continue
            try:
                await self._delete_orphaned_slices()
            except (StatusError, UnavailableError) as error:
                log.debug("ResourceSlices of absent drivers are not deleted yet: %s", error)
            else:
                await self._lost.wait()

    async def _delete_orphaned_slices(self) -> None:
        page = await self._api.list(RESOURCE_SLICE, fields=f"spec.nodeName={self._node}")
        for each in (msgspec.json.decode(raw, type=ResourceSlice) for raw in page.items):
            if all(plugin.name != each.spec.driver for plugin in self._plugins):
                await self._api.delete(RESOURCE_SLICE, each.metadata.name, uid=each.metadata.uid)
