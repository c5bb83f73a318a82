"""Names the data in hostPath volumes, for `wherry status` and `wherry volume backup --all`."""

import asyncio
from random import Random
from typing import Final

from wherry.api import kinds
from wherry.api.objects.storage import PersistentVolume
from wherry.api.volumes.host_paths import HostPathPod, without_saved, written_paths
from wherry.client.api import Api
from wherry.client.informer import Informer

_MAX_NAMED: Final = 5


class HostPathReport:
    """Watches which paths pods write to."""

    def __init__(self, api: Api, rng: Random) -> None:
        self._pods = Informer(api, kinds.POD, HostPathPod, rng=rng)
        self._volumes = Informer(api, kinds.PERSISTENT_VOLUME, PersistentVolume, rng=rng)

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._pods.run())
            tasks.create_task(self._volumes.run())

    def lines(self) -> list[str]:
        """Return a sentence for each of the first few places, with one pod that writes there."""
        found: dict[tuple[str, str], str] = {}
        for _, pod in sorted(self._pods.items.items()):
            meta = pod.metadata
            node = pod.spec.node_name
            paths = written_paths(pod, meta.namespace) if node else []
            for path in without_saved(paths, self._volumes.values()) if paths else ():
                found.setdefault(
                    (node, path),
                    f"{path} on node {node} is in no backup, because pod {meta.key} mounts it as "
                    f"a hostPath: see 'wherry why pod/{meta.name} -n {meta.namespace}'",
                )
        lines = list(found.values())
        if len(lines) > _MAX_NAMED:
            lines[_MAX_NAMED:] = [f"so are {len(lines) - _MAX_NAMED} more: see 'wherry why -A'"]
        return lines

    def problem(self) -> str | None:
        return ". ".join(self.lines()) or None
