"""Inspects a pod's network namespace for `wherry why`: lists sockets, tests a connection."""

import asyncio
import socket
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Final, Literal

from dnslib import QTYPE, RCODE, DNSError, DNSRecord
from dnslib.label import DNSLabelError

from wherry.agent.probe.dial import in_network_namespace
from wherry.agent.runtime.config import DnsSettings
from wherry.api.dialing import dial_failure
from wherry.api.objects.pod_network import Attempt, Socket, Sockets

_UNCONNECTED: Final = {"tcp": "0A", "tcp6": "0A", "udp": "07", "udp6": "07"}
"""For each table of /proc/net, the state of a socket that waits for peers."""
_MAX_SOCKETS: Final = 1000
_DNS_S: Final = 2.5
_CONNECT_S: Final = 4.0


def parse_proc_net_table(name: str, lines: Iterable[str]) -> Iterator[Socket]:
    """Yield the listening TCP or unconnected UDP sockets in the `lines` of /proc/net/`name`."""
    for line in lines:
        _, local, _, state, *_ = line.split()
        if state == _UNCONNECTED[name]:
            host, _, port = local.partition(":")
            words = (int(host[at : at + 8], 16) for at in range(0, len(host), 8))
            address = ip_address(b"".join(word.to_bytes(4, sys.byteorder) for word in words))
            plain = getattr(address, "ipv4_mapped", None) or address
            yield Socket(int(port, 16), name[:3].upper(), str(plain))


def listening_sockets(netns: str) -> Sockets:
    """Return the listening sockets of the network namespace `netns`.

    The call blocks while the kernel walks all connections.

    Raises:
        OSError: the namespace has gone, or has more sockets than an answer holds.
    """
    found: set[Socket] = set()
    with ExitStack() as files, in_network_namespace(netns):
        for name in _UNCONNECTED:
            with suppress(FileNotFoundError):  # a kernel without IPv6
                table = files.enter_context(Path(f"/proc/thread-self/net/{name}").open())
                found.update(parse_proc_net_table(name, table))
    if len(found) > _MAX_SOCKETS:
        raise OSError(f"more than {_MAX_SOCKETS} sockets")
    return Sockets(tuple(sorted(found)))


async def connect_from(
    netns: str, host: str, port: int, dns: DnsSettings, aliases: Mapping[str, str], *, ipv6: bool
) -> Attempt:
    """Test a TCP connection from a pod's network namespace, and return the outcome.

    `host` is resolved as the pod's programs would resolve it. The connection is closed at once.
    """
    address = aliases.get(host, host)
    try:
        ip_address(address)
    except ValueError:
        answered: list[str] = []
        try:
            async with asyncio.timeout(_DNS_S):
                address = await _resolve(netns, host, dns, "AAAA" if ipv6 else "A", answered)
        except (OSError, DNSError) as error:
            server = dns.servers[0] if dns.servers else ""
            return Attempt("unknown-name" if answered else "no-dns", server, dial_failure(error))
    if not address:
        return Attempt("unknown-name")
    try:
        with _socket_in_netns(netns, address, socket.SOCK_STREAM) as made:
            async with asyncio.timeout(_CONNECT_S):
                await asyncio.get_running_loop().sock_connect(made, (address, port))
    except ConnectionRefusedError as error:
        return Attempt("refused", address, dial_failure(error))
    except OSError as error:
        outcome: Literal["timeout", "failed"] = (
            "timeout" if isinstance(error, TimeoutError) else "failed"
        )
        return Attempt(outcome, address, dial_failure(error))
    return Attempt("connected", address)


async def _resolve(
    netns: str, host: str, dns: DnsSettings, record: str, answered: list[str]
) -> str:
    """Resolve `host` with the pod's first name server and search path; "" if it is unknown.

    The names that got a reply are appended to `answered`. If there are any, a later timeout is the
    fault of the server's upstream.
    """
    if not dns.servers:
        raise OSError("the pod has no name server")
    ndots = next((each[6:] for each in dns.options if each.startswith("ndots:")), "1")
    searched = [] if host.endswith(".") else [f"{host}.{each}" for each in dns.searches]
    absolute_first = host.count(".") >= (int(ndots) if ndots.isdecimal() else 1)
    loop = asyncio.get_running_loop()
    with _socket_in_netns(netns, dns.servers[0], socket.SOCK_DGRAM) as made:
        await loop.sock_connect(made, (dns.servers[0], 53))
        for name in [host, *searched] if absolute_first else [*searched, host]:
            try:
                question = DNSRecord.question(name, record).pack()
            except (DNSLabelError, UnicodeError):  # too long with this suffix
                continue
            await loop.sock_sendall(made, question)
            reply = DNSRecord.parse(await loop.sock_recv(made, 4096))
            answered.append(name)
            for each in (rr for rr in reply.rr if QTYPE[rr.rtype] == record):
                return str(each.rdata)
            if name == host and reply.header.rcode not in (RCODE.NOERROR, RCODE.NXDOMAIN):
                raise OSError(f"it answers {RCODE.get(reply.header.rcode)}")
    return ""


def _socket_in_netns(netns: str, address: str, kind: socket.SocketKind) -> socket.socket:
    with in_network_namespace(netns):
        made = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind)
    made.setblocking(False)  # noqa: FBT003
    return made
