"""The store beside etcd: large writes, snapshots, distant members, slow and failing disks."""

import secrets
import signal
import statistics
import time
from dataclasses import dataclass
from functools import partial
from itertools import cycle

from _report import Report
from links.clusters import Cluster, both_clusters
from links.pairs import add_counts, add_times, seconds_until, side_by_side

from lablib.slow.disk import DiskDelays
from lablib.slow.link import LinkShape

SLOW_DISK = DiskDelays(0.05, 0.5, stall_s=3, stall_chance=0.02)
FAST_S = 0.5
STEP_S = 15.0
WRITE_PAUSE_S = 0.1  # bounds the load; it waits for nothing


@dataclass(frozen=True)
class Writes:
    """What came of a series of writes; `median_s` is None if all failed."""

    median_s: float | None
    failed: int
    elections: int


def write_for(seconds: float, size: int, cluster: Cluster) -> Writes:
    """Write one value after another at the member that leads at first."""
    leader = cluster.roles()[0]
    term = cluster.term()
    times_s = []
    end = time.perf_counter() + seconds
    while time.perf_counter() < end:
        times_s.append(cluster.put_s(leader, "key", secrets.token_urlsafe(size * 3 // 4)))
        time.sleep(0.3)
    stored = [each for each in times_s if each is not None]
    median_s = statistics.median(stored) if stored else None
    return Writes(median_s, len(times_s) - len(stored), cluster.term() - term)


def compare_writes(
    report: Report, line: str, clusters: list[Cluster], seconds: float, size: int = 100
) -> None:
    both = side_by_side(clusters, partial(write_for, seconds, size))
    add_times(report, line, [each.median_s for each in both])
    goal = "" if both[1].failed else "<= 0"
    add_counts(report, f"{line}, failed", [each.failed for each in both], "writes", goal)
    add_counts(report, f"{line}, elections", [each.elections for each in both], "terms")


def catch_up_s(rate: str, cluster: Cluster) -> float | None:
    """Return how long a member takes to get a snapshot of 8 MB."""
    *others, away = cluster.roles()
    cluster.members.kill(away, signal.SIGTERM)
    for number in range(220):
        cluster.put_s(others[0], f"key-{number}", secrets.token_urlsafe(27_500))
    for name in others:  # afterwards neither has the log from its beginning
        cluster.members.kill(name, signal.SIGTERM)
    for name in others:
        cluster.start(name)
    cluster.put_s(cluster.roles()[0], "last", "here")
    cluster.slow_down(LinkShape(rate), away)
    cluster.start(away)
    return seconds_until(
        lambda: "here" in (cluster.etcdctl(away, "get", "last", "--consistency=s") or ""),
        time.perf_counter(),
    )


@dataclass(frozen=True)
class Recovery:
    """When writes were fast again, None for never; and how many were slow or failed afterwards."""

    after_s: float | None
    slow: int
    failed: int


def slow_down_leader(fsyncs_s: tuple[float, ...], cluster: Cluster) -> Recovery:
    """Raise the leader's fsync step by step, and write at the other members.

    The time counts from the first step at which a write that waits for that disk is not fast.
    """
    leader, *others = cluster.roles()
    writes: list[tuple[float, float | None]] = []  # when each ended, and how long it took
    began = None
    for fsync_s in fsyncs_s:
        DiskDelays(fsync_s, fsync_s).save(cluster.disk_delays(leader))
        step_began = time.perf_counter()
        if began is None and fsync_s > FAST_S:
            began = step_began
        for name in cycle(others):
            if time.perf_counter() > step_began + STEP_S:
                break
            took_s = cluster.put_s(name, "key", "value")
            if began is not None:
                writes.append((time.perf_counter() - began, took_s))
            time.sleep(WRITE_PAUSE_S)
    DiskDelays().save(cluster.disk_delays(leader))
    for number, (ended_s, took_s) in enumerate(writes):
        if took_s is not None and took_s < FAST_S:
            later_s = [each for _, each in writes[number:]]
            slow = sum(each is not None and each >= FAST_S for each in later_s)
            return Recovery(ended_s, slow, later_s.count(None))
    return Recovery(None, 0, 0)


def compare_failing_disks(report: Report) -> None:
    for fsyncs_s in ((0.25, 1.0, 3.0), (1.0, 3.0)):
        with both_clusters() as clusters:
            both = side_by_side(clusters, partial(slow_down_leader, fsyncs_s))
        line = f"the leader's fsync rises to {', '.join(f'{each:g}' for each in fsyncs_s)} s"
        add_times(report, f"{line}, fast again", [each.after_s for each in both])
        slow = [each.slow for each in both]
        add_counts(report, f"{line}, slow afterwards", slow, "writes", "<= 0")
        failed = [each.failed for each in both]
        add_counts(report, f"{line}, failed afterwards", failed, "writes", "<= 0")


def measure(report: Report) -> None:
    with both_clusters() as clusters:
        for cluster in clusters:
            cluster.slow_down(LinkShape("10mbit"))
        compare_writes(report, "900 KB at 10 Mbit/s", clusters, 8, 900_000)
        for cluster in clusters:
            cluster.heal()
            _, slow, dead = cluster.roles()
            cluster.members.kill(dead)
            cluster.slow_down(LinkShape("2mbit"), slow)
        compare_writes(report, "400 KB at 2 Mbit/s, one dead", clusters, 8, 400_000)
    for megabits in (3, 10):
        with both_clusters() as clusters:
            times_s = side_by_side(clusters, partial(catch_up_s, f"{megabits}mbit"))
            add_times(report, f"a snapshot of 8 MB at {megabits} Mbit/s", times_s)
    with both_clusters() as clusters:
        for round_trip_ms, loss in ((30, 0), (100, 0), (100, 1), (100, 3), (200, 0)):
            for cluster in clusters:  # a round trip passes two links twice
                cluster.slow_down(LinkShape(delay_ms=round_trip_ms / 4, loss_percent=loss))
            line = f"a write over {round_trip_ms} ms, {loss} % loss"
            compare_writes(report, line, clusters, 45 if loss else 8)
    with both_clusters() as clusters:
        for cluster in clusters:
            for name in cluster.names:
                SLOW_DISK.save(cluster.disk_delays(name))
        compare_writes(report, "a write on slow disks", clusters, 90)
    compare_failing_disks(report)
