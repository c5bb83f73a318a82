"""Backends, their options and both families on real kernels; faults that the probe must name."""

import asyncio
import struct
from contextlib import AsyncExitStack
from ipaddress import ip_address
from pathlib import Path

import pytest

from support.network.netns_lab import Lab, lab
from support.network.overlay_hosts import programmed
from support.waiting import eventually
from wherry.host.addresses import ipv6_of_same_interface
from wherry.host.iptables import BUILTIN, IptablesCommand
from wherry.host.netlink import NetlinkEvents
from wherry.host.netns_thread import HostError
from wherry.host.ruleset import diff
from wherry.overlay.kernel import NetlinkKernel
from wherry.overlay.plan import OWNED_CHAINS, HostNetworkPlan
from wherry.overlay.probe import paths_to_probe, probe
from wherry.overlay.probe_sockets import SocketPacketSender


async def both(made: Lab, **options) -> list[HostNetworkPlan]:
    return [await programmed(made, number, **options) for number in (1, 2)]


def test_dual_stack_pods_reach_each_other_as_the_backend_changes(tmp_path: Path) -> None:
    async def main() -> None:
        async with lab(tmp_path, 2) as made, AsyncExitStack() as stack:
            host, other = made.hosts
            first, second = await both(made, dual=True)
            one = await made.add_pod(host, first.cni, "p1")
            two = await made.add_pod(other, second.cni, "p2")
            await two.tcp_server(stack, 80, "two")
            await other.tcp_server(stack, 80, "host")
            assert await one.ask(other.address6, 80) == "host fd00:77::1", "masqueraded"
            assert await one.mtu_allows(two.address6, 1430 - 48)
            kernel = NetlinkKernel(host.thread)
            stack.push_async_callback(kernel.close)
            for options, device in (
                ({"direct_routing": True}, "eth0"),
                ({"gbp": True, "learning": True, "vni": 7, "mtu": 1400}, "flannel-v6.7"),
            ):
                wanted, _ = await both(made, dual=True, **options)
                assert f"dev {device} " in await host.sh("ip", "route", "get", two.address6)
                assert await one.ask(two.address, 80) == "two 10.244.1.2"
                assert await one.ask(two.address6, 80) == "two fd00:10:244:1::2"
                for family in wanted.families:
                    assert await kernel.read(family.underlay, family.tunnel) == family.tables
            saved = await IptablesCommand(host.thread, ipv6=True).save(tuple(BUILTIN))
            assert diff(wanted.families[1].rules, saved, owned=OWNED_CHAINS) == []
            show = ("ip", "-d", "link", "show", "type", "vxlan")
            devices = await host.sh(*show)
            assert [devices.count(s) for s in (" gbp", "mtu 1330", "nolearning")] == [2, 2, 0]
            await programmed(made, 1, dual=True, **options)
            assert await host.sh(*show) == devices, "a second pass replaces no device"

    asyncio.run(main())


def test_a_kernel_without_wireguard_says_so_and_keeps_no_open_tunnel(tmp_path: Path) -> None:
    async def main() -> None:
        async with lab(tmp_path, 1) as made:
            (host,) = made.hosts
            if await host.sh("sh", "-c", "! ip link add wg0 type wireguard || echo made"):
                pytest.skip("this kernel has WireGuard")
            await programmed(made, 1)
            with pytest.raises(HostError, match="this kernel has no wireguard devices"):
                await programmed(made, 1, type="wireguard")
            assert "flannel" not in await host.sh("ip", "link")

    asyncio.run(main())


def test_underlay_change_triggers_a_resync_but_a_new_pod_does_not(tmp_path: Path) -> None:
    async def main() -> None:
        async with lab(tmp_path, 1) as made:
            (host,) = made.hosts
            conflist = (await programmed(made, 1)).cni
            # The kernel announces a link's carrier up to a second late.
            await eventually(
                lambda: host.sh("sh", "-c", "ip link show eth0 | sed -n '/state UP/p'")
            )
            events = NetlinkEvents(host.thread)
            async with asyncio.TaskGroup() as tasks:
                changed = tasks.create_task(events.wait_for_change())
                await made.add_pod(host, conflist, "p1")
                assert not changed.done()
                await host.sh("ip", "link", "set", "eth0", "mtu", "1400")
                await asyncio.wait_for(changed, 60)
            events.close()

    asyncio.run(main())


def test_the_underlay_is_found_and_keeps_accepting_router_advertisements(tmp_path: Path) -> None:
    async def main() -> None:
        async with lab(tmp_path, 1) as made, AsyncExitStack() as stack:
            (host,) = made.hosts
            await host.sh("ip", "addr", "add", "fd00:1::1/64", "dev", "eth0", "preferred_lft", "0")
            await host.sh("ip", "route", "add", "default", "via", "fd00:77::99")
            assert await host.call(ipv6_of_same_interface, host.address) == host.address6
            kernel = NetlinkKernel(host.thread)
            stack.push_async_callback(kernel.close)
            await kernel.enable_forwarding(await kernel.find_underlay("eth0", "", 6))
            assert await host.sh("sysctl", "-n", "net.ipv6.conf.eth0.accept_ra") == "2\n"
            nat = await kernel.find_underlay("eth0", "203.0.113.1")
            assert (str(nat.address.ip), str(nat.public_ip)) == (host.address, "203.0.113.1")
            with pytest.raises(HostError, match="set --iface"):
                await kernel.find_underlay("", "203.0.113.1")

    asyncio.run(main())


def unfinished_checksum(source: str, destination: str) -> int:
    """Return what the kernel leaves to the device in the probe's datagram: the pseudo header's
    sum.
    """
    header = ip_address(source).packed + ip_address(destination).packed + struct.pack("!HH", 17, 14)
    return int.from_bytes(header) % 0xFFFF


def test_the_probe_names_each_fault_and_repairs_checksums(tmp_path: Path) -> None:
    async def main() -> None:
        async with lab(tmp_path, 2) as made:
            host, other = made.hosts
            await other.sh("sysctl", "net.ipv4.icmp_ratemask=0")  # the test does not pause
            ipv4, ipv6 = paths_to_probe((await both(made, dual=True))[0])
            patient = SocketPacketSender(host.thread, 30)
            packets = SocketPacketSender(host.thread, 0.03)
            for path in (ipv4, ipv6):
                assert await probe(path, patient) is None
                assert await patient.probe_udp(path.peer.subnet[1], offload=False)

            async def found_with(rule: str) -> str:
                chain = f"chain in {{ type filter hook input priority -1; {rule}; }}"
                await other.sh("nft", f"table inet fault {{ {chain}; }}")
                found = await probe(ipv4, packets)
                await other.sh("nft", "delete table inet fault")
                return found.message if found else ""

            assert "allow UDP port 8472 between" in await found_with("udp dport 8472 drop")
            assert "it is down" in await found_with("ip protocol icmp drop")
            assert await found_with("udp dport 9 drop") == ""
            # A veth finishes no checksum, and its peer checks none. This rule does.
            checks = f"udp checksum {unfinished_checksum('10.244.1.0', '10.244.2.1')} drop"
            assert "switched off tx-checksum-ip-generic on flannel.1" in await found_with(checks)
            assert await found_with(checks) == ""
            assert "set Backend.MTU to 1400 " in await found_with("ip length > 1400 drop")
            ipv4, _ = paths_to_probe((await both(made, dual=True, mtu=1400))[0])
            assert await found_with("ip length > 1400 drop") == ""

    asyncio.run(main())
