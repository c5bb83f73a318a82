"""The loop of a test cluster: which time is skipped, and which is not."""

import asyncio

from wherry.testing.virtual_time_loop import REAL, ClusterLoop

DAY_S = 86_400


def run(main):
    with asyncio.Runner(loop_factory=ClusterLoop) as runner:
        return runner.run(main(runner.get_loop()))


def days_of_a_daily_timer(move):
    async def main(loop):
        days = []
        began = loop.now()

        def tick():
            days.append(round((loop.now() - began) / DAY_S))
            loop.call_later(DAY_S, tick)

        loop.call_later(DAY_S, tick)
        move(loop)
        await loop.advance(2.2 * DAY_S)
        return days

    return run(main)


def test_advance_fires_every_timer_tick_and_jump_fires_only_one():
    assert days_of_a_daily_timer(lambda _: None) == [1, 2]
    assert days_of_a_daily_timer(lambda loop: loop.jump(30 * DAY_S)) == [30, 31, 32]


def test_clock_is_not_advanced_inside_a_real_time_block():
    async def main(loop):
        async with asyncio.TaskGroup() as tasks:
            with loop.real_time():
                tasks.create_task(loop.advance(DAY_S))
                await asyncio.sleep(0.02)
                held = loop.ahead_s
        return held, round(loop.ahead_s)

    assert run(main) == (0, DAY_S)


def test_constantly_busy_operator_does_not_block_the_clock_forever(caplog):
    async def main(loop):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(loop.advance(DAY_S, settle_s=0.001))
            async with loop.real_timeout(REAL.monotonic() + 60):
                while "never quiet" not in caplog.text:
                    loop.record_activity()
                    await asyncio.sleep(0)
        return round(loop.ahead_s)

    assert run(main) == DAY_S
