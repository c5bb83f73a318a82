"""What three members cost when nobody asks anything."""

import asyncio

from _report import Report
from store.load import cpu_of
from store.rig import Pair


async def idle(report: Report, pair: Pair, seconds: float) -> None:
    """Of one core, in percent; both clusters over the same time."""
    await asyncio.sleep(1)
    used = cpu_of(pair.pids)
    etcd_used = cpu_of(pair.etcd_pids)
    await asyncio.sleep(seconds)
    used = cpu_of(pair.pids) - used
    etcd_used = cpu_of(pair.etcd_pids) - etcd_used
    report.add("idle, three members", used / seconds * 100, "% core")
    report.add("idle, three members, etcd", etcd_used / seconds * 100, "% core")
    report.add("idle, three members, of etcd's", used / etcd_used, "x", "<= 0.85")
