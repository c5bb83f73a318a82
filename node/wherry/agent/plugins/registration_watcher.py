"""Registers the plugins that put a socket below `<root>/plugins_registry`.

    a new socket -> GetInfo -> the handler of its type -> NotifyRegistrationStatus
    a socket that is gone or replaced -> the handler's `deregister`

Source: the kubelet's `pluginmanager`.
"""

import asyncio
import contextlib
import logging
import os
import stat
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Protocol

from wherry.api.errors import WherryError
from wherry.client.backoff import Backoff
from wherry.client.plugin import PluginError, connect
from wherry.wire.pluginregistration import registration_pb2 as pb
from wherry.wire.pluginregistration import registration_pb2_grpc as rpc

log = logging.getLogger(__name__)
SCAN_S: Final = 1.0
CALL_TIMEOUT_S: Final = 10.0
MAX_RETRY_S: Final = 60.0

_Socket = tuple[str, int, int]
"""Path, inode and time of modification: a restarted plugin has a new socket at the old path."""


@dataclass(frozen=True, slots=True)
class PluginInfo:
    """A kubelet plugin's answer to GetInfo; `endpoint` is the socket of its service."""

    name: str
    endpoint: str
    versions: tuple[str, ...]


class PluginHandler(Protocol):
    """Accepts the registrations of one type of kubelet plugin, such as CSI or DRA drivers."""

    async def register(self, plugin: PluginInfo) -> None:
        """Begin to use a plugin.

        Raises:
            WherryError: the plugin is told the message, and is asked again later.
        """
        ...

    def deregister(self, plugin: PluginInfo) -> None:
        """Stop using a plugin; another of the same name may have registered meanwhile."""
        ...


class PluginWatcher:
    """Registers kubelet plugins as their sockets appear in `<root>/plugins_registry`.

    `handlers` is keyed by plugin type, such as `CSIPlugin` or `DRAPlugin`.
    """

    def __init__(self, root: Path, handlers: Mapping[str, PluginHandler]) -> None:
        self._directory = root / "plugins_registry"
        self._handlers = handlers
        try:
            for name in ("plugins_registry", "plugins", "pods"):  # drivers mount them as hostPaths
                (root / name).mkdir(mode=0o750, parents=True, exist_ok=True)
        except OSError as error:
            log.warning("no plugin can register: %s; choose another --kubelet-dir", error)

    async def run(self) -> None:
        """Register each plugin whose socket appears, and deregister it when the socket goes."""
        known: dict[_Socket, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as tasks:
            while True:
                found = _find_sockets(self._directory)
                for socket in known.keys() - found:
                    known.pop(socket).cancel()
                for socket in found - known.keys():
                    known[socket] = tasks.create_task(self._keep_registered(socket[0]))
                await asyncio.sleep(SCAN_S)

    async def _keep_registered(self, path: str) -> None:
        backoff = Backoff(None, first_s=SCAN_S, most_s=MAX_RETRY_S)
        while True:
            try:
                with contextlib.ExitStack() as undo:
                    await self._register(path, undo)
                    await asyncio.Event().wait()
            except WherryError as error:
                log.warning("plugin at %r is not registered: %s", path, error)
            await asyncio.sleep(backoff.next_s())

    async def _register(self, path: str, undo: contextlib.ExitStack) -> None:
        async with connect(path) as channel:
            stub = rpc.RegistrationStub(channel)
            info = await stub.GetInfo(pb.InfoRequest(), timeout=CALL_TIMEOUT_S)
            plugin = PluginInfo(info.name, info.endpoint or path, tuple(info.supported_versions))
            refusal = f"no handler registered for plugin type: {info.type}"
            if (handler := self._handlers.get(info.type)) is not None:
                try:
                    await handler.register(plugin)
                except WherryError as error:
                    refusal = f"plugin registration failed with err: {error}"
                else:
                    refusal = ""
                    undo.callback(handler.deregister, plugin)
            status = pb.RegistrationStatus(plugin_registered=not refusal, error=refusal)
            await stub.NotifyRegistrationStatus(status, timeout=CALL_TIMEOUT_S)
        if refusal:
            raise PluginError(refusal)
        log.info("registered %s %r", info.type, plugin.name)


def _find_sockets(directory: Path) -> set[_Socket]:
    found = set()
    for folder, _, names in os.walk(directory):
        for path in (Path(folder, name) for name in names if not name.startswith(".")):
            with contextlib.suppress(OSError):  # removed since it was listed
                status = path.stat()
                if stat.S_ISSOCK(status.st_mode):
                    found.add((str(path), status.st_ino, status.st_mtime_ns))
    return found
