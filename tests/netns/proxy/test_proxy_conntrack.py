"""A pass that reads a busy node's conntrack table must not hold up the next change."""

import asyncio
import itertools
import socket
import sys

from support.network.netns_lab import lab
from wherry.proxy.conntrack import NetlinkConntrack
from wherry.proxy.stale_conntrack import Flow

PORTS = range(1000, 2000)
MAX_CALLS_PER_ENTRY = 150
"""pyroute2's parser makes about 1,000."""


def send_datagrams():
    with socket.socket(type=socket.SOCK_DGRAM) as sender:
        sender.bind(("127.0.0.1", 999))
        for port in PORTS:
            sender.sendto(b"", ("127.0.0.2", port))


def test_large_table_is_read_whole_and_with_few_calls(tmp_path):
    calls = itertools.count()

    def count_call(_frame, event, _argument):
        if event in ("call", "c_call"):
            next(calls)

    async def main():
        async with lab(tmp_path, 1) as made:
            (host,) = made.hosts
            await host.sh("iptables", "-A", "OUTPUT", "-m", "conntrack", "--ctstate", "NEW")
            await host.call(send_datagrams)
            await host.thread.call(sys.setprofile, count_call)
            flows = await NetlinkConntrack(host.thread).read("udp")
            await host.thread.call(sys.setprofile, None)
            return flows

    expected = [Flow("udp", "127.0.0.1", 999, "127.0.0.2", p, "127.0.0.2", p) for p in PORTS]
    assert sorted(asyncio.run(main())) == expected
    assert next(calls) < MAX_CALLS_PER_ENTRY * len(PORTS)
