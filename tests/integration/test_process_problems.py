"""`/problems` of a process, on a real socket."""

import asyncio

import pytest

from wherry.process.health import Health, not_ready, problems

pytestmark = pytest.mark.integration


def test_a_problem_is_listed_while_it_lasts_and_leaves_readiness_alone():
    asyncio.run(story())


async def story():
    health, full = Health(), ["the disk is full; make room"]
    health.add_problem("disk", lambda: next(iter(full), None))
    async with await health.serve(0) as server:
        port = server.sockets[0].getsockname()[1]
        assert await problems(port) == {"disk": "the disk is full; make room"}
        assert await not_ready(port) is None
        full.clear()
        assert await problems(port) == {}
    assert await problems(port) is None
