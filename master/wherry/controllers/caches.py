"""The informers that all controllers share, one for each kind."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from random import Random
from typing import Any, Final

from wherry.api.kinds import CUSTOM_RESOURCE_DEFINITION, Kind
from wherry.client.api import Api
from wherry.client.informer import Informer, Listener
from wherry.controllers.custom_kinds import (
    EVERY_CUSTOM_KIND,
    GROUP_KIND,
    CustomObject,
    Definition,
    group_kind_index,
)
from wherry.controllers.framework import Index
from wherry.controllers.views import view_of

_CUSTOM_SYNC_S: Final = 5.0
"""How long controllers wait for custom kinds. A conversion webhook may need them to start, and
during an upgrade an API server may have no CustomResourceDefinitions yet."""


class InformerSet:
    """Informers by kind; made on demand before `run`, those of custom kinds as these come and go."""

    def __init__(self, api: Api, rng: Random) -> None:
        self._api = api
        self._rng = rng
        self._informers: dict[Kind, Informer[Any]] = {}
        self._indices: set[tuple[Kind, str]] = set()
        self._custom: dict[Kind, asyncio.Task[None]] = {}
        self._custom_listeners: list[Listener[Any]] = []
        self._tasks = asyncio.TaskGroup()

    def want(self, kind: Kind) -> Informer[Any]:
        """Return the informer of `kind`, making it if nobody asked before."""
        if kind not in self._informers:
            self._informers[kind] = Informer(self._api, kind, view_of(kind), rng=self._rng)
            if kind == CUSTOM_RESOURCE_DEFINITION:
                self._informers[kind].add_index(GROUP_KIND, group_kind_index)
                self._informers[kind].add_listener(self._follow_definition)
        return self._informers[kind]

    def listen(self, kind: Kind, listener: Listener[Any]) -> None:
        """Call `listener(old, new)` at every change of a kind, or of `EVERY_CUSTOM_KIND`."""
        if kind == EVERY_CUSTOM_KIND:
            self.want(CUSTOM_RESOURCE_DEFINITION)
            self._custom_listeners.append(listener)
        else:
            self.want(kind).add_listener(listener)

    def _follow_definition(self, old: Definition | None, new: Definition | None) -> None:
        """Start, replace or stop the informer of a custom kind, and lose no deletion."""
        before, after = (None if each is None else each.served() for each in (old, new))
        if before == after or not self._custom_listeners:
            return
        known = {}
        if before is not None:
            self._custom.pop(before).cancel()
            known = self._informers.pop(before).items
        if after is not None:
            informer = self._informers[after] = Informer(
                self._api, after, CustomObject, rng=self._rng
            )
            informer.items = known  # its first list reports the differences
            informer.add_listener(self._custom_changed)
            self._custom[after] = self._start(informer)
        elif new is None:  # its objects went first, but their events may come second
            for obj in known.values():
                self._custom_changed(obj, None)

    def _custom_changed(self, old: CustomObject | None, new: CustomObject | None) -> None:
        for listener in self._custom_listeners:
            listener(old, new)

    def want_index(self, index: Index) -> None:
        """Keep an index; asking twice is harmless."""
        if (index.kind, index.name) not in self._indices:
            self._indices.add((index.kind, index.name))
            self.want(index.kind).add_index(index.name, index.keys_of)

    def __getitem__(self, kind: Kind) -> Informer[Any]:
        return self._informers[kind]

    def __contains__(self, kind: object) -> bool:
        return kind in self._informers

    def __iter__(self) -> Iterator[Kind]:
        return iter(self._informers)

    @property
    def _required(self) -> list[Informer[Any]]:
        optional = {CUSTOM_RESOURCE_DEFINITION, *self._custom}
        return [informer for kind, informer in self._informers.items() if kind not in optional]

    @property
    def synced(self) -> bool:
        """Tell whether every built-in kind has been listed once."""
        return all(informer.synced.is_set() for informer in self._required)

    async def wait_synced(self) -> None:
        """Wait until every kind has been listed once; for custom kinds, not for long."""
        for informer in self._required:
            await informer.synced.wait()
        with suppress(TimeoutError):
            async with asyncio.timeout(_CUSTOM_SYNC_S):
                while late := [i for i in self._informers.values() if not i.synced.is_set()]:
                    await late[0].synced.wait()

    async def run(self) -> None:
        """Keep all copies current until cancelled."""
        async with self._tasks:
            for informer in self._informers.values():
                self._start(informer)

    def _start(self, informer: Informer[Any]) -> asyncio.Task[None]:
        return self._tasks.create_task(informer.run(), name=f"informer {informer.kind.qualified}")
