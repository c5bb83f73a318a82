"""`/problems` and `/metrics` of a process, on a real socket."""

import asyncio
import threading

from prometheus_client import REGISTRY
from prometheus_client.core import GaugeMetricFamily

from wherry.process.health import Health, fetch_problems, probe_not_ready_reason


def test_a_problem_is_listed_while_it_lasts_and_leaves_readiness_alone():
    asyncio.run(story())


async def story():
    health = Health()
    health.mark_started()
    full = ["the disk is full; make room"]
    health.add_problem("disk", lambda: next(iter(full), None))
    async with await health.serve(0) as server:
        port = server.sockets[0].getsockname()[1]
        assert await fetch_problems(port) == {"disk": "the disk is full; make room"}
        assert await probe_not_ready_reason(port) is None
        full.clear()
        assert await fetch_problems(port) == {}
    assert await fetch_problems(port) is None


async def test_a_process_is_not_ready_before_it_has_added_its_check():
    """A store reads its log first, and may still refuse to start."""
    health = Health()
    reasons = ["no leader"]
    async with await health.serve(0) as server:
        port = server.sockets[0].getsockname()[1]
        assert "it is starting" in await probe_not_ready_reason(port)
        health.add_check("raft", lambda: next(iter(reasons), None))
        assert "no leader" in await probe_not_ready_reason(port)
        reasons.clear()
        assert await probe_not_ready_reason(port) is None


class SkippingLoop(asyncio.SelectorEventLoop):
    """An event loop with real sockets whose clock a test can move forward."""

    skipped_s = 0.0

    def time(self):
        return super().time() + self.skipped_s


class SlowCollector:
    def __init__(self):
        self.began = threading.Event()
        self.may_end = threading.Event()

    def describe(self):
        return []

    def collect(self):
        self.began.set()
        self.may_end.wait(60)
        return [GaugeMetricFamily("slow", "Takes long.", 1)]


def test_metrics_that_take_a_minute_to_render_are_still_answered():
    async def scrape():
        async with await Health().serve(0) as server:
            reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
            writer.write(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n")
            await asyncio.to_thread(slow.began.wait, 60)
            asyncio.get_running_loop().skipped_s = 60
            await asyncio.sleep(0.001)  # a later timer: every deadline before it has fired
            slow.may_end.set()
            answer = await reader.read()
            writer.close()
            return answer

    slow = SlowCollector()
    REGISTRY.register(slow)
    try:
        with asyncio.Runner(loop_factory=SkippingLoop) as runner:
            assert b"\nslow 1.0\n" in runner.run(scrape())
    finally:
        REGISTRY.unregister(slow)
