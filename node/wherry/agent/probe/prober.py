"""The probes of one pod: which run now, and their results.

Liveness and readiness probes begin when the startup probe has succeeded. After a restart of the
agent, a container that was ready according to the pod's status stays ready until a probe fails, so
the pod stays in its Services.

Until a startup or readiness probe has succeeded once, extra probes run between the regular ones.
Only their success counts: it takes the place of a regular probe, and the next one follows a whole
period later, as `successThreshold` expects.
"""

import asyncio
from collections.abc import Callable
from random import Random
from typing import Final

from wherry.agent.probe.results import (
    ProbeKind,
    ProbeMetrics,
    all_probes,
    extra_probe_delay_s,
    killing_message,
    new_probe_counter,
)
from wherry.agent.probe.runner import ProbeRunner
from wherry.agent.runtime.interface import (
    ContainerRecord,
    ContainerState,
    RuntimePod,
    latest_attempt,
)
from wherry.agent.spec.lifecycle_views import Probe
from wherry.agent.spec.views import Container, Pod
from wherry.api.clock import Clock

_RESULTS: Final = {True: "successful", False: "failed", None: "unknown"}

Report = Callable[[Container, str, str, str], None]
Key = tuple[str, ProbeKind]
"""A running container's id, and which of its probes."""


class Prober:
    """Runs the probes of one pod's containers.

    Args:
        runner: Runs one probe.
        clock: For delays since a container's start.
        rng: Spreads first probes of containers that an agent finds running.
        report: Records an event about a container: type, reason, message.
        changed: Called when a verdict changes.
    """

    def __init__(
        self,
        runner: ProbeRunner,
        clock: Clock,
        rng: Random,
        report: Report,
        changed: Callable[[], None],
    ) -> None:
        self._runner = runner
        self._clock = clock
        self._rng = rng
        self._report = report
        self._changed = changed
        self._tasks: dict[Key, asyncio.Task[None]] = {}
        self._ready: dict[str, bool] = {}
        self._started: set[str] = set()
        self._seen: set[str] = set()
        self._pod_ip = ""
        self.unhealthy: dict[str, str] = {}
        self.counts = ProbeMetrics()

    @property
    def started_container_ids(self) -> frozenset[str]:
        """Return the ids of running containers that passed their startup probe or have none."""
        return frozenset(self._started)

    @property
    def ready_container_ids(self) -> frozenset[str]:
        """Return the ids of running containers that pass their readiness probe or have none."""
        return frozenset(i for i, ready in self._ready.items() if ready)

    def reconcile(
        self, tasks: asyncio.TaskGroup, pod: Pod, runtime: RuntimePod, pod_ip: str, *, stop: bool
    ) -> None:
        """Start and cancel probe tasks to match the pod's running containers.

        With `stop`, which is for a terminating pod, only readiness probes keep running.
        """
        self._pod_ip = pod_ip
        pod = self._runner.with_effective_probes(pod)
        running: dict[str, tuple[Container, ContainerRecord]] = {}
        for container in (*pod.spec.init_containers, *pod.spec.containers):
            record = latest_attempt(runtime, container.name)
            if record is not None and record.state is ContainerState.RUNNING:
                running[record.id] = (container, record)
        self._forget_ended_containers(set(running), runtime)
        for container_id, (container, _) in running.items():
            if container_id not in self._seen:
                self._seen.add(container_id)
                self._seed_from_status(pod, container, container_id, stop=stop)
        wanted = self._desired_probes(pod, runtime, stop=stop)
        for key in [k for k in self._tasks if k not in wanted]:
            self._tasks.pop(key).cancel()
        for key, (container, record, probe) in wanted.items():
            if key not in self._tasks:
                loop = self._run_probe_loop(pod, container, record, key[1], probe)
                self._tasks[key] = tasks.create_task(loop)

    def _forget_ended_containers(self, running: set[str], runtime: RuntimePod) -> None:
        for gone in self._seen - running:
            self._started.discard(gone)
            self._ready.pop(gone, None)
        self._seen &= running
        if self.unhealthy:  # a verdict decides on the restart, so it lasts until the next attempt
            last = {c.id for c in runtime.containers if c is latest_attempt(runtime, c.name)}
            self.unhealthy = {i: why for i, why in self.unhealthy.items() if i in last}

    def _seed_from_status(
        self, pod: Pod, container: Container, container_id: str, *, stop: bool
    ) -> None:
        statuses = (*pod.status.container_statuses, *pod.status.init_container_statuses)
        before = next((s for s in statuses if s.container_id.endswith(f"//{container_id}")), None)
        # The end of a pod may have interrupted the postStart hook.
        if (container.startup_probe is None and not stop) or (
            before is not None and before.started
        ):
            self._started.add(container_id)
        self._ready[container_id] = container.readiness_probe is None or (
            before is not None and before.ready
        )

    def _desired_probes(
        self, pod: Pod, runtime: RuntimePod, *, stop: bool
    ) -> dict[Key, tuple[Container, ContainerRecord, Probe]]:
        wanted = {}
        for container, kind, probe in all_probes(pod):
            record = latest_attempt(runtime, container.name)
            if record is None or record.id not in self._seen:
                continue
            if kind is not ProbeKind.READINESS and (stop or record.id in self.unhealthy):
                continue
            if (kind is ProbeKind.STARTUP) == (record.id in self._started):
                continue
            wanted[record.id, kind] = (container, record, probe)
        return wanted

    async def _run_probe_loop(
        self,
        pod: Pod,
        container: Container,
        record: ContainerRecord,
        kind: ProbeKind,
        probe: Probe,
    ) -> None:
        period_s = max(probe.period_seconds, 1)
        age_s = max(self._clock.now() - record.started_at, 0.0)  # the clock may have been set back
        first_s = probe.initial_delay_seconds - age_s
        if age_s > period_s:  # found running by a fresh agent: not all at once
            first_s = max(first_s, self._rng.random() * min(period_s, 3))
        await asyncio.sleep(max(first_s, 0.0))
        counter = new_probe_counter(probe)
        # The kubelet's first probe comes up to a period after the start. This one comes at once,
        # when few programs listen yet, so its failure must not count towards a kill.
        early = (
            kind is not ProbeKind.READINESS and not probe.initial_delay_seconds and age_s < period_s
        )
        hurries = kind is ProbeKind.STARTUP or (
            kind is ProbeKind.READINESS and not self._ready.get(record.id)
        )
        first = due = self._clock.monotonic()
        extra = False
        while True:
            began = self._clock.monotonic()
            result = await self._runner.run(pod, container, record, probe, self._pod_ip)
            now = self._clock.monotonic()
            if result.success or not extra:
                due = began + period_s
                self.counts.count(container.name, str(kind), _RESULTS[result.success], now - began)
                excused = early and result.success is False
                early = False
                if not (excused or extra) and (event := result.warning_event(kind)):
                    self._report(container, "Warning", *event)
                if not excused and result.success is not None:
                    counter, verdict = counter.record_result(result.success)
                    if verdict is not None and self._apply_result(
                        pod, container, record.id, kind, ok=verdict
                    ):
                        self._changed()
            hurries = hurries and not result.success
            soon = now + extra_probe_delay_s(probe, now - first)
            extra = hurries and soon < due
            await asyncio.sleep(max((soon if extra else due) - now, 0.0))

    def _apply_result(
        self, pod: Pod, container: Container, container_id: str, kind: ProbeKind, *, ok: bool
    ) -> bool:
        """Record a probe that reached its threshold; return whether container state changed."""
        if container_id not in self._seen:
            return False
        if kind is ProbeKind.READINESS:
            changed = self._ready.get(container_id) != ok
            self._ready[container_id] = ok
            return changed
        if not ok:
            self.unhealthy[container_id] = killing_message(pod, container, kind)
            return True
        if kind is ProbeKind.STARTUP:
            self._started.add(container_id)
            return True
        return False
