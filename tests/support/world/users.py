"""The users of `world_soak`: they delete objects, and create them again under the same name at
once.
"""

import asyncio
import itertools
from collections.abc import Awaitable, Callable
from contextlib import suppress
from random import Random
from typing import Any, Final

import orjson

from support.apiserver.widgets import CRD, definition
from support.apiserver.widgets import V1 as WIDGET
from support.world.cluster import World
from support.world.owners import reference
from support.world.verdict import Json, Ledger, going
from wherry.api import kinds
from wherry.api.errors import (
    AlreadyExistsError,
    ConflictError,
    ForbiddenError,
    NotFoundError,
    StatusError,
    UnavailableError,
)
from wherry.api.kinds import Kind

HOME: Final = "default"
_CLAIM: Final = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
_NO_FINALIZERS: Final = {"metadata": {"finalizers": None}}
_REFUSALS: Final = (AlreadyExistsError, ConflictError, ForbiddenError, NotFoundError)


class User:
    """One client. A refusal ends what it is doing: another user may have deleted the definition."""

    def __init__(self, world: World, ledger: Ledger) -> None:
        self._api = world.client()
        self._ledger = ledger
        self._rng: Random = world.chance()

    async def _answer(self, call: Callable[[], Awaitable[bytes]]) -> Json:
        """Repeat a call until an API server has performed or refused it."""
        while True:
            try:
                answer: Json = orjson.loads(await call())
            except _REFUSALS:
                raise
            except (UnavailableError, StatusError):
                await asyncio.sleep(0.3)
            else:
                return answer

    async def _find(self, kind: Kind, name: str, namespace: str = "") -> Json | None:
        try:
            return await self._answer(lambda: self._api.get(kind, name, namespace))
        except NotFoundError:
            return None

    async def _create(self, kind: Kind, name: str, namespace: str = "", **obj: Any) -> Json:
        body = orjson.dumps({**obj, "metadata": {**obj.get("metadata", {}), "name": name}})
        try:
            made = await self._answer(lambda: self._api.create(kind, body, namespace))
        except AlreadyExistsError:  # the answer to an earlier attempt was lost
            return await self._answer(lambda: self._api.get(kind, name, namespace))
        self._ledger.acknowledged.append(made)
        return made

    async def _patch(self, kind: Kind, name: str, namespace: str, patch: Json) -> Json:
        body = orjson.dumps(patch)
        return await self._answer(lambda: self._api.patch(kind, name, body, namespace))

    async def _delete(self, kind: Kind, obj: Json, propagation: str = "Background") -> None:
        meta = obj["metadata"]
        self._ledger.asked.add(meta["uid"])
        where = kind, meta["name"], meta.get("namespace", "")
        with suppress(NotFoundError, ConflictError):
            await self._answer(
                lambda: self._api.delete(*where, uid=meta["uid"], propagation=propagation)
            )

    async def _remove(
        self, kind: Kind, name: str, namespace: str = "", propagation: str = "Background"
    ) -> None:
        """Delete an object if it is there, and return as soon as it is gone."""
        found = await self._find(kind, name, namespace)
        if found and not going(found):  # a second deletion would replace the propagation policy
            await self._delete(kind, found, propagation)
        for turn in itertools.count(1):
            if not await self._find(kind, name, namespace):
                return
            await asyncio.sleep(min(0.02 * turn, 0.5))

    async def _own(self, owner: Json, kind: Kind) -> None:
        name = f"{owner['metadata']['name']}-{self._rng.getrandbits(32):08x}"
        await self._create(kind, name, HOME, metadata={"ownerReferences": [reference(owner)]})

    async def write(self, name: str) -> None:
        """Count in a ConfigMap until cancelled."""
        await self._create(kinds.CONFIG_MAP, name, HOME)
        for count in itertools.count():
            answer = await self._patch(kinds.CONFIG_MAP, name, HOME, {"data": {"n": str(count)}})
            self._ledger.acknowledged.append(answer)
            await asyncio.sleep(self._rng.uniform(0.0, 2.0))

    async def remake_namespace(self, name: str) -> None:
        await self._remove(kinds.NAMESPACE, name)
        await self._create(kinds.NAMESPACE, name)
        with suppress(*_REFUSALS):
            await self._create(kinds.CONFIG_MAP, "data", name)
            await self._create(kinds.PERSISTENT_VOLUME_CLAIM, "data", name, spec=_CLAIM)
            await self._create(WIDGET, "data", name)

    async def remake_owner(self, kind: Kind, name: str) -> None:
        how = self._rng.choice(("Background", "Foreground", "Orphan"))
        with suppress(*_REFUSALS):
            await self._remove(kind, name, HOME, how)
            if kind == kinds.STATEFUL_SET:
                await self._create(kind, name, HOME, spec=_stateful_set(name))
                return
            owner = await self._create(kind, name, HOME)
            await self._own(owner, kinds.SECRET)
            await self._own(owner, WIDGET)

    async def remake_definition(self) -> None:
        """Half of the time an object holds the definition, whose finalizer is then removed by
        hand.
        """
        name = WIDGET.qualified
        if (found := await self._find(CRD, name)) and self._rng.random() < 0.5:
            with suppress(*_REFUSALS):
                held = {"finalizers": ["example.test/backup"]}
                await self._own(
                    await self._create(WIDGET, "held", HOME, metadata=held), kinds.SECRET
                )
                await self._delete(CRD, found)
                await asyncio.sleep(self._rng.choice((0.0, 0.5)))
                await self._patch(CRD, name, "", _NO_FINALIZERS)
        await self._release()
        await self._remove(CRD, name)
        await asyncio.sleep(self._rng.choice((0.0, 0.0, 2.0)))
        await self._create(CRD, name, spec=definition()["spec"])
        while not await self._serves_widgets():
            await asyncio.sleep(0.2)
        await self._release()

    async def _serves_widgets(self) -> bool:
        with suppress(UnavailableError, StatusError):
            await self._api.list(WIDGET, HOME, limit=1)
            return True
        return False

    async def _release(self) -> None:
        """Remove the finalizer of the object that holds the definition."""
        while found := await self._find(CRD, WIDGET.qualified):
            try:
                await self._patch(WIDGET, "held", HOME, _NO_FINALIZERS)
            except NotFoundError as error:
                if not error.name and not going(found):
                    await asyncio.sleep(0.2)  # this API server does not serve the kind yet
                    continue
            return


def _stateful_set(name: str) -> Json:
    """Return the spec of a set whose claims go with it."""
    return {
        "replicas": 1,
        "selector": {"matchLabels": {"app": name}},
        "template": {
            "metadata": {"labels": {"app": name}},
            "spec": {"containers": [{"name": "c", "image": "db"}]},
        },
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": _CLAIM}],
        "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"},
    }
