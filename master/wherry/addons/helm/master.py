"""The Helm controller on the masters: watches HelmCharts and their inputs, and reconciles them.

The caches only say when to look; a release's own objects are polled. A pass may wait minutes for
helm, so it does not fit the shared driver, whose controllers return their actions at once.
"""

import asyncio
import logging
from random import Random
from typing import Final

from wherry.addons.helm import inputs
from wherry.addons.helm.reconciler import Pass, read
from wherry.addons.helm.views import (
    HELM_CHART,
    HELM_CHART_CONFIG,
    HelmChart,
    HelmChartConfig,
    Settings,
)
from wherry.api.clock import Clock
from wherry.api.errors import WherryError
from wherry.api.kinds import CONFIG_MAP, SECRET
from wherry.api.objects import Meta
from wherry.client.api import Api
from wherry.client.backoff import exponential_s
from wherry.client.events import EventRecorder
from wherry.client.informer import Informer
from wherry.client.workqueue import WorkQueue
from wherry.system.jail import remove_leftovers

log = logging.getLogger(__name__)
WORKERS: Final = 6
"""How many HelmCharts are reconciled at once; each runs one helm process of 60 to 100 MB."""


async def lead(api: Api, clock: Clock, rng: Random) -> None:
    """Run the HelmChart controller until cancelled."""
    remove_leftovers("helm")
    await Controller(api, clock, rng).run()


class Controller:
    """Queues a HelmChart when it, its HelmChartConfig, its Secrets or its release change."""

    def __init__(self, api: Api, clock: Clock, rng: Random) -> None:
        self._api = api
        self._clock = clock
        self._queue = WorkQueue(rng)
        self._errors: dict[str, int] = {}
        self._events = EventRecorder(api, clock, "helm-controller", rng=rng)
        self._charts = Informer(api, HELM_CHART, HelmChart, rng=rng)
        self._configs = Informer(api, HELM_CHART_CONFIG, HelmChartConfig, rng=rng)
        self._others = (
            Informer(api, SECRET, Meta, rng=rng, page=50),
            Informer(api, CONFIG_MAP, Meta, labels="owner=helm", rng=rng, page=50),
        )
        self._charts.add_listener(self._chart_changed)
        self._configs.add_listener(self._config_changed)
        for informer in self._others:
            informer.add_listener(self._other_changed)

    async def run(self) -> None:
        """Run the informers and the workers that reconcile HelmCharts, until cancelled."""
        async with asyncio.TaskGroup() as group:
            for part in (self._events, self._charts, self._configs, *self._others):
                group.create_task(part.run())
            for _ in range(WORKERS):
                group.create_task(self._work())

    def _chart_changed(self, old: HelmChart | None, new: HelmChart | None) -> None:
        def asked(chart: HelmChart | None) -> object:
            meta = chart and chart.metadata
            return meta and (meta.uid, meta.generation, meta.annotations, meta.deleting)

        if (chart := new or old) and asked(old) != asked(new):
            self._errors.pop(chart.metadata.key, None)
            self._queue.add(chart.metadata.key)

    def _config_changed(self, old: HelmChartConfig | None, new: HelmChartConfig | None) -> None:
        if config := new or old:
            self._queue.add(config.metadata.key)

    def _other_changed(self, old: Meta | None, new: Meta | None) -> None:
        meta = (new or old or Meta()).metadata
        release = meta.labels.get("name") if meta.labels.get("owner") == "helm" else None
        for key, chart in self._charts.items.items():
            if (chart.target, chart.metadata.name) == (meta.namespace, release):
                # After an error the back-off decides: the failed pass may have changed the record.
                if key not in self._errors:
                    self._queue.add(key)
            elif chart.metadata.namespace == meta.namespace and meta.name in self._secrets(chart):
                self._queue.add(key)

    def _secrets(self, chart: HelmChart) -> set[str]:
        config = self._configs.get(chart.metadata.key)
        names = inputs.secret_names(chart, config.spec if config else Settings())
        return names | {chart.spec.auth_secret.name, chart.spec.docker_registry_secret.name}

    async def _work(self) -> None:
        while True:
            key = await self._queue.get()
            try:
                chart = await read(self._api, *key.split("/"))
                after_s = None
                if chart is not None:
                    after_s = await Pass(self._api, self._clock, self._events, chart).run()
                if after_s != 0:  # a step between two errors must not end the back-off
                    self._errors.pop(key, None)
            except WherryError as error:
                count = self._errors[key] = self._errors.get(key, 0) + 1
                log.log(logging.WARNING if count == 1 else logging.DEBUG, "%s: %s", key, error)
                after_s = exponential_s(count - 1, first_s=1, most_s=120)
            finally:
                self._queue.done(key)
            if after_s is not None:
                self._queue.add_after(key, after_s)
