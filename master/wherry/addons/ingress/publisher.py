"""Everything that the controller writes to the API; of all its pods, only the elected one does."""

import asyncio
import logging
from importlib.resources import files
from random import Random
from typing import Final

import orjson

from wherry.addons.ingress.cluster import NAME
from wherry.addons.ingress.status import Outcome, Patch
from wherry.addons.ingress.views import GROUP
from wherry.api.clock import Clock
from wherry.api.errors import ConflictError, NotFoundError, StatusError, UnavailableError
from wherry.api.kinds import CUSTOM_RESOURCE_DEFINITION, INGRESS
from wherry.api.objects import Decoder, Meta
from wherry.api.yaml_text import decode
from wherry.client.api import Api
from wherry.client.election import LeaderElector
from wherry.client.events import EventRecorder

log = logging.getLogger(__name__)
_RETRY_S: Final = 2.0
_UPSTREAMS: Final = f"{GROUP}/bundle-version"
"""The annotation by which upstream's definitions are known."""


class Publisher:
    """Writes the definitions of Gateway API, statuses and Events."""

    def __init__(self, api: Api, *, identity: str, clock: Clock, rng: Random) -> None:
        self._api = api
        self._elector = LeaderElector(api, clock, rng=rng, name=NAME, identity=identity)
        self._events = EventRecorder(api, clock, NAME, rng=rng)
        self._outcome: Outcome | None = None
        self._dirty = asyncio.Event()
        self._warned: set[tuple[str, str, str]] = set()

    def publish(self, outcome: Outcome) -> None:
        """Have this written, instead of any earlier outcome."""
        self._outcome = outcome
        self._dirty.set()

    async def run(self) -> None:
        """Take part in the election until cancelled."""
        await self._elector.run(self._lead)

    async def _lead(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._events.run(), name="events")
            tasks.create_task(self._define(), name="definitions")
            while True:
                self._dirty.clear()
                if self._outcome is not None:
                    self._warn(self._outcome)
                    written = [await self._write(each) for each in self._outcome.patches()]
                    if not all(written):
                        await asyncio.sleep(_RETRY_S)
                        continue
                await self._dirty.wait()

    async def _define(self) -> None:
        while True:
            try:
                return await define_gateway_api(self._api)
            except (StatusError, UnavailableError) as error:
                log.warning("definitions of Gateway API: %s", error)
                await asyncio.sleep(5 * _RETRY_S)

    def _warn(self, outcome: Outcome) -> None:
        found = {(meta.uid, reason, text): meta for meta, reason, text in outcome.warnings()}
        for (uid, reason, text), meta in found.items():
            if (uid, reason, text) not in self._warned:
                about = {"apiVersion": INGRESS.api_version, "kind": INGRESS.kind, "uid": uid}
                about |= {"namespace": meta.namespace, "name": meta.name}
                self._events.event(about, "Warning", reason, text)
                log.warning("Ingress %s: %s", meta.key, text)
        self._warned = set(found)

    async def _write(self, patch: Patch) -> bool:
        """Write a patch; False asks for another attempt."""
        meta = patch.meta
        body = {"metadata": {"resourceVersion": meta.resource_version}, patch.part: patch.value}
        subresource = "status" if patch.part == "status" else ""
        try:
            await self._api.patch(
                patch.kind, meta.name, orjson.dumps(body), meta.namespace, subresource=subresource
            )
        except (ConflictError, NotFoundError):
            return True  # the informer will bring the change, and with it a new outcome
        except (StatusError, UnavailableError) as error:
            log.warning("%s %s: %s", patch.kind.kind, meta.key, error)
            return False
        return True


async def define_gateway_api(api: Api) -> None:
    """Apply Wherry's CustomResourceDefinitions, except where the cluster has upstream's."""
    document, _ = decode((files(__package__) / "manifests/gateway-api.yaml").read_bytes())
    for definition in document["items"]:
        name = definition["metadata"]["name"]
        try:
            actual = Decoder(Meta)(await api.get(CUSTOM_RESOURCE_DEFINITION, name))
        except NotFoundError:
            actual = Meta()
        if _UPSTREAMS not in actual.metadata.annotations:
            body = orjson.dumps(definition)
            await api.apply(CUSTOM_RESOURCE_DEFINITION, name, body, manager=NAME)
