"""The node's part of the local-path provisioner; `wherry.api.local_path` has the protocol."""

import logging
from collections.abc import Collection, Mapping
from pathlib import Path
from random import Random
from typing import Final

import msgspec
import orjson

from wherry.agent.storage.directory_tree import make_world_writable_dir, remove_tree
from wherry.agent.storage.kept.volumes import KeptVolumes
from wherry.agent.storage.projection import MountError
from wherry.api import local_path
from wherry.api.errors import StatusError, UnavailableError
from wherry.api.kinds import NODE, PERSISTENT_VOLUME
from wherry.api.objects import Node
from wherry.api.objects.storage import PersistentVolume
from wherry.client.api import Api
from wherry.client.informer import Informer
from wherry.client.workqueue import WorkQueue

log = logging.getLogger(__name__)
MAX_RETRY_S: Final = 30.0


class LocalPathDirectories:
    """Creates and removes the directories of one node's local-path volumes.

    It touches only `<root>/<volume>[.<suffix>]`, whatever path a PersistentVolume names.
    """

    def __init__(self, kept: KeptVolumes) -> None:
        self.kept = kept
        self.root = kept.root

    def owns(self, volume: PersistentVolume) -> bool:
        """Tell whether `volume` is a local-path volume of this node.

        A volume counts only if its directory is directly in `root` and is named after it.
        """
        path = Path(local_path.path_of(volume))
        name = volume.metadata.name
        ours = local_path.owner(volume.metadata.annotations) == self.kept.node
        return ours and path.parent == self.root and name in (path.name, path.stem)

    def make(self, volume: PersistentVolume) -> None:
        """Make the directory, if the volume is one of this node's local-path volumes."""
        if self.owns(volume):
            self.root.mkdir(mode=0o700, parents=True, exist_ok=True)
            make_world_writable_dir(Path(local_path.path_of(volume)), durable=True)

    async def remove(self, volume: PersistentVolume) -> str:
        """Keep or delete a released local-path volume's directory; return `DONE`, or why not.

        The text is the node's answer to the provisioner.
        """
        if not self.owns(volume):
            return f"the volume is not one of those in {self.root}"
        if not volume.reclaimable:
            return "the volume is not released with the reclaim policy Delete"
        path = Path(local_path.path_of(volume))
        try:
            await self.kept.keep(volume)
            await self.kept.threads.call(path, remove_tree, path)
        except OSError as error:
            return f"cannot remove {path}: {error.strerror}"
        return local_path.DONE


class Reclaimer:
    """Deletes local-path volumes when the provisioner asks for that by a Node annotation.

    Args:
        api: The API server.
        nodes: An informer whose items include the nodes; the caller runs it.
        names: The nodes.
        directories: By node; a hollow node may have no files.
        rng: Jitter of retries.
    """

    def __init__(
        self,
        api: Api,
        nodes: Informer[Node],
        names: Collection[str],
        directories: Mapping[str, LocalPathDirectories],
        rng: Random,
    ) -> None:
        self._api = api
        self._nodes = nodes
        self._names = frozenset(names)
        self._directories = directories
        self._queue = WorkQueue(rng, most_delay_s=MAX_RETRY_S)
        nodes.add_listener(self._node_changed)
        # A restore of the store may take back an answer that the watch has not shown.
        nodes.add_relist_listener(lambda node: self._node_changed(None, node))

    def _node_changed(self, old: Node | None, new: Node | None) -> None:
        if new is not None and new.metadata.name in self._names:
            for volume in sorted(_requested_reclaims(new) - _requested_reclaims(old)):
                self._queue.add(f"{new.metadata.name}/{volume}")

    async def run(self) -> None:
        """Delete the volumes that the provisioner asks for and report back, until cancelled."""
        while True:
            key = await self._queue.get()
            try:
                await self._reclaim_and_report(*key.split("/"))
                self._queue.forget(key)
            except (UnavailableError, StatusError, MountError) as error:
                level = logging.DEBUG if self._queue.failures(key) else logging.WARNING
                log.log(level, "volume %s is not reclaimed yet: %s", key, error)
                self._queue.add_rate_limited(key)
            finally:
                self._queue.done(key)

    async def _reclaim_and_report(self, node: str, name: str) -> None:
        if name not in _requested_reclaims(self._nodes.get(node)):
            return
        answer = local_path.DONE
        if node in self._directories:
            raw = await self._api.get(PERSISTENT_VOLUME, name)
            volume = msgspec.json.decode(raw, type=PersistentVolume)
            answer = await self._directories[node].remove(volume)
        patch = {"metadata": {"annotations": {local_path.RECLAIM + name: answer}}}
        await self._api.patch(NODE, node, orjson.dumps(patch))


def _requested_reclaims(node: Node | None) -> set[str]:
    states = local_path.reclaims(node.metadata.annotations) if node is not None else {}
    return {volume for volume, state in states.items() if state == local_path.REQUESTED}
