"""The add-on `alerts` on each master: all report their status, and the leader sends messages."""

import asyncio
import logging
from contextlib import suppress
from random import Random
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from wherry.alerts import destinations, master_checks, secrets, settings
from wherry.alerts.decide import AlertCause, UnobservedScope
from wherry.alerts.metrics import export_causes_metric
from wherry.alerts.notifier import SECRET as STATE
from wherry.alerts.notifier import Notifier
from wherry.alerts.scanner import NODES, OBJECTS, ObjectScanner
from wherry.alerts.settings import NAMESPACE, AlertSettings, parse_settings
from wherry.api.clock import Clock
from wherry.api.errors import ConflictError, StatusError, UnavailableError
from wherry.api.kinds import SECRET
from wherry.client.api import Api
from wherry.client.informer import Informer
from wherry.process.addon import MasterContext
from wherry.process.failure_log import FailureLogger

log = logging.getLogger(__name__)
STEP_S: Final = 2.0
STATUS_S: Final = 60.0
HEARTBEAT_S: Final = 60.0


async def serve(api: Api, clock: Clock, rng: Random, master: MasterContext) -> None:
    """Run this master's process of the add-on `alerts` until cancelled."""
    await _AlertsProcess(api, clock, rng, master).run()


class _AlertsProcess:
    def __init__(self, api: Api, clock: Clock, rng: Random, master: MasterContext) -> None:
        self._api = api
        self._clock = clock
        self._rng = rng
        self._master = master
        self._owners = self._secret_informer(settings.SECRET)
        self._reports = self._secret_informer(master_checks.SECRET)
        self._status: dict[str, Any] | None = None
        self._elected = False
        self._notifier: Notifier | None = None
        self._objects: ObjectScanner | None = None
        self._heartbeat = FailureLogger(log, "the heartbeat URL responds again")

    def _secret_informer(self, name: str) -> Informer[secrets.Secret]:
        fields = f"metadata.name={name}"
        return Informer(
            self._api, SECRET, secrets.Secret, namespace=NAMESPACE, fields=fields, rng=self._rng
        )

    async def run(self) -> None:
        self._master.health.add_problem("alerts", self._status_problem)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._owners.run())
            tasks.create_task(self._reports.run())
            await self._owners.synced.wait()
            await self._reports.synced.wait()
            tasks.create_task(self._report_status())
            tasks.create_task(self._run_while_leader())
            tasks.create_task(self._call_heartbeat())
            await self._master.elect(self._hold_lease)

    @property
    def _settings_secret(self) -> secrets.Secret:
        return next(iter(self._owners.values()), secrets.Secret())

    @property
    def _settings(self) -> AlertSettings:
        return parse_settings(self._settings_secret.data)

    def _is_only_master(self) -> bool:
        return self._status is not None and len(self._status["masters"]) == 1

    def _status_problem(self) -> str | None:
        found = list(self._settings.mistakes) if self._owners.synced.is_set() else []
        if self._notifier:
            found += [f"{each}: {why}" for each, why in self._notifier.failures.items() if why]
            found += filter(None, [self._heartbeat.message])
        if self._objects and self._objects.trouble.message:
            found.append(self._objects.trouble.message)
        where = f"see the Secret {NAMESPACE}/{settings.SECRET}, and run 'wherry alerts test'"
        return f"{'; '.join(found)}; {where}" if found else None

    # Every master

    async def _report_status(self) -> None:
        trouble = FailureLogger(log, "this master's status is reported again")
        while True:
            try:
                self._status = await self._master.status()
                await self._write_report(self._status)
            except (OSError, StatusError, UnavailableError) as error:
                trouble.record_failure(f"cannot report this master's status: {error}")
            else:
                trouble.record_success()
            await asyncio.sleep(max(STEP_S, min(STATUS_S, self._settings.for_s / 2)))

    async def _write_report(self, status: dict[str, Any]) -> None:
        name = self._master.name
        own = [
            c
            for c in master_checks.causes_from_status(status, name)
            if c.source != master_checks.CLUSTER
        ]
        if own or name in self._read_reports():
            report = msgspec.json.encode(master_checks.MasterReport(self._clock.now(), own))
            await secrets.write_secret_key(
                self._api, master_checks.SECRET, name, report if own else None
            )

    def _read_reports(self) -> dict[str, master_checks.MasterReport]:
        reports = {}
        for secret in self._reports.values():
            for name, value in secret.data.items():
                with suppress(msgspec.DecodeError):
                    reports[name] = msgspec.json.decode(value, type=master_checks.MasterReport)
        return reports

    # The leader

    async def _hold_lease(self) -> None:
        self._elected = True
        try:
            await asyncio.Future()
        finally:
            self._elected = False

    async def _run_while_leader(self) -> None:
        """Track and send alerts whenever this master holds the leader Lease.

        A cluster's only master goes on after it loses the Lease, which happens when its disk is
        full.
        """
        while True:
            while not self._elected:  # noqa: ASYNC110
                await asyncio.sleep(STEP_S)
            async with asyncio.TaskGroup() as tasks:
                self._objects = ObjectScanner(
                    self._api, self._clock, self._rng, self._master.rest, lambda: self._settings
                )
                looking = tasks.create_task(self._objects.run())
                with export_causes_metric(self._current_causes):
                    await self._run_notifier(self._objects)
                looking.cancel()
            self._objects = self._notifier = None

    async def _run_notifier(self, objects: ObjectScanner) -> None:
        trouble = FailureLogger(log, "the alerts are recorded again")
        while self._elected or self._is_only_master():
            try:
                if self._notifier is None:
                    recorded = await secrets.read_secret(self._api, STATE)
                    self._notifier = Notifier(
                        self._api,
                        self._clock,
                        recorded,
                        self._is_only_master,
                        objects.current_alert_text,
                    )
                test = self._settings_secret.metadata.annotations.get(settings.TEST_ANNOTATION, "")
                await self._notifier.update_and_notify(
                    self._settings, *self._latest_observations(), test
                )
            except ConflictError:
                self._notifier = None
            except (StatusError, UnavailableError) as error:
                trouble.record_failure(f"cannot record the alerts: {error}")
            else:
                trouble.record_success()
            await asyncio.sleep(STEP_S)

    def _current_causes(self) -> list[AlertCause]:
        return self._latest_observations()[0]

    def _latest_observations(self) -> tuple[list[AlertCause], UnobservedScope]:
        """Return the latest problems of masters and objects, and what could not be observed."""
        name = self._master.name
        reports = self._read_reports()
        if self._status is None:
            causes = []
            unread = {master_checks.CLUSTER, *map(master_checks.master_source, (name, *reports))}
        else:
            reports.pop(name, None)
            others, unread = master_checks.causes_from_reports(
                reports, self._status, self._clock.now()
            )
            causes = [*master_checks.causes_from_status(self._status, name), *others]
        if not self._settings.logs:
            causes = [*map(master_checks.without_quotes, causes)]
        if self._objects is None:
            return causes, UnobservedScope(frozenset({*unread, OBJECTS, NODES}))
        found, unknown = self._objects.latest_observations()
        found = master_checks.without_reported_twice(found, self._status)
        return [*causes, *found], replace(unknown, sources=unknown.sources | unread)

    async def _call_heartbeat(self) -> None:
        """Call the heartbeat URL regularly, while this master leads and can read the objects."""
        while True:
            current = self._settings
            if not current.heartbeat:
                self._heartbeat.message = None
            elif self._elected and self._objects and self._objects.last_scan_succeeded:
                if why := await asyncio.to_thread(destinations.call_heartbeat, current.heartbeat):
                    self._heartbeat.record_failure(f"heartbeat: {why}")
                else:
                    self._heartbeat.record_success()
                await asyncio.sleep(min(HEARTBEAT_S, current.for_s / 2))
            await asyncio.sleep(STEP_S)
