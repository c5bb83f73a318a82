"""A node in a network namespace of its own, into which packets are written.

Its two interfaces are TUN devices, so this process plays every pod and every other host, and no
packet leaves it. Raw sockets play the node's own programs. The kernel handles a packet within the
call that writes it, so a drop is seen without a timeout.
"""

import ctypes
import fcntl
import os
import select
import socket
import struct
import subprocess
from collections import Counter
from contextlib import AbstractContextManager, ExitStack, suppress
from pathlib import Path
from typing import Literal

from comparelib.proxy import packet
from comparelib.proxy.addresses import FAMILIES, NODE_ADDRESSES
from comparelib.proxy.packet import ACK, PROTOCOLS, SYN, Flow
from wherry.agent.probe.dial import in_network_namespace

Fate = Flow | Literal["refused", "dropped"]
"""What became of a packet: a flow has the addresses with which it arrived."""
_OWN_NAMESPACE = "/proc/thread-self/ns/net"
_CLONE_NEWNET = 0x40000000
_TUNSETIFF = 0x400454CA
_TUN_WITHOUT_HEADER = 0x1001
_ICMP = {socket.AF_INET: socket.IPPROTO_ICMP, socket.AF_INET6: socket.IPPROTO_ICMPV6}
_LOCAL_PODS = tuple(family.pod_template.format(1, "") for family in FAMILIES)
_SYSCTLS = {
    "ipv4/ip_forward": "1",
    "ipv4/icmp_ratemask": "0",
    "ipv4/conf/all/rp_filter": "0",
    "ipv4/conf/default/rp_filter": "0",
    "ipv4/conf/all/send_redirects": "0",
    "ipv4/conf/default/send_redirects": "0",
    "ipv6/conf/all/disable_ipv6": "0",
    "ipv6/conf/all/forwarding": "1",
    "ipv6/icmp/ratemask": "\n",
    "netfilter/nf_conntrack_udp_timeout": "900",
    "netfilter/nf_conntrack_udp_timeout_stream": "900",
}


class Node:
    """`sent` counts the packets."""

    def __init__(self, stack: ExitStack) -> None:
        self.sent = 0
        self._stack = stack
        self._flows = Counter[Flow]()
        with in_network_namespace(_OWN_NAMESPACE):
            if ctypes.CDLL(None).unshare(_CLONE_NEWNET):
                raise SystemExit("cannot make a network namespace: run this as root")
            self._namespace = self._open(_OWN_NAMESPACE, os.O_RDONLY)
            self.forget_flows()  # loads the kernel's module, and with it the sysctls
            for name, value in _SYSCTLS.items():
                Path("/proc/sys/net", name).write_text(value)
            self._lan = self._open_tun(b"eth0")
            self._bridge = self._open_tun(b"cni0")
            _configure_interfaces()
            self._senders = {each: self._open_raw(each, socket.IPPROTO_RAW) for each in _ICMP}
            self._receivers = [
                self._open_raw(family, protocol)
                for family, icmp in _ICMP.items()
                for protocol in (icmp, *PROTOCOLS.values())
            ]

    def entered(self) -> AbstractContextManager[None]:
        return in_network_namespace(f"/proc/self/fd/{self._namespace}")

    def forget_flows(self) -> None:
        self._flows.clear()
        with self.entered():
            subprocess.run(["conntrack", "--flush"], check=True, capture_output=True)

    def new_flow(self, template: Flow) -> Flow:
        """Return the flow with a source port that it has not had yet."""
        self._flows[template] += 1
        return template._replace(source_port=10_000 + self._flows[template])

    def send(self, flow: Flow, flags: int = SYN) -> Fate:
        self.sent += 1
        tag = os.urandom(packet.TAG_BYTES)
        data = packet.build(flow, tag, flags)
        self._receive(tag)  # the proxy's traffic with the API server may have filled a socket
        if flow.source in NODE_ADDRESSES:
            with suppress(PermissionError):  # a rule of the output hook has dropped it
                self._senders[flow.family].sendto(data, (flow.destination, 0))
        else:
            os.write(self._bridge if flow.source.startswith(_LOCAL_PODS) else self._lan, data)
        seen = self._receive(tag)
        arrived = [each for each in seen if each.protocol == flow.protocol]
        if arrived:
            return arrived[0]
        return "refused" if any(map(packet.is_unreachable, seen)) else "dropped"

    def establish(self, flow: Flow, arrived: Flow) -> bool:
        """Answer a flow's first packet; tell whether the client gets the answer that it expects."""
        answer = self.send(arrived.reverse(), SYN | ACK)
        self.send(flow, ACK)
        return answer == flow.reverse()

    def _receive(self, tag: bytes) -> list[Flow]:
        sources: list[int | socket.socket] = [self._lan, self._bridge, *self._receivers]
        seen = []
        while readable := select.select(sources, [], [], 0)[0]:
            seen += [flow for flow, data in map(_read, readable) if tag in data]
        return seen

    def _open(self, path: str, flags: int) -> int:
        descriptor = os.open(path, flags)
        self._stack.callback(os.close, descriptor)
        return descriptor

    def _open_tun(self, name: bytes) -> int:
        descriptor = self._open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(descriptor, _TUNSETIFF, struct.pack("16sH22x", name, _TUN_WITHOUT_HEADER))
        return descriptor

    def _open_raw(self, family: int, protocol: int) -> socket.socket:
        made = self._stack.enter_context(socket.socket(family, socket.SOCK_RAW, protocol))
        if family == socket.AF_INET6:
            made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
        return made


def _read(source: int | socket.socket) -> tuple[Flow, bytes]:
    if isinstance(source, int) or source.family == socket.AF_INET:
        data = os.read(source, 2048) if isinstance(source, int) else source.recv(2048)
        return packet.parse(data), data
    data, [(_, _, info)], _, sender = source.recvmsg(2048, 64)  # without the IPv6 header
    destination = socket.inet_ntop(socket.AF_INET6, info[:16])
    return packet.parse_body(source.proto, sender[0], destination, data), data


def _configure_interfaces() -> None:
    lines = [f"link set {name} up" for name in ("lo", "eth0", "cni0")]
    for family in FAMILIES:
        lines += [
            f"address add {family.node}/{family.bits} dev eth0",
            f"address add {family.bridge}/{family.bits} dev cni0",
            f"address add {family.held} dev lo",
            f"route add default via {family.lan(254)} dev eth0",
        ]
    subprocess.run(["ip", "-batch", "-"], input="\n".join(lines), text=True, check=True)
