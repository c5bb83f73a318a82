"""Answers for cluster names in a second of the DNS process' CPU, over UDP on loopback.

Each Service is asked for as a pod's resolver does: A and AAAA, and a name of the search path that
does not exist. The floor is a process that only sends each query back with the expected header.
"""

import argparse
import asyncio
import multiprocessing
import socket
import sys
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from multiprocessing.synchronize import Event
from pathlib import Path
from random import Random
from statistics import median
from typing import Any

import orjson
import uvloop
from _report import Report, fine_cpu_s

from support.network.fakes import NoUpstream
from support.ports import claim
from wherry.api import kinds
from wherry.client.clock import SystemClock
from wherry.client.fake import FakeApi
from wherry.dns.answer import Rcode, RecordType, split_labels
from wherry.dns.dns import DnsConfig, DnsServer
from wherry.dns.listener import SocketListener
from wherry.dns.message import build_query
from wherry.host.file import MemoryFile
from wherry.host.netns_thread import HostThread

ROUNDS = 10
WINDOW = 60
"""Queries under way; more could overflow a socket's buffer."""
KINDS = (
    ("shop.svc.cluster.local", RecordType.A, (Rcode.NOERROR, 1)),
    ("shop.svc.cluster.local", RecordType.AAAA, (Rcode.NOERROR, 0)),
    ("shop.default.svc.cluster.local", RecordType.A, (Rcode.NXDOMAIN, 0)),
)
"""Domain, type, and the expected rcode and number of records; a query's identifier is its index."""


async def serve(services: int, port: int, ready: Event) -> None:
    clock = SystemClock()
    api = FakeApi(clock)
    for n in range(services):
        body = {"metadata": {"name": f"s{n}"}, "spec": {"clusterIP": f"10.97.{n >> 8}.{n & 255}"}}
        await api.create(kinds.SERVICE, orjson.dumps(body), "shop")
    listener = SocketListener(HostThread(), [("127.0.0.1", port)])
    rng = Random(1)  # noqa: S311
    dns = DnsServer(
        DnsConfig(),
        api,
        listener,
        NoUpstream(),
        MemoryFile(),
        rng,
        settings=MemoryFile(),
        clock=clock,
    )
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(dns.run())
        while dns.not_ready_reason() or not listener.serving:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        ready.set()


async def echo(port: int, ready: Event) -> None:
    def answer() -> None:
        query, client = server.recvfrom(512)
        reply = bytearray(query)
        reply[3], reply[7] = KINDS[query[1]][2]
        server.sendto(reply, client)

    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", port))
        asyncio.get_running_loop().add_reader(server, answer)
        ready.set()
        await asyncio.Event().wait()


@contextmanager
def running(main: Callable[[int, Event], Coroutine[Any, Any, None]]) -> Iterator[tuple[int, int]]:
    """Run a server in a process of its own; yield its port and pid."""
    (port,), context = claim(1), multiprocessing.get_context("fork")
    ready = context.Event()
    server = context.Process(target=lambda: uvloop.run(main(port, ready)))
    server.start()
    try:
        if not ready.wait(60) or server.pid is None:
            raise SystemExit("the server did not start")
        yield port, server.pid
    finally:
        server.terminate()
        server.join()


def rate(port: int, pid: int, queries: Sequence[bytes]) -> float:
    """Ask, check each reply, and return the answers in a second of the server's CPU."""
    before_s = fine_cpu_s(pid)
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.connect(("127.0.0.1", port))
        client.settimeout(30)
        for at in range(0, len(queries), WINDOW):
            batch = queries[at : at + WINDOW]
            for query in batch:
                client.send(query)
            for _ in batch:
                reply = client.recv(512)
                if (reply[3] & 0xF, reply[7]) != KINDS[reply[1]][2]:
                    raise SystemExit(f"wrong reply: {reply!r}")
    return len(queries) / (fine_cpu_s(pid) - before_s)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", type=Path)
    parser.add_argument("--services", type=int, default=2000)
    options = parser.parse_args()
    queries = [
        build_query(index, split_labels(f"s{n}.{domain}"), wanted) or b""
        for n in range(options.services)
        for index, (domain, wanted, _) in enumerate(KINDS)
    ]
    with running(partial(serve, options.services)) as server, running(echo) as bare:
        first = rate(*server, queries)
        rounds = [(rate(*server, 3 * queries), rate(*bare, 3 * queries)) for _ in range(ROUNDS)]
    again, floor = map(median, zip(*rounds, strict=True))
    report = Report("dns")
    report.add("cluster names, first query after a change", first, "/s a core")
    report.add("cluster names, later queries", again, "/s a core")
    report.add("the floor, a UDP echo", floor, "/s a core")
    report.add("cluster names, later queries, to the floor", again / floor, "x", ">= 0.48")
    return report.finish(options.json)


if __name__ == "__main__":
    sys.exit(main())
