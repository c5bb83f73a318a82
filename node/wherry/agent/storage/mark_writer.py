"""Marks a node's superseded directories when the provisioner orders that by a Node annotation.

`wherry.api.volumes.superseded` has the protocol.
"""

import asyncio
import logging
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import orjson

from wherry.agent.storage.lost_volumes import LostVolumeGuard
from wherry.agent.storage.projection import MountError
from wherry.api import local_path
from wherry.api.errors import WherryError
from wherry.api.kinds import NODE
from wherry.api.objects import Node
from wherry.api.volumes.superseded import ORDER, Arrival, Mark, parse_order, with_prefix
from wherry.client.api import Api
from wherry.client.informer import Informer
from wherry.process.failure_log import FailureLogger

log = logging.getLogger(__name__)
_RETRY_S: Final = 5.0


class MarkWriter:
    """Writes the marks of the nodes in `guards`; the caller runs the informer `nodes`."""

    def __init__(
        self, api: Api, nodes: Informer[Node], guards: Mapping[str, LostVolumeGuard]
    ) -> None:
        self._api = api
        self._nodes = nodes
        self._guards = guards
        self._due = asyncio.Event()
        self.trouble = FailureLogger(log, "superseded directories can be marked again")
        nodes.add_listener(lambda _, new: self._node_changed(new))
        nodes.add_relist_listener(self._node_changed)

    def _node_changed(self, node: Node | None) -> None:
        if node is not None and node.metadata.name in self._guards and _open_orders(node):
            self._due.set()

    async def run(self) -> None:
        """Write and confirm each mark that is ordered, until cancelled."""
        while True:
            self._due.clear()
            delay_s = None
            try:
                for name, guard in self._guards.items():
                    for key, order in _open_orders(self._nodes.get(name)).items():
                        await self._obey(guard, key, order)
                self.trouble.record_success()
            except (WherryError, OSError) as error:
                self.trouble.record_failure(f"a superseded directory is not marked: {error}")
                delay_s = _RETRY_S
            with suppress(TimeoutError):
                async with asyncio.timeout(delay_s):
                    await self._due.wait()

    async def _obey(self, guard: LostVolumeGuard, key: str, order: Mark | Arrival) -> None:
        kept = guard.survey.directories.kept
        if disk := await guard.unmounted_disk(kept.root):
            raise MountError(f"mount the disk of the volumes at {disk}")
        if isinstance(order, Mark):
            await kept.mark_superseded(order)
        elif volume := await guard.survey.read_volume(order.volume):
            await guard.survey.find_files(volume)
        patch = {"metadata": {"annotations": {key: local_path.DONE}}}
        await self._api.patch(NODE, kept.node, orjson.dumps(patch))


def _open_orders(node: Node | None) -> dict[str, Mark | Arrival]:
    orders = with_prefix(node.metadata.annotations, ORDER) if node else {}
    return {key: order for key, text in orders.items() if (order := parse_order(text))}
