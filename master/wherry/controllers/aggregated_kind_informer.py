"""Caches the kinds that aggregated APIs serve; makes no request if there is no APIService."""

import asyncio
import logging
from contextlib import suppress
from random import Random
from typing import Any, Final

from wherry.api.errors import StatusError, UnavailableError
from wherry.api.objects import Decoder
from wherry.api.objects.aggregated import AGGREGATED_API, AggregatedApi
from wherry.client.api import Api
from wherry.client.backoff import Backoff
from wherry.client.informer import Informer
from wherry.controllers.aggregated_kinds import AGGREGATED_KIND, AggregatedKind, kinds_served_by

log = logging.getLogger(__name__)
_PERIOD_S: Final = 30.0
"""How often discovery is polled, as in kube-controller-manager; after an APIService changes, the
pause starts at a second."""
_decode = Decoder(AggregatedApi)


class AggregatedKindInformer(Informer[AggregatedKind]):
    """An informer of aggregated kinds that polls discovery, which cannot be watched.

    `services` is the informer of APIServices; a change there triggers a poll.
    """

    def __init__(self, api: Api, services: Informer[Any], rng: Random) -> None:
        super().__init__(api, AGGREGATED_KIND, AggregatedKind, rng=rng)
        self._services = services
        self._pauses = Backoff(rng, first_s=1.0, most_s=_PERIOD_S)
        self._changed = asyncio.Event()
        services.add_listener(lambda _old, _new: self._changed.set())

    async def run(self) -> None:
        """Poll discovery periodically and after each APIService change, until cancelled."""
        await self._services.synced.wait()
        while True:
            self._changed.clear()
            try:
                await self._poll_discovery()
            except (StatusError, UnavailableError) as error:
                log.info("discovery of aggregated APIs: %s", error)
            self.synced.set()
            with suppress(TimeoutError):
                async with asyncio.timeout(self._pauses.next_s() if self._services.items else None):
                    await self._changed.wait()
                self._pauses.reset()

    async def _poll_discovery(self) -> None:
        listed = (await self._api.list(AGGREGATED_API)).items if self._services.items else ()
        found = kinds_served_by([_decode(raw) for raw in listed], self.values())
        for name in sorted(self.items.keys() | found.keys()):
            self._store_and_notify(name, found.get(name))
