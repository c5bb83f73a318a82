"""One pod's worker, in a loop: read the state, decide, report, act, wait.

A change of the pod in the API, an event of the runtime, a probe's result or a timer wakes the
worker, and it reads the whole state again. Its actions can be interrupted when the pod is deleted
(a pull may take minutes) or its grace period becomes shorter; the next pass finishes a half-done
action.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from prometheus_client import Histogram

from wherry.agent.images.puller import ImageError
from wherry.agent.plugins.events import PodEvents
from wherry.agent.plugins.interface import PrepareError, Rejection, StartError
from wherry.agent.pod.actions import ContainerActions, NodeDependencies
from wherry.agent.pod.failures import CrashLoopReporter, PodFailures, begin_image_backoff
from wherry.agent.pod.lifecycle.resize_queue import Reservation
from wherry.agent.pod.lifecycle.state import (
    containers_with_new_image,
    hastens_deletion,
    is_status_only_update,
    termination_reason,
)
from wherry.agent.pod.lifecycle.sync import sync_pod
from wherry.agent.pod.lifecycle.sync_types import (
    Action,
    KillContainer,
    PodSnapshot,
    RemoveContainer,
    RemoveSandbox,
    ResizeContainer,
    RunSandbox,
    StartContainer,
    StopSandbox,
    SyncPlan,
)
from wherry.agent.pod.lifecycle.termination import live_containers
from wherry.agent.pod.resizer import Resizer
from wherry.agent.pod.status.reporter import PodReporter
from wherry.agent.pod.volumes import PodVolumes
from wherry.agent.probe.prober import Prober
from wherry.agent.runtime.cache import RuntimeCache
from wherry.agent.runtime.config import PodRef
from wherry.agent.runtime.interface import RuntimePod
from wherry.agent.spec.environment import ContainerConfigError
from wherry.agent.spec.resources import (
    requested_cpu_and_memory,
    with_status_resources,
)
from wherry.agent.spec.views import Container, Pod
from wherry.agent.storage.projection import MountError
from wherry.api.errors import WherryError
from wherry.client.backoff import Backoff

log = logging.getLogger(__name__)
RETRY_S: Final = 2.0
MAX_RETRY_S: Final = 30.0
_ORDINARY: Final = (WherryError, OSError)
"""The errors that are no bug, and are retried: no answer, a refusal, a missing file, a full
disk."""
_PASSES: Final = Histogram(
    "kubelet_pod_worker_duration_seconds", "Seconds of one sync of a pod.", ["operation_type"]
).labels("sync")
_STARTS: Final = Histogram(
    "kubelet_pod_start_duration_seconds",
    "Seconds from when the agent first sees a pod until it runs.",
    buckets=(0.5, 1, 2, 3, 4, 5, 6, 8, 10, 20, 30, 45, 60, 120, 180, 300, 600, 1200, 3600),
)


class PodWorker:
    """Runs one pod; `run` ends when the pod is gone from the API and from the node.

    Args:
        ref: Names the pod.
        node: What all workers of the agent share: the runtime, the clock, the images and more.
        seen: Called with the pod's sandboxes and containers whenever the worker has read them.
    """

    def __init__(
        self, ref: PodRef, node: NodeDependencies, seen: Callable[[RuntimePod], None]
    ) -> None:
        self.ref = ref
        self._node = node
        self._on_runtime_read = seen
        self._pod: Pod | None = None
        self._last_seen: Pod | None = None
        self._first_seen_s = node.clock.monotonic()
        self._ending_since: float | None = None
        self._wake = asyncio.Event()
        self._interrupt = asyncio.Event()
        self._failures = PodFailures(node.clock)
        self._rejection: Rejection | None = None
        self._suspend_by: float | None = None
        self._stopped: set[str] = set()
        self._without_network = ""  # the id of a sandbox that has lost its link
        self._events = PodEvents(ref, node.event)
        self._resizer = Resizer(node, self._events, self._failures)
        self._crash_loops = CrashLoopReporter(self._events)
        self._volumes = PodVolumes(node.host, node.clock, self._events)
        self._tasks = asyncio.TaskGroup()
        self._containers = ContainerActions(node, self._events, self._tasks)
        self._prober = Prober(node.probes, node.clock, node.rng, self._container_event, self.wake)
        self.probe_counts = self._prober.counts
        self._reporter = PodReporter(ref, node, self._prober, self.wake)
        self.runtime = RuntimePod(ref)
        self.released = asyncio.Event()  # the pod has stopped, and the plugins have released it
        self.suspended = asyncio.Event()  # after `suspend`: the pod is ready for the reboot
        self._removed = False
        self._has_cgroup = True
        self.cache = RuntimeCache(node.runtime, ref)

    @property
    def pod(self) -> Pod | None:
        """Return the pod as last seen, None when it is gone from the API."""
        return self._pod

    @property
    def deleted_pod(self) -> Pod | None:
        """Return the last known state of the pod if it is gone from the API; otherwise None."""
        return self._last_seen if self._pod is None else None

    @property
    def rejection(self) -> Rejection | None:
        """Return why this node has refused the pod, if it has."""
        return self._rejection

    @property
    def reservation(self) -> Reservation | None:
        """Return the cpu and memory that the pod reserves on the node; None once it has ended."""
        pod = self._pod
        if pod is None or pod.status.phase in ("Succeeded", "Failed"):
            return None
        granted = self._resizer.granted or with_status_resources(pod)
        return Reservation(pod, requested_cpu_and_memory(granted))

    def update(self, pod: Pod | None) -> None:
        """Give the worker the pod's latest state from the API; None means that it was deleted."""
        old = self._pod
        self._pod = pod
        self._last_seen = pod or self._last_seen
        if pod is not None:
            self._reporter.observe_conditions(pod)
        if old is not None and hastens_deletion(old, pod):
            self._interrupt.set()
        if pod is not None and old is not None:
            if (old.status.phase, pod.status.phase) == ("Pending", "Running"):
                _STARTS.observe(self._node.clock.monotonic() - self._first_seen_s)
            if old.mutable_metadata != pod.mutable_metadata:
                self._volumes.mark_stale()
            for name in containers_with_new_image(old, pod):
                self._failures.clear_failure(name)  # the pod has another image now: try at once
        if not is_status_only_update(old, pod):
            self.cache.invalidate()
        self._wake.set()

    def reject(self, rejection: Rejection) -> None:
        """End the pod as Failed, unless it has ended or was rejected before."""
        if self._rejection is None and not self.released.is_set():
            self._rejection = rejection
            self._interrupt.set()
            self.wake()

    def resume_ending(self, since: float) -> None:
        """Go on with the grace period that an earlier run of the agent began at `since`."""
        self._ending_since = since

    def suspend(self, grace_s: float | None) -> None:
        """Stop the containers within `grace_s`, as for a reboot; None lets them restart."""
        self._suspend_by = None if grace_s is None else self._node.clock.now() + grace_s
        self.suspended.clear()
        self._interrupt.set()
        self.wake()

    def replace_sandbox(self, sandbox_id: str, why: str) -> None:
        """Stop the containers of a sandbox that has no network any more, and make a new one."""
        if sandbox_id != self._without_network:
            self._without_network = sandbox_id
            self._events.record_pod_event("Warning", "NetworkLost", f"{why}; replacing its sandbox")
            self.wake()

    def wake(self) -> None:
        """Make the worker run another pass soon."""
        self.cache.invalidate()
        self._wake.set()

    def references_changed(self) -> None:
        """Refresh volumes and retry failed starts, after a ConfigMap or Secret has changed."""
        self._volumes.mark_stale()
        self._failures.references_changed()
        self.wake()

    def other_pod_removed(self) -> None:
        """Retry a failed sandbox at once, since another pod has left the node.

        The removed pod may have held a host port or a claim that this pod needs.
        """
        if self._failures.retry_sandbox():
            self.wake()

    async def run(self) -> None:
        """Sync the pod whenever the worker is woken, until the pod is gone from API and node."""
        backoff = Backoff(None, first_s=RETRY_S, most_s=MAX_RETRY_S)
        said = ""
        async with self._tasks:
            while True:
                self._wake.clear()
                try:
                    with _PASSES.time():
                        wake_at = await self._sync_until_idle()
                    backoff.reset()
                    said = ""
                except _ORDINARY as error:
                    pod = f"{self.ref.namespace}/{self.ref.name}"
                    retry_s = backoff.next_s()
                    line = f"pod {pod}: {error}; retrying in {retry_s:.0f} s"
                    if line != said:  # a lasting failure is not logged at each attempt
                        said = line
                        log.warning("%s", line)
                    if self._pod is not None:
                        self._events.record_pod_event("Warning", "FailedSync", str(error))
                    wake_at = self._node.clock.now() + retry_s
                except Exception:  # a bug that one pod meets must not stop the others
                    log.exception("pod %s/%s", self.ref.namespace, self.ref.name)
                    wake_at = self._node.clock.now() + MAX_RETRY_S
                if self._removed:
                    break
                await self._wait(wake_at)

    async def _wait(self, wake_at: float | None) -> None:
        timeout_s = None if wake_at is None else max(wake_at - self._node.clock.now(), 0.0)
        try:
            async with asyncio.timeout(timeout_s):
                await self._wake.wait()
        except TimeoutError:
            self.cache.invalidate()

    # -- look and decide ----------------------------------------------------------------

    async def _sync_until_idle(self) -> float | None:
        """Sync the pod until no action is left; return the time of the next sync, or None."""
        while True:
            await self._refresh_runtime_state()
            await self._save_checkpoint()
            self._interrupt.clear()  # the snapshot covers all requests until now
            snapshot = self._update_probes_and_snapshot()
            plan = sync_pod(snapshot)
            await self._resizer.fit_pod_cgroup(snapshot)
            if plan.settled and not self.released.is_set():
                for plugin in reversed(self._node.plugins):
                    await plugin.release(self.ref)
                self.released.set()
            if snapshot.pod is not None:
                await self._reporter.report(snapshot, snapshot.pod, plan)
            if snapshot.suspend_by is not None and not live_containers(snapshot.runtime):
                await self._finish_suspension()
            if plan.settled and self._has_cgroup:
                await self._node.host.remove_cgroup(self.ref)
                self._has_cgroup = False
            if plan.settled and snapshot.pod is None:
                await self._cleanup()
                return None
            if not plan.actions:
                return await self._maintain_idle_pod(snapshot, plan)
            await self._perform(plan)

    async def _finish_suspension(self) -> None:
        """Unmount the stopped pod's network volumes, while their servers and drivers still run."""
        if self.suspended.is_set() or self._suspend_by is None:
            return
        self._volumes.mark_unmounted()
        for plugin in reversed(self._node.plugins):
            await plugin.suspend(self.ref)
        if self._suspend_by is not None:  # else the shutdown was cancelled meanwhile
            self.suspended.set()

    async def _save_checkpoint(self) -> None:
        """Save the pod, and again if it was rejected or deleted meanwhile.

        The next step stops such a pod. After a restart, only the checkpoint tells why and since
        when.
        """
        saved = None
        while (pod := self._pod) is not None:
            is_deleted = pod.metadata.deleting
            if saved == (self._rejection, is_deleted):
                return
            saved = (self._rejection, is_deleted)
            if is_deleted and self._ending_since is None:
                self._ending_since = self._node.clock.now()
            since = self._ending_since if is_deleted else None
            await self._node.checkpoint.save_pod(pod, self._rejection, since)

    async def _refresh_runtime_state(self) -> None:
        if (found := await self.cache.refresh()) is not self.runtime:
            if found.sandbox is not None and found.sandbox.id == self._without_network:
                # `sync_pod` replaces a sandbox without an address.
                lost = replace(found.sandbox, ip="", additional_ips=())
                found = replace(found, sandboxes=(lost, *found.sandboxes[1:]))
            self.runtime = self._resizer.mark_replaced_containers(found)
            self._on_runtime_read(self.runtime)

    def _update_probes_and_snapshot(self) -> PodSnapshot:
        """Start and stop probes and hooks for the running containers; return a new snapshot."""
        snapshot = self._snapshot()
        pod = self._last_seen
        why = termination_reason(snapshot)
        if self._ending_since is not None:  # the clock may have been set back
            self._ending_since = min(self._ending_since, snapshot.now)
        if why is not None and self._ending_since is None:
            self._ending_since = snapshot.now
            is_deadline = why.reason == "DeadlineExceeded"
            if is_deadline and pod is not None and pod.status.reason != why.reason:
                self._events.record_pod_event("Normal", why.reason, why.message)
        if pod is not None:
            pod_ip = self._pod_ip(pod)
            running = live_containers(self.runtime)
            stop = why is not None or snapshot.suspend_by is not None
            self._prober.reconcile(self._tasks, pod, self.runtime, pod_ip, stop=stop)
            self._containers.cancel_stale_pre_stops({record.id for record in running})
            for record in running if stop else ():  # of sidecars too, before their turn
                self._containers.begin_pre_stop(pod, record.name, record.id, pod_ip)
        # Take the snapshot again only if the steps above may have changed what it holds.
        if why or snapshot.unhealthy or snapshot.started != self._prober.started_container_ids:
            snapshot = self._snapshot()
        self._crash_loops.record_backoff_events(snapshot)
        return snapshot

    def _snapshot(self) -> PodSnapshot:
        now = self._node.clock.now()
        return PodSnapshot(
            pod=self._reporter.with_reported_status(self._pod) if self._pod is not None else None,
            runtime=self.runtime,
            now=now,
            failures=self._failures.by_container,
            unhealthy=dict(self._prober.unhealthy),
            started=self._prober.started_container_ids,
            stopped=frozenset(self._stopped),
            rejection=self._rejection,
            last_seen=self._last_seen,
            ending_since=self._ending_since,
            suspend_by=self._suspend_by,
            applied=dict(self._resizer.applied),
            size=self._node.settings.allocatable,
            others=self._resizer.reserved_by_other_pods(self._pod, self.runtime),
        )

    def _pod_ips(self, pod: Pod) -> tuple[str, ...]:
        if pod.spec.host_network:
            return self._node.host_ips
        return self.runtime.sandbox.ips if self.runtime.sandbox is not None else ()

    def _pod_ip(self, pod: Pod) -> str:
        return next(iter(self._pod_ips(pod)), "")

    async def _maintain_idle_pod(self, snapshot: PodSnapshot, plan: SyncPlan) -> float | None:
        """Refresh volumes and image back-offs of an idle pod; return the next sync time or None."""
        pod = snapshot.pod
        if pod is None or plan.settled or termination_reason(snapshot) is not None:
            return plan.wake_at
        if snapshot.suspend_by is not None:  # a refresh would mount the network volumes again
            return plan.wake_at
        refresh_at = None
        sandbox = self.runtime.sandbox
        if pod.spec.volumes and sandbox is not None and self._node.settings.refreshes_volumes:
            refresh_at = await self._volumes.refresh(pod, sandbox, self._pod_ips(pod), snapshot.now)
        backoff_at = begin_image_backoff(pod, self._failures, self._events, self._node.clock.now())
        times = [t for t in (plan.wake_at, refresh_at, backoff_at) if t]
        return min(times, default=None)

    # -- act ----------------------------------------------------------------------------

    async def _perform(self, plan: SyncPlan) -> None:
        """Perform the plan's actions; an interrupt ends them early."""
        if self._interrupt.is_set():
            return
        errors: list[WherryError | OSError] = []
        async with asyncio.TaskGroup() as tasks:
            work = tasks.create_task(self._perform_all(plan.actions, errors))
            interrupted = tasks.create_task(self._report_until_interrupt(plan))
            await asyncio.wait({work, interrupted}, return_when=asyncio.FIRST_COMPLETED)
            work.cancel()
            interrupted.cancel()
        if errors:
            raise errors[0]

    async def _report_until_interrupt(self, plan: SyncPlan) -> None:
        """Keep reporting the pod's status during a long action, until the worker is interrupted.

        Examples of long actions are an image pull and a grace period.
        """
        while not self._interrupt.is_set():
            await self._wake.wait()
            self._wake.clear()
            with contextlib.suppress(*_ORDINARY):  # the next pass meets the error again
                # Read the runtime only if the plan starts nothing: a container that is being
                # started must not be seen before its postStart hook ends.
                if all(isinstance(action, KillContainer) for action in plan.actions):
                    await self._refresh_runtime_state()
                if (
                    live_containers(self.runtime)
                    and (snapshot := self._update_probes_and_snapshot()).pod is not None
                ):
                    await self._reporter.report(snapshot, snapshot.pod, plan)

    async def _perform_all(
        self, actions: tuple[Action, ...], errors: list[WherryError | OSError]
    ) -> None:
        try:
            kills = [a for a in actions if isinstance(a, KillContainer)]
            async with asyncio.TaskGroup() as tasks:
                for kill in kills:
                    tasks.create_task(self._kill_container(kill, errors))
            for action in actions:
                if not isinstance(action, KillContainer) and not await self._perform_action(action):
                    return
        except _ORDINARY as error:
            errors.append(error)
        finally:
            self.cache.invalidate_after_actions(len(actions))

    async def _perform_action(self, action: Action) -> bool:
        """Perform one action; return False if the runtime must be read again before any more."""
        runtime = self._node.runtime
        match action:
            case RunSandbox(attempt):
                return await self._run_sandbox(attempt)
            case StartContainer():
                return await self._start_container(action)
            case StopSandbox(sandbox_id):
                await runtime.stop_sandbox(sandbox_id)
                self._stopped.add(sandbox_id)
            case RemoveSandbox(sandbox_id):
                await runtime.remove_sandbox(sandbox_id)
            case RemoveContainer(container_id, name, attempt):
                await runtime.remove_container(container_id)
                await self._node.host.remove_log(self.ref, name, attempt)
            case ResizeContainer():
                await self._resizer.resize(action)
                self._volumes.mark_stale()
            case KillContainer():
                raise AssertionError("kills are performed together, before")
        return True

    async def _run_sandbox(self, attempt: int) -> bool:
        pod = self._pod
        if pod is None:
            return False
        if attempt > 0:
            self._events.record_pod_event(
                "Normal", "SandboxChanged", "Pod sandbox changed, it will be killed and re-created."
            )
        try:
            for plugin in self._node.plugins:
                await plugin.prepare(pod)
            before = self.runtime.sandbox
            async with self._volumes.around_sandbox_creation(pod, before, self._pod_ips(pod)):
                made = await self._containers.run_sandbox(pod, attempt, before)
            if before is None:
                self.cache.record_created(made)
        except MountError as error:
            self._failures.add("", "FailedMount", str(error))
        except PrepareError as error:
            self._events.record_pod_event("Warning", error.reason, str(error))
            self._failures.add("", error.reason, str(error))
        else:
            self._failures.clear_failure("")
        return False  # also after a success: the next steps need a new plan

    async def _start_container(self, action: StartContainer) -> bool:
        """Start a container, recording any failure; return whether the plan may continue.

        A failure still returns True, so that it does not keep the pod's other containers waiting.
        """
        name = action.name
        pod = self._resizer.granted
        sandbox = self.runtime.sandbox
        container = pod.container(name) if pod is not None else None
        if pod is None or sandbox is None or container is None:
            return False
        try:
            if all(each.sandbox_id != sandbox.id for each in self.runtime.containers):
                for plugin in self._node.plugins:
                    await plugin.sandbox_ready(pod, sandbox)
            is_ephemeral = container in pod.spec.ephemeral_containers
            # Prepare the volumes again now that the pod has an IP address, which /etc/hosts and
            # the downward API need.
            if is_ephemeral or not self._volumes.is_set_up_for(sandbox):
                await self._volumes.prepare(pod, sandbox, self._pod_ips(pod))
            made = await self._containers.start(pod, sandbox, container, action, self._pod_ips(pod))
            self.cache.record_created(made)
        except ImageError as error:
            retry_at = self._node.images.retry_at(self.ref.uid, error.image)
            self._failures.add_pull(name, error, retry_at)
        except MountError:  # `prepare` has recorded the message as a FailedMount Event
            self._failures.add(name, "ContainerCreating", "")
        except ContainerConfigError as error:
            self._failures.add(name, "CreateContainerConfigError", str(error))
            self._container_event(container, "Warning", "Failed", f"Error: {error}")
        except StartError as error:
            self._failures.add(name, error.reason, str(error), error.retry_at)
            self._container_event(container, "Warning", "Failed", f"Error: {error}")
        else:
            self._failures.clear_failure(name)
        return True

    async def _kill_container(
        self, action: KillContainer, errors: list[WherryError | OSError]
    ) -> None:
        pod = self._last_seen
        try:
            await self._containers.kill(pod, action, self._pod_ip(pod) if pod is not None else "")
        except _ORDINARY as error:
            errors.append(error)

    async def _cleanup(self) -> None:
        await self._node.host.cleanup(self.ref)
        await self._node.checkpoint.forget_pod(self.ref.uid)
        self._node.images.forget_backoffs(self.ref.uid)
        self._node.statuses.forget(self.ref.uid)
        self._removed = True

    def _container_event(self, container: Container, type_: str, reason: str, message: str) -> None:
        if self._pod is not None:
            self._events.record_container_event(self._pod, container, type_, reason, message)
