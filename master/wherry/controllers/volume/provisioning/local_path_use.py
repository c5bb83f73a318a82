"""Moves the agents' reports that a volume has a directory from their Nodes to the volumes. Pure.

An agent may not write PersistentVolumes; `wherry.api.local_path` has the protocol.
"""

from collections.abc import Iterable
from typing import Any

from wherry.api import local_path
from wherry.api.kinds import NODE
from wherry.api.kinds import PERSISTENT_VOLUME as VOLUME
from wherry.control.framework import Caches, Environment, Patch, Result, Source
from wherry.control.guarded import patch


def _reported_volumes(node: Any) -> list[str]:
    keys = node.metadata.annotations if node is not None else ()
    return [k.removeprefix(local_path.REPORTED) for k in keys if k.startswith(local_path.REPORTED)]


def _node_keys_with_reports(_caches: Caches, _old: Any, new: Any) -> Iterable[str]:
    return (new.metadata.name,) if _reported_volumes(new) else ()


def _owner_node_keys(_caches: Caches, old: Any, new: Any) -> Iterable[str]:
    return filter(None, [local_path.owner((new or old).metadata.annotations)])


class UseRecorder:
    """Marks reported volumes as used, and removes a report once its volume shows the mark."""

    indices = ()
    sources = (Source(NODE, _node_keys_with_reports), Source(VOLUME, _owner_node_keys))

    def __init__(self, name: str) -> None:
        self.name = f"{name}-use"

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Handle the reports of the Node `key`; a node cannot mark another one's volumes."""
        actions = []
        finished = []
        for name in _reported_volumes(env.caches[NODE].get(key)):
            volume = env.caches[VOLUME].get(name) or await env.fetch(VOLUME, name)
            notes = volume.metadata.annotations if volume is not None else {}
            if volume is None or local_path.owner(notes) != key or local_path.USED in notes:
                finished.append(name)
            else:
                mark = {"metadata": {"annotations": {local_path.USED: "true"}}}
                actions.append(patch(VOLUME, volume.metadata, mark))
        if finished:
            removed = {local_path.REPORTED + name: None for name in finished}
            actions.append(Patch(NODE, "", key, {"metadata": {"annotations": removed}}))
        return Result(actions)
