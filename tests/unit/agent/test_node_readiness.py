"""A node reports Ready as soon as it is, and sends no more heartbeats while it waits."""

import asyncio

import pytest

from support.agent.hollow_bench import Bench, play
from support.waiting import eventually
from wherry.agent.runtime.hollow.runtime import HollowRuntime
from wherry.agent.runtime.interface import RuntimeHealth
from wherry.api.kinds import LEASE, NODE


class WithoutNetwork(HollowRuntime):
    network_message = "cni plugin not initialized"

    async def health(self):
        return RuntimeHealth(network_message=self.network_message)


def ready_status(bench: Bench):
    conditions = [c for node in bench.api.objects(NODE) for c in node["status"]["conditions"]]
    return next((each["status"] for each in conditions if each["type"] == "Ready"), None)


@pytest.mark.parametrize("network_after_s", [1, 4, 303])
def test_node_is_ready_within_a_second_of_its_network(network_after_s):
    async def scenario(bench):
        await eventually(lambda: ready_status(bench) == "False")
        await asyncio.sleep(network_after_s)
        bench.runtime.network_message = ""
        await asyncio.sleep(1)
        assert ready_status(bench) == "True"

    play(scenario, runtime=WithoutNetwork)


def test_node_that_is_not_ready_renews_its_lease_every_ten_seconds():
    async def scenario(bench):
        await eventually(lambda: bench.api.objects(LEASE))
        renewals = set()
        for _ in range(380):
            renewals.add(bench.api.objects(LEASE)[0]["spec"]["renewTime"])
            await asyncio.sleep(0.25)
        assert len(renewals) in (9, 10)

    play(scenario, runtime=WithoutNetwork)
