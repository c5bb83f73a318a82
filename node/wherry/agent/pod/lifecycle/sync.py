"""`sync_pod`, which decides what to do next for one pod. Pure.

Its input is the pod as the API server has it (None: it is gone), the pod's containers in the
runtime, and the worker's own state; its output is a list of actions and the time of the next
pass. It recomputes everything each time, so a lost or repeated event is harmless.

    gone ------------------------> kill containers, stop and remove sandboxes
    ending (deleted, finished,
      deadline, rejected) -------> kill containers (see `termination`), stop sandboxes
    suspended (a reboot) --------> kill containers, start none
    no ready sandbox ------------> kill the old one's containers, run the next attempt
    ready sandbox ---------------> init containers in order, then app containers,
                                   each restarted as `restart` says

`restart` also decides how long a crashed container waits (CrashLoopBackOff).
"""

from collections.abc import Iterator
from dataclasses import replace

from wherry.agent.pod.lifecycle.resize import (
    actual_resources,
    is_pod_resize_granted,
    plan_resize,
    resize_pending_reason,
)
from wherry.agent.pod.lifecycle.restart import (
    next_backoff_s,
    predates_restart_all,
    restart_all_count,
    restart_at,
    restart_rule_action,
)
from wherry.agent.pod.lifecycle.state import (
    active_deadline,
    has_ended_permanently,
    is_init_done,
    is_initialized,
    needs_replacement,
    termination_reason,
    usable_sandbox,
)
from wherry.agent.pod.lifecycle.sync_types import (
    Action,
    KillContainer,
    PodSnapshot,
    RemoveContainer,
    RemoveSandbox,
    RunSandbox,
    StartContainer,
    StopSandbox,
    SyncPlan,
)
from wherry.agent.pod.lifecycle.termination import live_containers, next_kills
from wherry.agent.runtime.interface import (
    ContainerRecord,
    ContainerState,
    RuntimePod,
    Sandbox,
    has_exited,
    latest_attempt,
)
from wherry.agent.spec.lifecycle_views import Probe
from wherry.agent.spec.resources import same_cpu_and_memory
from wherry.agent.spec.views import Container, Pod


def sync_pod(snapshot: PodSnapshot) -> SyncPlan:
    """Decide the next actions for one pod."""
    pod = snapshot.pod
    if pod is None:
        return _plan_removal(snapshot)
    if termination_reason(snapshot) is not None:
        return _plan_termination(snapshot)
    if snapshot.suspend_by is not None:
        return SyncPlan(next_kills(snapshot))
    sandbox = usable_sandbox(pod, snapshot.runtime)
    plan = (
        _replace_sandbox(snapshot, pod)
        if sandbox is None
        else _plan_running_pod(snapshot, pod, sandbox)
    )
    wakes = [t for t in (plan.wake_at, active_deadline(pod)) if t is not None]
    garbage = tuple(_garbage_collection_actions(snapshot.runtime)) if not plan.actions else ()
    return SyncPlan((*plan.actions, *garbage), min(wakes, default=None), plan.settled)


# -- ending -----------------------------------------------------------------------------


def _plan_removal(snapshot: PodSnapshot) -> SyncPlan:
    if kills := next_kills(snapshot):
        return SyncPlan(kills)
    removals = [RemoveSandbox(s.id) for s in snapshot.runtime.sandboxes]
    sandbox_ids = {s.id for s in snapshot.runtime.sandboxes}
    strays = [
        RemoveContainer(c.id, c.name, c.attempt)
        for c in snapshot.runtime.containers
        if c.sandbox_id not in sandbox_ids
    ]
    actions: tuple[Action, ...] = (*_stop_sandbox_actions(snapshot), *removals, *strays)
    return SyncPlan(actions, settled=not actions)


def _plan_termination(snapshot: PodSnapshot) -> SyncPlan:
    if kills := next_kills(snapshot):
        return SyncPlan(kills)
    stops = tuple(_stop_sandbox_actions(snapshot))
    return SyncPlan(stops, settled=not stops)


def _stop_sandbox_actions(snapshot: PodSnapshot) -> Iterator[StopSandbox]:
    for sandbox in snapshot.runtime.sandboxes:
        if sandbox.ready or sandbox.id not in snapshot.stopped:
            yield StopSandbox(sandbox.id)


# -- running ----------------------------------------------------------------------------


def _replace_sandbox(snapshot: PodSnapshot, pod: Pod) -> SyncPlan:
    runtime = snapshot.runtime
    if left := live_containers(runtime):
        message = "Pod sandbox changed, it will be killed and re-created."
        return SyncPlan(tuple(_kill_action(pod, record, message) for record in left))
    failure = snapshot.failures.get("")  # the sandbox's failure has no container name
    if failure is not None and snapshot.now < failure.retry_at:
        return SyncPlan(wake_at=failure.retry_at)
    attempt = runtime.sandbox.attempt + 1 if runtime.sandbox is not None else 0
    return SyncPlan((*_stop_sandbox_actions(snapshot), RunSandbox(attempt)))


def _kill_action(
    pod: Pod, record: ContainerRecord, message: str, probe: Probe | None = None
) -> KillContainer:
    """Return the action that kills one container while its pod keeps running.

    A failed `probe` may override the pod's `terminationGracePeriodSeconds`.
    """
    grace_s = probe.termination_grace_period_seconds if probe is not None else None
    return KillContainer(
        record.id, record.name, grace_s or pod.spec.termination_grace_period_seconds, message
    )


def _plan_running_pod(snapshot: PodSnapshot, pod: Pod, sandbox: Sandbox) -> SyncPlan:
    if old := [
        r
        for r in live_containers(snapshot.runtime)
        if predates_restart_all(pod, snapshot.runtime, r)
    ]:
        return SyncPlan(
            tuple(KillContainer(r.id, r.name, 0, "Restarting all containers") for r in old)
        )
    steps = [_plan_init_containers(snapshot, pod, sandbox)]
    steps += [
        _plan_ephemeral_container(snapshot, pod, sandbox, c) for c in pod.spec.ephemeral_containers
    ]
    if is_initialized(pod, snapshot.runtime, snapshot.started):
        apps = [c for c in pod.spec.containers if not has_ended_permanently(pod, snapshot, c)]
        steps += [_plan_container(snapshot, pod, sandbox, c, init=False) for c in apps]
    steps.append(plan_resize(snapshot, pod))
    wakes = [s.wake_at for s in steps if s.wake_at is not None]
    return SyncPlan(tuple(a for s in steps for a in s.actions), min(wakes, default=None))


def _plan_init_containers(snapshot: PodSnapshot, pod: Pod, sandbox: Sandbox) -> SyncPlan:
    """Plan the restart of sidecars that have ended, and the start of the next init container."""
    steps: list[SyncPlan] = []
    pod_is_initialized = is_initialized(pod, snapshot.runtime, snapshot.started)
    for container in pod.spec.init_containers:
        done = is_init_done(pod, container, snapshot.runtime, sandbox, snapshot.started)
        is_pending = not done and not pod_is_initialized
        if container.is_sidecar or is_pending:
            steps.append(_plan_container(snapshot, pod, sandbox, container, init=True))
        if is_pending:
            break
    wakes = [s.wake_at for s in steps if s.wake_at is not None]
    return SyncPlan(tuple(a for s in steps for a in s.actions), min(wakes, default=None))


def _plan_ephemeral_container(
    snapshot: PodSnapshot, pod: Pod, sandbox: Sandbox, container: Container
) -> SyncPlan:
    """Plan the start of an ephemeral container, which is never restarted or waited for."""
    record = latest_attempt(snapshot.runtime, container.name)
    if record is not None and record.state is not ContainerState.CREATED:
        return SyncPlan()
    target = container.target_container_name
    if record is None and target and not _is_running(latest_attempt(snapshot.runtime, target)):
        return SyncPlan()  # the debugger needs the target's processes
    plan = _plan_container(snapshot, pod, sandbox, container, init=False)
    aimed = latest_attempt(snapshot.runtime, target) if target else None
    if aimed is None:
        return plan
    actions = [
        replace(a, target_id=aimed.id) if isinstance(a, StartContainer) else a for a in plan.actions
    ]
    return replace(plan, actions=tuple(actions))


def _is_running(record: ContainerRecord | None) -> bool:
    return record is not None and record.state is ContainerState.RUNNING


def _plan_container(
    snapshot: PodSnapshot, pod: Pod, sandbox: Sandbox, container: Container, *, init: bool
) -> SyncPlan:
    """Plan the next step for one container: start it, kill it, or wait for its back-off."""
    name = container.name
    round_ = restart_all_count(pod, snapshot.runtime)
    record = latest_attempt(snapshot.runtime, name)
    if record is not None and record.sandbox_id == sandbox.id:
        match record.state:
            case ContainerState.RUNNING | ContainerState.UNKNOWN:
                message = _kill_reason(snapshot, container, record, init=init)
                probe = _failed_probe(snapshot, container, record)
                return SyncPlan((_kill_action(pod, record, message, probe),) if message else ())
            case ContainerState.CREATED:  # an agent died between create and start
                again = StartContainer(name, record.attempt, record.backoff_s, init, round=round_)
                return SyncPlan((RemoveContainer(record.id, name, record.attempt), again))
            case ContainerState.EXITED:
                pass
    # A container that is replaced has not crashed: neither it nor its successor waits.
    crashed = record if record is not None and not needs_replacement(container, record) else None
    # Nor has one that was only stopped because another container triggered RestartAllContainers.
    if (
        crashed is not None
        and crashed.restart_all_count < round_
        and not restart_rule_action(container, crashed)
    ):
        crashed = None
    # With new resources, as after an OOM kill, the next run may succeed, so it does not wait.
    if crashed is not None and _gets_new_resources(snapshot, pod, container, crashed):
        crashed = None
    not_before = restart_at(crashed, snapshot) if crashed is not None else 0.0
    failure = snapshot.failures.get(name)
    if failure is not None:
        not_before = max(not_before, failure.retry_at)
    if snapshot.now < not_before:
        return SyncPlan(wake_at=not_before)
    attempt = record.attempt + 1 if record is not None else _first_attempt(pod, name)
    return SyncPlan((StartContainer(name, attempt, next_backoff_s(crashed), init, round=round_),))


def _gets_new_resources(
    snapshot: PodSnapshot, pod: Pod, container: Container, record: ContainerRecord
) -> bool:
    """Tell whether the container's next run gets new resources, as after an OOM kill."""
    if is_pod_resize_granted(snapshot, pod, record):
        return True
    had = actual_resources(pod, record, snapshot.applied)
    if had is None or same_cpu_and_memory(had, container.resources):
        return False
    pending_reason, _ = resize_pending_reason(snapshot, pod)
    return not pending_reason


def _kill_reason(
    snapshot: PodSnapshot, container: Container, record: ContainerRecord, *, init: bool
) -> str:
    """Return why a container is killed and started anew, "" if it is left alone."""
    if record.state is ContainerState.UNKNOWN:
        return f"Container {record.name} is in unknown state, try killing it before restart"
    if record.id in snapshot.unhealthy:
        return snapshot.unhealthy[record.id]
    if needs_replacement(container, record) and (container.is_sidecar or not init):
        return f"Container {record.name} definition changed, will be restarted"
    return ""


def _failed_probe(
    snapshot: PodSnapshot, container: Container, record: ContainerRecord
) -> Probe | None:
    if record.id not in snapshot.unhealthy:
        return None
    starting = container.startup_probe is not None and record.id not in snapshot.started
    return container.startup_probe if starting else container.liveness_probe


def _first_attempt(pod: Pod, name: str) -> int:
    """Return the restart count for a container of which the runtime has no record.

    It is 0, unless the pod's status shows an earlier run that the runtime has lost.
    """
    ran = pod.container_status(name)
    return 0 if ran is None or not ran.container_id else ran.restart_count + 1


def _garbage_collection_actions(runtime: RuntimePod) -> Iterator[Action]:
    """Yield the actions that remove old dead containers and unused old sandboxes.

    The last two runs of each container are kept, for `kubectl logs --previous`, and so is the
    newest sandbox. `runtime` lists containers and sandboxes newest first.
    """
    runs_seen: dict[str, int] = {}
    sandboxes_in_use: set[str] = set()
    for record in runtime.containers:
        runs_seen[record.name] = runs_seen.get(record.name, 0) + 1
        if runs_seen[record.name] <= 2 or not has_exited(record):
            sandboxes_in_use.add(record.sandbox_id)
        else:
            yield RemoveContainer(record.id, record.name, record.attempt)
    for sandbox in runtime.sandboxes[1:]:
        if sandbox.id not in sandboxes_in_use:
            if sandbox.ready:
                yield StopSandbox(sandbox.id)
            yield RemoveSandbox(sandbox.id)
