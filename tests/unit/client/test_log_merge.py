"""The client's side of a log search: the merge of nodes, and what a reconnect repeats."""

import asyncio

from hypothesis import given
from hypothesis import strategies as st

from support import virtual_loop
from wherry.api.log_search import Batch, LogLine
from wherry.client.log_search import OVERLAP_NS, Cursor, merge

TIMES = st.lists(st.integers(1, 9), max_size=12).map(sorted)


def line(time_ns: int, text: str = "", pod: str = "p") -> LogLine:
    return LogLine(time_ns, "node", pod, pod, "main", 0, "stdout", text)


@given(nodes=st.lists(TIMES, max_size=4), size=st.integers(1, 4))
def test_log_lines_from_nodes_are_merged_by_time(nodes: list[list[int]], size: int):
    shown: list[int] = []

    async def show(lines) -> None:
        shown.extend(each.time_ns for each in lines)

    answers = [asyncio.Queue[Batch]() for _ in nodes]
    for answer, times in zip(answers, nodes, strict=True):
        for part in (times[at : at + size] for at in range(0, len(times), size)):
            answer.put_nowait(Batch([*map(line, part)], part[-1]))
        answer.put_nowait(Batch([], 0, complete=True))
    virtual_loop.run(merge(answers, show))
    assert shown == sorted(time for times in nodes for time in times)


@given(times=TIMES, cuts=st.lists(st.integers(0, 12), max_size=4), complete=st.booleans())
def test_reconnect_neither_repeats_nor_loses_lines(
    times: list[int], cuts: list[int], complete: bool
):
    lines = [line(t * OVERLAP_NS // 3, str(n), "pq"[n % 3 == 0]) for n, t in enumerate(times)]
    cursor = Cursor(0)
    shown = []
    for cut in [*(sorted(cuts) if complete else cuts), len(lines)]:
        sent = [each for each in lines[:cut] if each.time_ns >= cursor.since_ns]
        shown += cursor.take(Batch(sent, sent[-1].time_ns if sent else 0, complete)).lines
        cursor.reconnect()
    assert shown == lines
