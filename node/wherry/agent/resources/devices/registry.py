"""The device plugins of a node, and the devices that they list.

    plugin --Register--> kubelet.sock        agent --ListAndWatch--> the plugin's socket beside it

A starting agent deletes all sockets in the directory, which tells plugins to register again. The
devices of a plugin that is gone count as unhealthy, and leave the node's capacity after five
minutes.
"""

import asyncio
import errno
import logging
import re
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import grpc.aio

from wherry.agent.resources.allocatable import is_extended
from wherry.client.plugin import PluginError, connect
from wherry.process.failure_log import FailureLogger
from wherry.wire.deviceplugin import deviceplugin_pb2 as pb
from wherry.wire.deviceplugin import deviceplugin_pb2_grpc as rpc

log = logging.getLogger(__name__)
_DISK_RETRY_S: Final = 10.0
VERSION: Final = "v1beta1"
CALL_TIMEOUT_S: Final = 30.0
GONE_S: Final = 300.0
_NAME: Final = re.compile(r"[a-z0-9]([-a-z0-9.]{0,242}[a-z0-9])?/[^\W_]([-.\w]{0,61}[^\W_])?", re.A)


@dataclass(slots=True)
class DevicePlugin:
    """A registered device plugin; `listed` and `healthy` are the ids of its devices."""

    endpoint: str = ""
    options: pb.DevicePluginOptions = field(default_factory=pb.DevicePluginOptions)
    listed: frozenset[str] = frozenset()
    healthy: frozenset[str] = frozenset()


class DeviceRegistry(rpc.RegistrationServicer):
    """Serves device plugin registration on `kubelet.sock`; `plugins` is by resource name.

    `registered` is called before a new plugin's devices are counted.
    """

    def __init__(self, directory: Path, registered: Callable[[], None]) -> None:
        self._directory = directory.absolute()
        self._registered = registered
        self._requests = asyncio.Queue[pb.RegisterRequest]()
        self.plugins: dict[str, DevicePlugin] = {}

    async def run(self) -> None:
        """Accept and watch device plugins until cancelled.

        If the socket cannot be created, log a warning and return; the node works without plugins.
        """
        server = grpc.aio.server()
        rpc.add_RegistrationServicer_to_server(self, server)
        try:
            await self._clear_when_writable()
            server.add_insecure_port(f"unix:{self._directory}/kubelet.sock")
        except (OSError, RuntimeError) as error:
            log.warning("device plugins cannot register: %s; see --kubelet-dir", error)
            return
        watches: dict[str, asyncio.Task[None]] = {}
        starting = asyncio.ensure_future(server.start())
        try:
            await asyncio.shield(starting)  # gRPC cannot stop a server whose start was cancelled
            async with asyncio.TaskGroup() as tasks:
                while True:
                    request = await self._requests.get()
                    if earlier := watches.get(request.resource_name):
                        earlier.cancel()
                    watches[request.resource_name] = tasks.create_task(
                        self._watch_plugin_devices(request)
                    )
        finally:
            await starting
            await server.stop(None)

    async def _clear_when_writable(self) -> None:
        trouble = FailureLogger(log, "device plugins can register again")
        while True:
            try:
                await asyncio.to_thread(self._remove_stale_sockets)
            except OSError as error:
                if error.errno not in (errno.ENOSPC, errno.EDQUOT, errno.EROFS):
                    raise
                trouble.record_failure(
                    f"device plugins cannot register until the disk is writable: {error}"
                )
                await asyncio.sleep(_DISK_RETRY_S)
            else:
                trouble.record_success()
                return

    def _remove_stale_sockets(self) -> None:
        self._directory.mkdir(0o750, parents=True, exist_ok=True)
        for path in self._directory.iterdir():
            if path.is_socket():
                path.unlink(missing_ok=True)

    async def Register(self, request: pb.RegisterRequest, context: Any) -> pb.Empty:  # noqa: N802
        """Accept a device plugin, replacing an earlier plugin for the same resource name."""
        if problem := _registration_problem(request):
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, problem)
        self._requests.put_nowait(request)
        return pb.Empty()

    async def _watch_plugin_devices(self, request: pb.RegisterRequest) -> None:
        name = request.resource_name
        plugin = self.plugins[name] = DevicePlugin(str(self._directory / request.endpoint))
        try:
            self._registered()
            async with connect(plugin.endpoint) as channel:
                stub = rpc.DevicePluginStub(channel)
                plugin.options = await stub.GetDevicePluginOptions(
                    pb.Empty(), timeout=CALL_TIMEOUT_S, wait_for_ready=True
                )
                log.info("device plugin of %s registered", name)
                async for reply in stub.ListAndWatch(pb.Empty()):
                    plugin.listed = frozenset(d.ID for d in reply.devices)
                    plugin.healthy = frozenset(d.ID for d in reply.devices if d.health == "Healthy")
        except (PluginError, OSError) as error:
            log.warning("device plugin of %s: %s", name, error)
        plugin.healthy = frozenset()
        await asyncio.sleep(GONE_S)
        plugin.listed = frozenset()


def _registration_problem(request: pb.RegisterRequest) -> str:
    if request.version != VERSION:
        return (
            f'requested API version "{request.version}" is not supported by kubelet. '
            f'Supported version is ["{VERSION}"]'
        )
    if not _NAME.fullmatch(request.resource_name) or not is_extended(request.resource_name):
        return f'the ResourceName "{request.resource_name}" is invalid'
    if not request.endpoint or "/" in request.endpoint:
        return "the endpoint must be the name of a socket beside kubelet.sock"
    return ""
