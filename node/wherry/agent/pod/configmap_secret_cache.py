"""Watches the ConfigMaps and Secrets that pods of this node refer to, one by one.

One watch for each object, as the kubelet does: the Node authorizer allows no more, and a change
reaches the pod at once. While no master answers, the last version seen is used, from memory or from
the checkpoint.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Final, Generic, TypeVar

from wherry.agent.pod.checkpoint import Checkpoint
from wherry.agent.spec.environment import ReferencedObjects
from wherry.agent.spec.views import ConfigMap, Secret
from wherry.agent.storage.projection import ReferencedNames
from wherry.api.errors import UnavailableError
from wherry.api.kinds import CONFIG_MAP, SECRET, Kind
from wherry.client.api import Api
from wherry.client.informer import Informer

FIRST_ANSWER_S: Final = 3.0
"""How long to wait, once, for an object's first list before the checkpoint is used."""

T = TypeVar("T", ConfigMap, Secret)


@dataclass(slots=True)
class _WatchedObject(Generic[T]):
    informer: Informer[T]
    task: "asyncio.Task[None]"
    holders: set[str] = field(default_factory=set)
    waited: bool = False


class ReferenceCache:
    """The ConfigMaps and Secrets that the node's pods refer to.

    Args:
        api: The API server.
        checkpoint: Keeps the objects for a start without masters.
        rng: Jitter.
        changed: Called with a pod's uid when an object that it holds has changed.
    """

    def __init__(
        self,
        api: Api,
        checkpoint: Checkpoint,
        rng: Random,
        changed: Callable[[str], None],
    ) -> None:
        self._api = api
        self._checkpoint = checkpoint
        self._rng = rng
        self._changed = changed
        self._config_maps: dict[str, _WatchedObject[ConfigMap]] = {}
        self._secrets: dict[str, _WatchedObject[Secret]] = {}
        self._tasks: asyncio.TaskGroup | None = None
        self._unsaved: dict[tuple[type, str], ConfigMap | Secret] = {}
        self._arrived = asyncio.Event()

    async def run(self) -> None:
        """Run the ConfigMap and Secret watches and checkpoint their objects, until cancelled."""
        async with asyncio.TaskGroup() as self._tasks:
            while True:
                await self._arrived.wait()
                self._arrived.clear()
                while self._unsaved:
                    await self._checkpoint.save_object(self._unsaved.pop(next(iter(self._unsaved))))

    async def references(
        self, uid: str, namespace: str, wanted: ReferencedNames
    ) -> ReferencedObjects:
        """Return the `wanted` ConfigMaps and Secrets of pod `uid`; watch them until `release`.

        Raises:
            UnavailableError: no master answers, and an object was never seen.
        """
        maps = {}
        for name in sorted(wanted.config_maps):
            held = self._ensure_watch(
                self._config_maps, CONFIG_MAP, ConfigMap, namespace, name, uid
            )
            found = await self._wait_for_object(held, f"{namespace}/{name}")
            if found is None and not held.informer.synced.is_set():
                found = await self._checkpoint.load_config_map(namespace, name)
                _require_synced(found, CONFIG_MAP, name)
            if found is not None:
                maps[name] = found
        secrets = {}
        for name in sorted(wanted.secrets):
            kept = self._ensure_watch(self._secrets, SECRET, Secret, namespace, name, uid)
            secret = await self._wait_for_object(kept, f"{namespace}/{name}")
            if secret is None and not kept.informer.synced.is_set():
                secret = await self._checkpoint.load_secret(namespace, name)
                _require_synced(secret, SECRET, name)
            if secret is not None:
                secrets[name] = secret
        return ReferencedObjects(maps, secrets)

    def _ensure_watch(
        self,
        table: dict[str, _WatchedObject[T]],
        kind: Kind,
        view: type[T],
        namespace: str,
        name: str,
        uid: str,
    ) -> _WatchedObject[T]:
        key = f"{namespace}/{name}"
        held = table.get(key)
        if held is None:
            if self._tasks is None:
                raise RuntimeError("ReferenceCache.run() is not running")
            informer = Informer(
                self._api,
                kind,
                view,
                namespace=namespace,
                fields=f"metadata.name={name}",
                rng=self._rng,
            )
            informer.add_listener(lambda _, new: self._on_object_changed(table, key, new))
            held = _WatchedObject(informer, self._tasks.create_task(informer.run()))
            table[key] = held
        held.holders.add(uid)
        return held

    def _on_object_changed(
        self, table: dict[str, _WatchedObject[T]], key: str, new: T | None
    ) -> None:
        held = table.get(key)
        if new is not None and held is not None:
            self._unsaved[type(new), key] = new
            self._arrived.set()
        # The holders get the first list as the answer that they wait for.
        if held is not None and (held.waited or held.informer.synced.is_set()):
            for uid in held.holders:
                self._changed(uid)

    @staticmethod
    async def _wait_for_object(held: _WatchedObject[T], key: str) -> T | None:
        try:
            async with asyncio.timeout(0 if held.waited else FIRST_ANSWER_S):
                await held.informer.synced.wait()
        except TimeoutError:
            held.waited = True
            return None
        return held.informer.get(key)

    async def release(self, uid: str) -> None:
        """Stop watching the ConfigMaps and Secrets that only pod `uid` refers to."""
        await self._release(self._config_maps, ConfigMap, uid)
        await self._release(self._secrets, Secret, uid)

    async def _release(
        self, table: dict[str, _WatchedObject[T]], view: type[ConfigMap] | type[Secret], uid: str
    ) -> None:
        for key, held in list(table.items()):
            held.holders.discard(uid)
            if not held.holders and table.get(key) is held:  # another pod may have ended meanwhile
                held.task.cancel()
                del table[key]
                self._unsaved.pop((view, key), None)
                await self._checkpoint.forget_object(view, key)


def _require_synced(found: ConfigMap | Secret | None, kind: Kind, name: str) -> None:
    if found is None:
        raise UnavailableError(
            f'failed to sync {kind.kind.lower()} cache for "{name}": '
            "timed out waiting for the condition"
        )
