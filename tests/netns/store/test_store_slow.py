"""The lab's slow links and disks under real stores, and what the stores' metrics say of them."""

import asyncio
import re
import sys
from contextlib import ExitStack, closing

import pytest

from lablib.shell import attempt
from lablib.slow.disk import DiskDelays, slow_disk_wrapper
from lablib.slow.link import BridgePort, LinkShape
from support.store.real.hosts import hosts
from support.store.real.process import Processes
from support.waiting import eventually
from wherry.store.kv import Put


@pytest.mark.parametrize("delay_ms", [0, 20])
def test_slow_link_delays_and_drops_until_it_is_restored(delay_ms):
    with hosts(2) as made:
        port = BridgePort(made.bridge_netns, "m1")
        (one, other) = made.hosts.values()

        def round_trip_ms(size, wait_s=30):
            ping = ["ping", "-c1", f"-w{wait_s}", "-Mdo", f"-s{size - 28}", other.address]
            found = re.search(r"time=([\d.]+)", attempt([*one.enter, *ping]).stdout)
            return found and float(found[1])

        port.slow_down(LinkShape("1mbit", delay_ms, mtu=1420))
        assert round_trip_ms(1420) > 2 * delay_ms
        assert round_trip_ms(1425, wait_s=1) is None  # a veth leaves room for a VLAN tag
        port.slow_down(LinkShape(loss_percent=100))
        assert round_trip_ms(100, wait_s=1) is None
        port.restore()
        assert round_trip_ms(1500)
        assert not port.is_slow


def test_metrics_and_log_tell_of_a_slow_disk_and_a_slow_link(tmp_path):
    async def main(members):
        def metric(name):
            url = f"http://127.0.0.1:{members.ports['m1'][3]}/metrics"
            text = attempt([*members.hosts["m1"].enter, "curl", "-s", "--noproxy", "*", url]).stdout
            return float(re.search(rf"^{re.escape(name)} (.*)|\Z", text, re.MULTILINE)[1] or 0)

        await members.ready()
        client = members.client("m1", timeout_s=60)
        for _ in range(5):
            await client.txn([], [Put(b"/k", b"")])
        await client.close()
        await eventually(lambda: "link or disk is slow" in members.log("m1"))
        assert metric("wherry_store_election_timeout_seconds") > 0.7
        fsyncs = "etcd_disk_wal_fsync_duration_seconds"
        assert metric(f"{fsyncs}_count") > metric(f'{fsyncs}_bucket{{le="0.016"}}') == 0
        await eventually(
            lambda: metric('etcd_network_peer_round_trip_time_seconds_sum{To="m2"}') > 0.2
        )

    DiskDelays(0.03, 0.03).save(tmp_path / "delays")
    with hosts(3) as made, closing(Processes(3, hosts=made.hosts)) as members, ExitStack() as stack:
        port = BridgePort(made.bridge_netns, "m1")
        stack.callback(port.restore)
        port.slow_down(LinkShape(delay_ms=40))
        members.start("m2")
        members.start("m3")
        members.wrapper = (
            *slow_disk_wrapper(tmp_path / "delays"),
            sys.executable,
            "-m",
            "wherry.cli",
        )
        members.start("m1")
        asyncio.run(main(members))
