"""Serves what `wherry status` finds as metrics, on a Unix socket in the data directory.

The API server, or on a node the agent, adds them to its `/metrics`. Until the first scrape,
`wherry up` neither checks the status nor imports the code for that.

`wherry_status_check_failed` is 1 while the check itself fails or hangs. The other series are
absent then, because an old "OK" would hide a fault.
"""

import asyncio
import importlib
import logging
import math
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from prometheus_client.metrics_core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from wherry.api.clock import Clock
from wherry.process.failure_log import FailureLogger
from wherry.process.health import METRICS_TYPE, Health
from wherry.process.metrics.on_demand import OnDemand
from wherry.process.metrics.proxy import STATUS_SOCKET
from wherry.system.metrics_page import render_metrics

log = logging.getLogger(__name__)
REUSE_S: Final = 55.0
"""A little less than a minute, so that a scrape each minute gets a new check every time."""
HUNG_S: Final = 90.0
"""A check takes a second, and up to a minute while masters do not answer."""
STALE_S: Final = 180.0
"""An older result is not shown: scrapes have paused, and a new check is under way."""
_LISTEN_AGAIN_S: Final = 30.0


async def check_status(directory: Path, now_s: float) -> Sequence[Metric]:
    """Check the machine as `wherry status` does, and return the metrics."""
    # In a thread, because this loop also sends the heartbeats for `--api-address`.
    await asyncio.to_thread(importlib.import_module, "wherry.machine.status.gather")
    from wherry.machine.status.gather import gather_facts
    from wherry.machine.status.metrics import status_families

    return list(status_families(await gather_facts(directory, now_s)))


class StatusExporter(Collector):
    """Checks the machine when it is scraped, at most once in `REUSE_S`."""

    def __init__(
        self,
        directory: Path,
        clock: Clock,
        check: Callable[[Path, float], Awaitable[Sequence[Metric]]] = check_status,
    ) -> None:
        self._directory = directory
        self._clock = clock
        self._check = check
        self._families: Sequence[Metric] = ()
        self._began_s = -math.inf
        self._ended_s = -math.inf
        self._trouble = FailureLogger(log, "the metrics of 'wherry status' work again")
        self.checks = OnDemand(self._check_if_due)

    async def run(self) -> None:
        """Serve the socket until cancelled."""
        path = self._directory / STATUS_SOCKET
        try:
            async with await self._listen(path):
                await self.checks.run()
        finally:
            with suppress(OSError):
                path.unlink()

    async def _listen(self, path: Path) -> asyncio.Server:
        """Retry while the disk is full or read-only; `wherry_process_ready` is 0 until then."""
        health = Health()
        health.mark_started()
        health.before_scrape = self.checks.refresh
        health.pages["/metrics"] = lambda: (200, METRICS_TYPE, render_metrics(self))
        while True:
            try:
                return await health.serve_socket(path)
            except OSError as error:
                log.debug("cannot listen on %s: %s", path, error)
            await asyncio.sleep(_LISTEN_AGAIN_S)

    async def _check_if_due(self) -> None:
        if self._clock.monotonic() - self._began_s < REUSE_S:
            return
        self._began_s = self._clock.monotonic()
        try:
            self._families = await self._check(self._directory, self._clock.now())
        except Exception as error:  # noqa: BLE001  # a bug in a check must not end the machine
            self._trouble.record_failure(f"no metrics of 'wherry status': {error!r}")
        else:
            self._trouble.record_success()
        self._ended_s = self._clock.monotonic()

    def collect(self) -> Iterable[Metric]:
        now_s = self._clock.monotonic()
        hangs = self._ended_s < self._began_s and now_s - self._began_s > HUNG_S
        has_failed = hangs or self._trouble.message is not None
        if not has_failed and now_s - self._ended_s < STALE_S:
            yield from self._families
        yield GaugeMetricFamily(
            "wherry_status_check_failed", "1 if 'wherry status' fails or hangs.", has_failed
        )
