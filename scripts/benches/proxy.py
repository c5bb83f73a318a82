"""The proxy with 5,000 Services of 4 endpoints, in both modes, in network namespaces. Needs root.

A sync is everything from decoded objects to the checkpoint and the kernel. CPU times include `nft`
and `iptables-restore`, whose own CPU time for the same input is the floor of a sync.
"""

import argparse
import asyncio
import gc
import os
import socket
import statistics
import sys
import tempfile
import time
from ipaddress import IPv4Address
from pathlib import Path
from typing import NamedTuple

import _policy
import msgspec
from _report import Report, children_cpu_s

from support.network.netns_lab import Lab, Place, lab
from wherry.api.objects import EndpointSlice, Service
from wherry.client.clock import SystemClock
from wherry.host.file import DiskFile
from wherry.proxy.checkpoint import Checkpoint
from wherry.proxy.config import RuleSettings
from wherry.proxy.conntrack import NetlinkConntrack
from wherry.proxy.host_network import NetlinkNodeHost
from wherry.proxy.ip_family_rules import FamilyRules
from wherry.proxy.lost_master_connections import LostMasterDisconnector, probe_readyz
from wherry.proxy.modes import create_proxiers
from wherry.proxy.service_port import build_service_ports

FACTS = RuleSettings("10.244.0.0/16")
BOUNDS = {"nftables": (1.8, 7.3, 5.9), "iptables": (1.6, 1.8, 1.8)}
"""Of a full sync, a replaced endpoint and a new Service: the measured ratios, and a fifth for
noise.
"""
CHANGES = 15
Objects = tuple[Service, EndpointSlice]


def objects(number: int, *, moved: bool = False) -> Objects:
    """Return a Service and its slice; `moved` replaces one endpoint."""
    first = IPv4Address("10.244.0.1") + 5 * number + moved
    service = {
        "metadata": {"namespace": "default", "name": f"s{number:05}"},
        "spec": {"clusterIP": str(IPv4Address("10.96.1.0") + number), "ports": [{"port": 80}]},
    }
    endpoints = [
        {"addresses": [str(first + n)], "nodeName": f"node-{(4 * number + n) % 200}"}
        for n in range(4)
    ]
    one = {"ports": [{"port": 8080}], "endpoints": endpoints}
    return msgspec.convert(service, Service), msgspec.convert(one, EndpointSlice)


class Cost(NamedTuple):
    """Of one pass; `cpu_s` includes `floor_s`, which `nft` or the iptables programs used."""

    wall_s: float
    cpu_s: float
    floor_s: float


class Node:
    """A host with a proxy's rules."""

    def __init__(self, host: Place, mode: str, directory: Path) -> None:
        self._checkpoint = Checkpoint(DiskFile(directory / f"{host.name}.json"))
        proxier = create_proxiers(host.thread, mode)["IPv4"]
        conntrack = NetlinkConntrack(host.thread)
        lost = LostMasterDisconnector(conntrack, probe_readyz, SystemClock())
        self._rules = FamilyRules("IPv4", proxier, conntrack, NetlinkNodeHost(host.thread), lost)

    async def sync(self, changed: list[Objects], *, resync: bool = False) -> Cost:
        began = time.perf_counter()
        own = time.process_time()
        children = children_cpu_s()
        found = {s.metadata.key: build_service_ports(s, [one], node="node-1") for s, one in changed}
        await self._checkpoint.update({"IPv4": found}, [])
        await self._rules.apply(found, FACTS, resync=resync)
        floor_s = children_cpu_s() - children
        return Cost(time.perf_counter() - began, time.process_time() - own + floor_s, floor_s)


def connect_s(address: str) -> float:
    """Return the median time of a TCP handshake through the Service."""
    times = []
    with socket.create_server(("", 8080)) as server:
        server.settimeout(10)
        for _ in range(50):
            with socket.socket() as client:
                began = time.perf_counter()
                client.connect((address, 80))
                times.append(time.perf_counter() - began)
                server.accept()[0].close()
    return statistics.median(times)


async def measure(report: Report, mode: str, count: int, made: Lab) -> None:
    large, small = made.hosts
    node = Node(large, mode, made.directory)
    services = [objects(number) for number in range(count)]
    full, replaced, added = BOUNDS[mode]
    wall_s, used_s, floor_s = await node.sync(services)
    report.add(f"{mode}: full sync of {count} Services", wall_s, "s")
    report.add(f"{mode}: the same, CPU", used_s, "s")
    report.add(f"{mode}: the same, to the floor", used_s / floor_s, "x", f"<= {full}")
    report.add(f"{mode}: resync without drift, CPU", (await node.sync([], resync=True)).cpu_s, "s")
    for what, changes, goal in (
        ("one endpoint replaced", [objects(n, moved=True) for n in range(CHANGES)], replaced),
        ("one Service added", [objects(count + n) for n in range(CHANGES)], added),
    ):
        costs = [await node.sync([change]) for change in changes]
        used_s = statistics.median(cost.cpu_s for cost in costs)
        report.add(f"{mode}: {what}, CPU", 1000 * used_s, "ms")
        ratio = statistics.median(cost.cpu_s / cost.floor_s for cost in costs)
        report.add(f"{mode}: {what}, to the floor", ratio, "x", f"<= {goal}")

    await Node(small, mode, made.directory).sync(services[-1:])
    for host in (large, small):  # the host itself answers for every endpoint
        await host.sh("ip", "route", "add", "local", FACTS.cluster_cidr, "dev", "lo")
        await NetlinkNodeHost(host.thread).prepare(FACTS.service_cidr)
    last = services[-1][0].spec.cluster_ip
    ratios = [
        await large.call(connect_s, last) / await small.call(connect_s, last) for _ in range(15)
    ]
    flat = "< 1.2" if mode == "nftables" else ""
    report.add(f"{mode}: handshake, {count} Services to 1", statistics.median(ratios), "x", flat)


async def measure_all(report: Report, *, small: bool) -> None:
    for mode in BOUNDS:
        with tempfile.TemporaryDirectory() as directory:
            async with lab(Path(directory), 2) as made:
                await measure(report, mode, 200 if small else 5000, made)
    await _policy.measure(report, small=small)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", type=Path)
    parser.add_argument("--small", action="store_true", help="a short run, to see that it works")
    options = parser.parse_args()
    if os.geteuid():
        parser.error("network namespaces need root")
    gc.set_threshold(50_000, 20, 50)  # as in every process of Wherry
    report = Report("proxy")
    asyncio.run(measure_all(report, small=options.small))
    return report.finish(options.json)


if __name__ == "__main__":
    sys.exit(main())
