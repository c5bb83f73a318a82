"""Other resources for running containers, and containers for debugging: decision and status."""

import dataclasses
from typing import Any

import pytest

from support.objects.agent import exited, has, pod, running, sandbox
from wherry.agent.pod.lifecycle.resize import (
    DEFERRED_S,
    RESOURCES_ANNOTATION,
    reserved_resources,
    resize_key,
    resources_annotation,
)
from wherry.agent.pod.lifecycle.sync import sync_pod
from wherry.agent.pod.lifecycle.sync_types import (
    ActionFailure,
    KillContainer,
    PodSnapshot,
    RemoveContainer,
    ResizeContainer,
    StartContainer,
    SyncPlan,
)
from wherry.agent.pod.status.render import StatusInputs, render_status
from wherry.agent.runtime.config import BACKOFF_ANNOTATION, PodRef
from wherry.agent.runtime.interface import ContainerRecord, ContainerState, ContainerStats
from wherry.agent.spec.resources import CpuAndMemory
from wherry.agent.spec.views import Container, Pod
from wherry.agent.stats.usage import CpuSample, cpu_usage_between

SMALL = {"requests": {"cpu": "100m", "memory": "32Mi"}, "limits": {"memory": "64Mi"}}
BIG = {"requests": {"cpu": "200m", "memory": "32Mi"}, "limits": {"memory": "64Mi"}}
SIZE = CpuAndMemory(1000, 1 << 30)
NOW = 200.0
DEBUGGER = {"name": "d", "image": "busybox"}


def resized(asked: dict[str, Any], **container: Any) -> Pod:
    return pod({"containers": [{"name": "c", "image": "i:1", "resources": asked, **container}]})


def made_with(resources: dict[str, Any]) -> ContainerRecord:
    before = resized(resources).spec.containers[0]
    return dataclasses.replace(
        running(), annotations={RESOURCES_ANNOTATION: resources_annotation(before)}
    )


def seen(of: Pod, *records: ContainerRecord, **more: Any) -> PodSnapshot:
    return PodSnapshot(
        of, has(sandbox(), *records), NOW, started=frozenset({"c0"}), size=SIZE, **more
    )


def status(snapshot: PodSnapshot) -> dict[str, Any]:
    assert snapshot.pod is not None
    observed = StatusInputs(("192.0.2.1",), "containerd", ready=frozenset({"c0"}))
    return render_status(snapshot.pod, snapshot, observed)


def resizing(rendered: dict[str, Any]) -> list[tuple[str, str]]:
    return [
        (c["type"], c.get("reason", ""))
        for c in rendered["conditions"]
        if c["type"].startswith("PodResize")
    ]


RESTART = [{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]
RESTART_MEMORY = [{"resourceName": "memory", "restartPolicy": "RestartContainer"}]
RESIZE = ResizeContainer("c0", "c")
KILL = KillContainer("c0", "c", 30.0, "Container c resize requires restart")


@pytest.mark.parametrize(
    ("before", "asked", "container", "actions"),
    [
        pytest.param(SMALL, SMALL, {}, (), id="as it is"),
        pytest.param(SMALL, BIG, {}, (RESIZE,), id="another amount"),
        pytest.param(
            SMALL, {**SMALL, "requests": {"cpu": "0.1", "memory": "32768Ki"}}, {}, (), id="same"
        ),
        pytest.param(SMALL, BIG, {"resizePolicy": RESTART}, (KILL,), id="restarted for it"),
        pytest.param(SMALL, BIG, {"resizePolicy": RESTART_MEMORY}, (RESIZE,), id="for the other"),
        pytest.param(SMALL, {"requests": {"cpu": "2"}}, {}, (), id="more than the node has"),
    ],
)
def test_resize_actions_follow_from_old_and_new_resources(
    before: dict[str, Any],
    asked: dict[str, Any],
    container: dict[str, Any],
    actions: tuple[Any, ...],
) -> None:
    assert sync_pod(seen(resized(asked, **container), made_with(before))) == SyncPlan(actions)


def test_an_init_container_is_resized_while_it_runs_and_holds_nothing_afterwards() -> None:
    init = {"name": "c", "image": "i:1", "resources": BIG, "resizePolicy": RESTART}
    of = pod({"initContainers": [init], "containers": [{"name": "app", "image": "i:1"}]})
    assert sync_pod(seen(of, made_with(SMALL))) == SyncPlan((RESIZE,))
    for code, cpu in ((1, 100), (0, 200)):
        over = dataclasses.replace(exited(code=code), annotations=made_with(SMALL).annotations)
        assert reserved_resources(of, has(sandbox(), over), {}).cpu_millicores == cpu


def test_container_created_by_an_older_agent_is_not_resized() -> None:
    assert sync_pod(seen(resized(BIG), running())) == SyncPlan()


def test_resources_already_applied_are_not_resized_again() -> None:
    of = resized(BIG)
    told = {"c0": of.spec.containers[0].resources}
    assert sync_pod(seen(of, made_with(SMALL), applied=told)) == SyncPlan()
    said = {"containerStatuses": [{"name": "c", "containerID": "x://c0", "resources": BIG}]}
    again = pod({"containers": [{"name": "c", "image": "i:1", "resources": BIG}]}, status=said)
    assert sync_pod(seen(again, made_with(SMALL))) == SyncPlan()


def test_status_shows_actual_resources_and_resize_conditions() -> None:
    before = status(seen(resized(SMALL), made_with(SMALL)))
    assert resizing(before) == []
    assert before["containerStatuses"][0]["resources"] == SMALL
    during = status(seen(resized(BIG), made_with(SMALL)))
    assert resizing(during) == [("PodResizeInProgress", "")]
    assert during["containerStatuses"][0]["resources"] == SMALL
    assert during["containerStatuses"][0]["allocatedResources"] == BIG["requests"]
    failures = {resize_key("c0"): ActionFailure("Error", "no", NOW + 9)}
    failed = seen(resized(BIG), made_with(SMALL), failures=failures)
    assert resizing(status(failed)) == [("PodResizeInProgress", "Error")]
    assert sync_pod(failed) == SyncPlan((), NOW + 9)
    huge = status(seen(resized({**BIG, "requests": {"cpu": "2"}}), made_with(SMALL)))
    assert resizing(huge) == [("PodResizePending", "Infeasible")]
    assert huge["containerStatuses"][0]["allocatedResources"] == SMALL["requests"]
    of_pod = [each["allocatedResources"] for each in (before, during, huge)]
    assert of_pod == [SMALL["requests"], BIG["requests"], SMALL["requests"]]


MORE_CPU = {**SMALL, "requests": {"cpu": "600m", "memory": "32Mi"}}
LESS_CPU = {**SMALL, "requests": {"cpu": "50m", "memory": "32Mi"}}


@pytest.mark.parametrize(
    ("asked", "others", "said"),
    [
        (MORE_CPU, CpuAndMemory(400), ""),
        (
            MORE_CPU,
            CpuAndMemory(401),
            "Node didn't have enough resource: cpu, requested: 600, used: 401, capacity: 1000",
        ),
        # Who asks for less gets it, be the node as full as it may.
        (LESS_CPU, CpuAndMemory(5000, 1 << 40), ""),
        (
            {"requests": {"cpu": "100m", "memory": "1000Mi"}, "limits": {"memory": "1000Mi"}},
            CpuAndMemory(0, 100 << 20),
            "Node didn't have enough resource: memory, requested: 1048576000, used: 104857600, "
            "capacity: 1073741824",
        ),
    ],
)
def test_resize_is_pending_until_the_node_has_capacity(
    asked: dict[str, Any], others: CpuAndMemory, said: str
) -> None:
    snapshot = seen(resized(asked), made_with(SMALL), others=others)
    told = [c for c in status(snapshot)["conditions"] if c["type"].startswith("PodResize")]
    if not said:
        assert sync_pod(snapshot).actions == (RESIZE,)
        assert [c["type"] for c in told] == ["PodResizeInProgress"]
        return
    assert sync_pod(snapshot) == SyncPlan((), NOW + DEFERRED_S)
    assert [(c["type"], c["reason"], c["message"]) for c in told] == [
        ("PodResizePending", "Deferred", said)
    ]
    [container] = status(snapshot)["containerStatuses"]
    assert container["allocatedResources"] == SMALL["requests"]
    room = dataclasses.replace(snapshot, others=CpuAndMemory())
    assert sync_pod(room).actions == (RESIZE,)


def test_allocated_resources_are_the_applied_ones_not_the_requested_ones() -> None:
    of = resized(MORE_CPU)
    assert reserved_resources(of, has(sandbox()), {}) == CpuAndMemory(600, 32 << 20)
    assert reserved_resources(of, has(sandbox(), made_with(SMALL)), {}) == CpuAndMemory(
        100, 32 << 20
    )
    told = {"c0": of.spec.containers[0].resources}
    assert reserved_resources(of, has(sandbox(), made_with(SMALL)), told) == CpuAndMemory(
        600, 32 << 20
    )


@pytest.mark.parametrize(
    ("debugger", "records", "actions"),
    [
        pytest.param(DEBUGGER, [running()], (StartContainer("d", 0, 0.0),), id="started"),
        pytest.param(
            {**DEBUGGER, "targetContainerName": "c"},
            [running()],
            (StartContainer("d", 0, 0.0, target_id="c0"),),
            id="beside its target",
        ),
        pytest.param(DEBUGGER, [running(), running("d")], (), id="runs"),
        pytest.param(DEBUGGER, [running(), exited("d")], (), id="is not restarted"),
        pytest.param(
            DEBUGGER,
            [running(), dataclasses.replace(running("d"), state=ContainerState.CREATED)],
            (RemoveContainer("d0", "d", 0), StartContainer("d", 0, 0.0)),
            id="the agent died before its start",
        ),
    ],
)
def test_sync_plans_actions_for_ephemeral_containers(
    debugger: dict[str, Any], records: list[ContainerRecord], actions: tuple[Any, ...]
) -> None:
    assert sync_pod(seen(pod({"ephemeralContainers": [debugger]}), *records)) == SyncPlan(actions)


def test_ephemeral_container_does_not_affect_the_pods_status() -> None:
    of = pod({"ephemeralContainers": [DEBUGGER], "restartPolicy": "Never"})
    plain = status(seen(pod({"restartPolicy": "Never"}), running()))
    rendered = status(seen(of, running(), exited("d", code=3)))
    (said,) = rendered.pop("ephemeralContainerStatuses")
    assert rendered == plain
    assert said["state"]["terminated"]["exitCode"] == 3
    assert (said["ready"], "started" in said) == (False, False)
    waiting = {"containers": [{"name": "c", "image": "i"}], "ephemeralContainers": [DEBUGGER]}
    (said,) = status(seen(pod(waiting), running()))["ephemeralContainerStatuses"]
    assert "waiting" in said["state"]


def test_cpu_rates_are_computed_between_two_samples() -> None:
    def stats(name: str, ns: int) -> ContainerStats:
        return ContainerStats(name, name, PodRef("ns", "p", "u"), 0.0, ns, 0, 0)

    before = CpuSample(100.0, (stats("a", 1_000_000_000), stats("gone", 5)), 10)
    after = CpuSample(104.0, (stats("a", 3_000_000_000), stats("new", 7)), 8_000_000_010)
    used = cpu_usage_between(before, after)
    assert used.nanocores == {"a": 500_000_000}
    assert (used.window_s, used.machine_nanocores) == (4.0, 2_000_000_000)


def test_recorded_container_resources_omit_huge_pages() -> None:
    made: Container = resized(
        {**SMALL, "limits": {"memory": "64Mi", "hugepages-2Mi": "4Mi"}}
    ).spec.containers[0]
    assert "hugepages" not in resources_annotation(made)


@pytest.mark.parametrize(
    ("asked", "at_once"), [(SMALL, False), (BIG, True), ({"requests": {"cpu": "2"}}, False)]
)
def test_a_granted_resize_ends_the_back_off(asked: dict[str, Any], at_once: bool) -> None:
    record = made_with(SMALL)
    crashed = dataclasses.replace(
        record,
        state=ContainerState.EXITED,
        exit_code=137,
        finished_at=NOW,
        annotations={**record.annotations, BACKOFF_ANNOTATION: "300"},
    )
    reported = status(seen(resized(asked), crashed))
    of = pod({"containers": [{"name": "c", "image": "i:1", "resources": asked}]}, status=reported)
    assert [start.backoff_s for start in sync_pod(seen(of, crashed)).actions] == [0] * at_once


def test_container_statuses_are_sorted_by_name() -> None:
    of = pod({"containers": [{"name": name, "image": "i:1"} for name in "cab"]})
    assert [each["name"] for each in status(seen(of))["containerStatuses"]] == ["a", "b", "c"]
