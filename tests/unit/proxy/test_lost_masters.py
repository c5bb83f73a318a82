"""When the proxy ends the connections to an API server, in virtual time."""

import asyncio
import struct
from ipaddress import ip_address

import pytest

from support.network.fakes import FakeConntrack
from support.virtual_loop import VirtualClock, run
from wherry.host.netns_thread import HostError
from wherry.proxy.lost_master_connections import LostMasterDisconnector
from wherry.proxy.service_port import ServiceBackend, ServicePortal
from wherry.proxy.stale_conntrack import Flow
from wherry.proxy.syn_ack import syn_ack

MASTERS = {name: ServiceBackend(f"192.0.2.{number}", 6443) for number, name in enumerate("abc", 1)}
OTHER_SERVICE = Flow("tcp", "10.244.1.2", 40000, "10.96.0.7", 443, *MASTERS["c"])


def ended_at(story, conntrack=None):
    """Play {second: (endpoints, masters that are ready)}; return when each lost its connection."""
    conntrack = conntrack or FakeConntrack()
    flows = {
        name: Flow("tcp", "10.244.1.2", 50000 + number, "10.96.0.1", 443, *master)
        for number, (name, master) in enumerate(MASTERS.items())
    }
    conntrack.connections = [*flows.values(), OTHER_SERVICE]
    ready = {}
    ended = {}

    async def probe(server):
        return ready.get(server)

    async def main():
        lost = LostMasterDisconnector(conntrack, probe, VirtualClock())
        task = asyncio.create_task(lost.run())
        for second in range(120):
            if second in story:
                endpoints, answers = story[second]
                ready.clear()
                answers = answers if isinstance(answers, dict) else dict.fromkeys(answers, 200)
                ready.update({MASTERS[name]: code for name, code in answers.items()})
                cluster = tuple(MASTERS[name] for name in endpoints)
                lost.record_ports(
                    [ServicePortal("default/kubernetes", "tcp", "10.96.0.1", 443, cluster=cluster)]
                )
            await asyncio.sleep(0.5)
            for name, flow in flows.items():
                if flow not in conntrack.connections:
                    ended.setdefault(name, second)
            await asyncio.sleep(0.5)
        assert not task.done()
        task.cancel()

    run(main())
    assert OTHER_SERVICE in conntrack.connections
    return ended


STORIES = {
    "one hangs": ({20: ("ab", "ab")}, {"c": 32}),
    "two hang, one after the other": ({20: ("ab", "ab"), 25: ("a", "a")}, {"c": 32, "b": 37}),
    "it has lost the majority": ({20: ("ab", {"a": 200, "b": 200, "c": 500})}, {"c": 32}),
    "anonymous requests are refused": ({20: ("ab", {"a": 401, "c": 401})}, {"c": 32}),
    "it returns in time": ({20: ("ab", "ab"), 31: ("abc", "ab")}, {}),
    "it returns, and leaves again": (
        {20: ("ab", "ab"), 25: ("abc", "abc"), 30: ("ab", "ab")},
        {"c": 42},
    ),
    "all are dead": ({20: ("abc", "")}, {}),
    "all wake up in turn": (
        {10: ("abc", ""), 70: ("a", "a"), 75: ("ab", "ab"), 81: ("abc", "abc")},
        {},
    ),
    "it is absent, but serves": ({20: ("ab", "abc")}, {}),
    "it is absent, and hangs later": ({20: ("ab", "abc"), 49: ("ab", "ab")}, {"c": 50}),
    "the node is cut off": ({20: ("a", "abc"), 21: ("a", "")}, {}),
    "no endpoint is left for a while": ({20: ("", ""), 60: ("ab", "ab")}, {"c": 72}),
    "it left before the proxy started": ({0: ("ab", "ab")}, {"c": 12}),
}


@pytest.mark.parametrize("name", STORIES)
def test_connections_are_reset_only_for_a_lost_master(name):
    story, expected = STORIES[name]
    assert ended_at({0: ("abc", "abc"), **story}) == expected


def test_failed_conntrack_reset_is_retried():
    class FailsOnce(FakeConntrack):
        failed = False

        async def reset_connections(self, flows):
            if not self.failed:
                self.failed = True
                raise HostError("conntrack: no memory")
            await super().reset_connections(flows)

    assert ended_at({0: ("ab", "ab")}, FailsOnce()) == {"c": 15}


@pytest.mark.parametrize(
    ("client", "service"), [("10.244.1.2", "10.96.0.1"), ("fd00::2", "fd01::1")]
)
def test_syn_ack_has_a_valid_tcp_checksum(client, service):
    segment = syn_ack(Flow("tcp", client, 54321, service, 443, "", 0))[-20:]
    covered = ip_address(service).packed + ip_address(client).packed + b"\0\x06\0\x14" + segment
    total = sum(word for (word,) in struct.iter_unpack("!H", covered))
    assert (total & 0xFFFF) + (total >> 16) == 0xFFFF
