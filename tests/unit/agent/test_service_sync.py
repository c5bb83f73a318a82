"""The agent reports a proxy or DNS that has not synced."""

import asyncio

import pytest

from support.virtual_loop import run
from wherry.agent.node.service_sync import PERIOD_S, ServiceSyncMonitor


@pytest.mark.parametrize("reaches_masters", [True, False])
def test_lasting_problem_is_reported_only_while_the_agent_reaches_the_masters(reaches_masters):
    async def main():
        answers = {1: "", 2: "does not answer"}
        seen = []

        async def ask(port):
            return answers[port]

        ports = {"proxy": 1, "dns": 2, "overlay": 3}
        monitor = ServiceSyncMonitor(ports, lambda: reaches_masters, ask)
        async with asyncio.TaskGroup() as tasks:
            running = tasks.create_task(monitor.run())
            await asyncio.sleep(1)
            for answers[2] in ["does not answer"] * 3 + [""]:
                await asyncio.sleep(PERIOD_S)
                seen.append(monitor.problem)
            running.cancel()
        return seen

    problem = "the node's dns does not answer" if reaches_masters else ""
    assert run(main()) == ["", "", problem, ""]
