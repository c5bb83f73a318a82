"""The part of `slow_disk` in which only the leader's disk slows down, step by step."""

import asyncio
import statistics
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import cycle
from pathlib import Path
from typing import Final

from lablib.chaos.contract import Clause
from lablib.chaos.experiment import Experiment
from lablib.chaos.rest import Connection, NoAnswerError
from lablib.chaos.timeline import Kind
from lablib.chaos.writers import tls
from lablib.layout import APISERVER_PORT
from lablib.names import Host, Role
from lablib.slow.disk import DiskDelays
from lablib.waiting import CLOCK

FSYNCS_S: Final = (0.25, 1.0, 3.0)
STEP_S: Final = 8.0
FAST_S: Final = 0.5
_ANSWER_S: Final = 10.0
_PAUSE_S: Final = 0.2


@dataclass(frozen=True, slots=True)
class Step:
    """The writes at the other masters while each of the leader's fsyncs took `fsync_s`."""

    fsync_s: float
    times_s: Sequence[float]
    failed: int

    def __str__(self) -> str:
        if not self.times_s:
            return f"all {self.failed} writes failed"
        return (
            f"{len(self.times_s)} writes took {statistics.median(self.times_s):.2f} s in the "
            f"median, and {max(self.times_s):.2f} s at most; {self.failed} failed"
        )

    @property
    def is_fast(self) -> bool:
        return bool(self.times_s) and not self.failed and statistics.median(self.times_s) < FAST_S


async def check_handover(experiment: Experiment, leader: Host, delays_file: Path) -> None:
    """Slow down the disk of `leader`, and check that writes at the other masters stay fast."""
    layout = experiment.layout
    connections = [
        Connection(str(layout.address(host)), APISERVER_PORT, tls(layout), _ANSWER_S)
        for host in layout.of(Role.MASTER)
        if host != leader
    ]
    steps = []
    try:
        for fsync_s in FSYNCS_S:
            DiskDelays(fsync_s, fsync_s).save(delays_file)
            experiment.mark(Kind.FAULT, f"every fsync on {leader.name} takes {fsync_s:g} s")
            steps.append(await _write_for_a_step(experiment, connections, fsync_s))
            experiment.mark(Kind.WRITE, f"at the other masters, {steps[-1]}")
    finally:
        DiskDelays().save(delays_file)
        for connection in connections:
            connection.close()
    slow = [step for step in steps if step.fsync_s > FAST_S and not step.is_fast]
    shown = (slow or steps)[-1]
    measured = f"with an fsync of {shown.fsync_s:g} s, {shown}"
    experiment.verdict.record(Clause.SLOW_LEADER, measured, holds=not slow)


async def _write_for_a_step(
    experiment: Experiment, connections: Sequence[Connection], fsync_s: float
) -> Step:
    path = f"/api/v1/namespaces/{experiment.namespace}/configmaps"
    body = {"metadata": {"generateName": "timed-"}, "data": {"n": "0"}}
    times_s: list[float] = []
    failed = 0
    ends_s = CLOCK.monotonic() + STEP_S
    for connection in cycle(connections):
        began_s = CLOCK.monotonic()
        if began_s >= ends_s:
            break
        try:
            is_stored = (await connection.request("POST", path, body)).status == 201
        except NoAnswerError:
            is_stored = False
        if is_stored:
            times_s.append(CLOCK.monotonic() - began_s)
        else:
            failed += 1
        await asyncio.sleep(_PAUSE_S)
    return Step(fsync_s, times_s, failed)
