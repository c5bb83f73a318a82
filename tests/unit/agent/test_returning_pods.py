"""A deleted pod that returns with its uid while the agent still stops or removes it."""

import asyncio

import pytest

from support.agent.hollow_bench import Bench, container, play
from support.objects.agent import ready
from wherry.agent.runtime.hollow.runtime import HollowRuntime
from wherry.api.errors import UnavailableError
from wherry.api.kinds import POD
from wherry.client.api import EventType

REMOVAL_S = 5


class SlowToStop(HollowRuntime):
    async def stop_sandbox(self, sandbox_id):
        await asyncio.sleep(REMOVAL_S)
        await super().stop_sandbox(sandbox_id)


async def deleted_and_restored(bench: Bench) -> str:
    """Return the id of the pod's first container."""
    await bench.create("p")
    saved = await bench.until(ready)
    await bench.api.delete(POD, "p", "default", grace_s=0)
    await asyncio.sleep(1)
    assert bench.agent.find_worker("default", "p").deleted_pod
    await bench.api._store(POD, EventType.ADDED, saved)
    return container(saved)["containerID"]


def test_pod_restored_with_the_same_uid_starts_again():
    async def scenario(bench: Bench) -> None:
        old = await deleted_and_restored(bench)
        await bench.until(lambda pod: ready(pod) and container(pod)["containerID"] != old)
        [running] = await bench.runtime.list_pods()
        assert len(running.sandboxes) == len(running.containers) == 1

    play(scenario, runtime=SlowToStop)


def test_restored_pod_does_not_start_if_it_was_deleted_again():
    async def scenario(bench: Bench) -> None:
        await deleted_and_restored(bench)
        await asyncio.sleep(1)
        await bench.api.delete(POD, "p", "default", grace_s=0)
        await asyncio.sleep(10 * REMOVAL_S)
        assert bench.agent.workers() == []
        assert await bench.runtime.list_pods() == []

    play(scenario, runtime=SlowToStop)


def test_a_pod_that_is_restored_while_it_terminates_runs_again():
    async def scenario(bench: Bench) -> None:
        await bench.create("p")
        saved = await bench.until(ready)
        old = container(saved)["containerID"]
        await bench.api.delete(POD, "p", "default", grace_s=30)
        await asyncio.sleep(1)
        await bench.api._store(POD, EventType.MODIFIED, saved)
        await bench.until(lambda pod: ready(pod) and container(pod)["containerID"] != old)

    play(scenario, runtime=SlowToStop)


@pytest.mark.parametrize("watch_is_late_s", [0, 60])
def test_a_pod_that_ended_while_the_masters_were_restored_runs_again(watch_is_late_s):
    """Its last status and its removal are still queued when the masters return."""

    async def scenario(bench: Bench) -> None:
        api = bench.api
        await bench.create("p")
        saved = await bench.until(ready)
        old = container(saved)["containerID"]
        await api.delete(POD, "p", "default", grace_s=30)
        await asyncio.sleep(1)

        async def down(*_args, **_options):
            raise UnavailableError("every master is dead")

        api.patch = api.delete = down
        await asyncio.sleep(60)
        del api.patch, api.delete
        api._objects[POD]["default", "p"] = saved
        await asyncio.sleep(watch_is_late_s)
        await api._store(POD, EventType.MODIFIED, await bench.pod("p"))
        await bench.until(lambda pod: ready(pod) and container(pod)["containerID"] != old)

    play(scenario, runtime=SlowToStop)
