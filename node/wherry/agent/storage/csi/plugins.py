"""The CSI drivers that have registered with this node, and their entries in the API.

The CSINode lists the drivers, the Node's labels have their topology, and its `status.volumesInUse`
keeps the attach-detach controller from detaching a mounted volume.
"""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Callable, Collection
from dataclasses import dataclass
from typing import Any, Final

import msgspec
import orjson

from wherry.agent.plugins.registration_watcher import PluginInfo
from wherry.api.errors import NotFoundError, StatusError, UnavailableError
from wherry.api.kinds import CSI_DRIVER, CSI_NODE, NODE
from wherry.api.objects import Node
from wherry.api.objects.csi import CSIDriver, CSIDriverSpec
from wherry.client.api import Api
from wherry.client.csi import CALL_TIMEOUT_S
from wherry.client.informer import Informer
from wherry.client.plugin import PluginError, connect
from wherry.wire.csi import csi_pb2 as pb
from wherry.wire.csi import csi_pb2_grpc as rpc

log = logging.getLogger(__name__)
REGISTRATION_S: Final = 5.0
"""How long a mount waits for its driver, which registers anew after each start of the agent."""
RETRY_S: Final = 5.0
LEAST_UPDATE_S: Final = 10.0
"""The least `nodeAllocatableUpdatePeriodSeconds` that the API accepts."""
NODE_IDS: Final = "csi.volume.kubernetes.io/nodeid"


@dataclass(frozen=True, slots=True)
class NodePlugin:
    """A registered CSI driver; `can` holds its `NodeServiceCapability.RPC` values."""

    plugin: PluginInfo
    info: pb.NodeGetInfoResponse
    can: frozenset[int]

    @contextlib.asynccontextmanager
    async def connect_node_service(self) -> AsyncIterator["rpc.NodeAsyncStub"]:
        """Connect to the driver's Node service."""
        async with connect(self.plugin.endpoint) as channel:
            yield rpc.NodeStub(channel)


class CSIPlugins:
    """The CSI drivers registered on this node; the `PluginHandler` for the type `CSIPlugin`.

    Registration needs no API server.

    Args:
        api: The API server.
        node: The node's name.
        nodes: An informer whose items include the node; the caller runs it.
        in_use: Returns the unique names of the attached volumes that pods use.
    """

    def __init__(
        self, api: Api, node: str, nodes: Informer[Node], in_use: Callable[[], Collection[str]]
    ) -> None:
        self._api = api
        self._node = node
        self._nodes = nodes
        self._in_use = in_use
        self._registered: list[NodePlugin] = []
        self._arrived = asyncio.Condition()
        self._reporting = asyncio.Lock()
        self._drivers_outdated = True
        self._outdated = asyncio.Event()
        nodes.add_listener(self._node_changed)
        nodes.add_relist_listener(lambda _node: self._drivers_changed())

    async def register(self, plugin: PluginInfo) -> None:
        """Register a CSI driver, after checking its version and reading its node info.

        Raise `PluginError` for an unsupported version, an empty node id or a topology conflict.
        """
        if not any(v.removeprefix("v").partition(".")[0] == "1" for v in plugin.versions):
            raise PluginError(
                f"none of the versions specified {list(plugin.versions)} are supported"
            )
        async with connect(plugin.endpoint) as channel:
            stub = rpc.NodeStub(channel)
            info = await stub.NodeGetInfo(pb.Empty(), timeout=CALL_TIMEOUT_S)
            listed = await stub.NodeGetCapabilities(pb.Empty(), timeout=CALL_TIMEOUT_S)
        if not info.node_id:
            raise PluginError("error adding CSI driver node info: driverNodeID must not be empty")
        node = self._nodes.get(self._node)
        for key, value in info.accessible_topology.segments.items():
            if node is not None and (label := node.metadata.labels.get(key, value)) != value:
                raise PluginError(
                    f'detected topology value collision: driver reported "{key}":"{value}" '
                    f'but existing label is "{key}":"{label}"'
                )
        async with self._arrived:
            can = frozenset(each.rpc.type for each in listed.capabilities)
            self._registered.append(NodePlugin(plugin, info, can))
            self._arrived.notify_all()
        self._drivers_changed()

    def deregister(self, plugin: PluginInfo) -> None:
        """Forget a driver; its volumes stay mounted."""
        self._registered = [each for each in self._registered if each.plugin is not plugin]
        self._drivers_changed()

    def by_name(self) -> dict[str, NodePlugin]:
        """Return the registered CSI drivers by name; of two with one name, the later wins."""
        return {each.plugin.name: each for each in self._registered}

    async def get(self, name: str) -> NodePlugin:
        """Return the registered CSI driver `name`, waiting up to 5 s for its registration.

        Raises:
            PluginError: the driver has not registered.
        """
        try:
            async with asyncio.timeout(REGISTRATION_S), self._arrived:
                await self._arrived.wait_for(lambda: name in self.by_name())
                return self.by_name()[name]
        except TimeoutError:
            raise PluginError(
                f"driver name {name} not found in the list of registered CSI drivers"
            ) from None

    async def get_driver_spec(self, name: str) -> CSIDriverSpec:
        """Read a driver's CSIDriver; without one, return the defaults."""
        try:
            return msgspec.json.decode(await self._api.get(CSI_DRIVER, name), type=CSIDriver).spec
        except NotFoundError:
            return CSIDriverSpec()

    async def update_volume_limit(self, name: str) -> None:
        """Refresh a CSI driver's `max_volumes_per_node` by NodeGetInfo; on failure it stays."""
        if (old := self.by_name().get(name)) is None:
            return
        try:
            async with old.connect_node_service() as node:
                reply = await node.NodeGetInfo(pb.Empty(), timeout=CALL_TIMEOUT_S)
        except PluginError as error:
            log.warning("the volume limit of CSI driver %s is not updated: %s", name, error)
            return
        if old.info.max_volumes_per_node != reply.max_volumes_per_node:
            old.info.max_volumes_per_node = reply.max_volumes_per_node
            self._drivers_changed()

    async def poll_volume_limits(self) -> None:
        """Refresh CSI drivers' volume limits every `nodeAllocatableUpdatePeriodSeconds`."""
        waited_s: dict[str, float] = {}
        while True:
            async with self._arrived:
                await self._arrived.wait_for(self.by_name)
            await asyncio.sleep(LEAST_UPDATE_S)
            waited_s = {name: waited_s.get(name, 0) + LEAST_UPDATE_S for name in self.by_name()}
            for name in waited_s:
                with contextlib.suppress(UnavailableError, StatusError):
                    period_s = (
                        await self.get_driver_spec(name)
                    ).node_allocatable_update_period_seconds
                    if period_s and waited_s[name] >= period_s:
                        waited_s[name] = 0
                        await self.update_volume_limit(name)

    def _drivers_changed(self) -> None:
        self._drivers_outdated = True
        self._outdated.set()

    def _node_changed(self, old: Node | None, new: Node | None) -> None:
        if new is not None and (old is None or old.metadata.uid != new.metadata.uid):
            self._drivers_outdated = True
        self._outdated.set()

    def schedule_volumes_in_use(self) -> None:
        """Schedule an update of the Node's `status.volumesInUse`."""
        self._outdated.set()

    async def report_volumes_in_use(self) -> None:
        """Write the Node's `status.volumesInUse` now."""
        async with self._reporting:
            patch = {"status": {"volumesInUse": sorted(self._in_use()) or None}}
            await self._api.patch(NODE, self._node, orjson.dumps(patch), subresource="status")

    async def run(self) -> None:
        """Keep Node and CSINode up to date until cancelled."""
        said = ""
        self._drivers_changed()
        while True:
            await self._outdated.wait()
            self._outdated.clear()
            if (node := self._nodes.get(self._node)) is None:
                continue
            try:
                if set(node.status.volumes_in_use) != set(self._in_use()):
                    await self.report_volumes_in_use()
                if self._drivers_outdated:
                    self._drivers_outdated = False
                    await self._report_drivers(node)
            except (UnavailableError, StatusError) as error:
                if str(error) != said:
                    said = str(error)
                    log.warning("CSI drivers and volumes are not reported yet: %s", error)
                self._drivers_changed()
                await asyncio.sleep(RETRY_S)

    async def _report_drivers(self, node: Node) -> None:
        infos = {name: each.info for name, each in sorted(self.by_name().items())}
        if infos or NODE_IDS in node.metadata.annotations:
            ids = orjson.dumps({name: info.node_id for name, info in infos.items()}).decode()
            labels = {
                k: v for i in infos.values() for k, v in i.accessible_topology.segments.items()
            }
            meta = {"labels": labels, "annotations": {NODE_IDS: ids if infos else None}}
            await self._api.patch(NODE, self._node, orjson.dumps({"metadata": meta}))
        wanted = [_csi_node_driver_entry(name, info) for name, info in infos.items()]
        try:
            stored = orjson.loads(await self._api.get(CSI_NODE, self._node))
        except NotFoundError:
            await self._api.create(CSI_NODE, _render_csi_node(node, wanted))
            return
        # An entry is immutable but for its limit: one that has changed is removed first.
        listed = (stored.get("spec") or {}).get("drivers") or []
        kept = [
            entry
            for entry in listed
            if _without_allocatable(entry) in map(_without_allocatable, wanted)
        ]
        for entries in (wanted,) if kept == listed else (kept, wanted):
            await self._api.patch(CSI_NODE, self._node, _render_csi_node(node, entries))


def _csi_node_driver_entry(name: str, info: pb.NodeGetInfoResponse) -> dict[str, Any]:
    entry: dict[str, Any] = {"name": name, "nodeID": info.node_id}
    if info.accessible_topology.segments:
        entry["topologyKeys"] = sorted(info.accessible_topology.segments)
    if info.max_volumes_per_node > 0:
        entry["allocatable"] = {"count": min(info.max_volumes_per_node, 2**31 - 1)}
    return entry


def _without_allocatable(entry: dict[str, Any]) -> dict[str, Any]:
    return {field: value for field, value in entry.items() if value and field != "allocatable"}


def _render_csi_node(node: Node, drivers: list[dict[str, Any]]) -> bytes:
    name = node.metadata.name
    owner = {"apiVersion": "v1", "kind": "Node", "name": name, "uid": node.metadata.uid}
    meta = {"name": name, "ownerReferences": [owner]}
    return orjson.dumps({"metadata": meta, "spec": {"drivers": drivers}})
