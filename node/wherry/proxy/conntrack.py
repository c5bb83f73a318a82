"""The kernel's connection tracking table, by netlink."""

import socket
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from itertools import groupby
from typing import Any, Final, Protocol

from pyroute2 import NFCTSocket
from pyroute2.netlink import NETLINK_NETFILTER, NLM_F_DUMP, NLM_F_REQUEST
from pyroute2.netlink.exceptions import NetlinkError
from pyroute2.netlink.nfnetlink import NFNL_SUBSYS_CTNETLINK
from pyroute2.netlink.nfnetlink.nfctsocket import (
    FILTER_FLAG_CTA_PROTO_DST_PORT,
    FILTER_FLAG_CTA_PROTO_NUM,
    IPCTNL_MSG_CT_GET,
    IPS_SEEN_REPLY,
    NFCTAttrTuple,
    nfct_msg,
)

from wherry.api.families import IPV4, family_of
from wherry.host.netns_thread import HostError, HostThread
from wherry.proxy.conntrack_dump import ConntrackEntry, parse_dump
from wherry.proxy.host_network import ADDRESS_FAMILIES
from wherry.proxy.service_port import PROTOCOL_NUMBERS
from wherry.proxy.stale_conntrack import Flow
from wherry.proxy.syn_ack import syn_ack

PROTOCOLS: Final = ("udp", "tcp")
_ENOENT: Final = 2
_DATAGRAM_BYTES: Final = 1 << 16


class Conntrack(Protocol):
    """The host's connection tracking entries. Every method raises `HostError`."""

    async def read(self, protocol: str, family: str = IPV4) -> list[Flow]:
        """Return all UDP conntrack entries, or for `protocol` `tcp` the unanswered ones."""
        ...

    async def delete(self, flows: Iterable[Flow]) -> None:
        """Delete the conntrack entries `flows`; an entry that is already gone is no error."""
        ...

    async def list_established(self, port: int, family: str) -> list[Flow]:
        """Return the established TCP connections whose clients have dialled `port`."""
        ...

    async def reset_connections(self, flows: Iterable[Flow]) -> None:
        """End established TCP connections to a Service, including idle ones.

        The Service must have other endpoints.
        """
        ...


class NetlinkConntrack:
    """Reads and deletes conntrack entries by netlink, in the network namespace of `host`."""

    def __init__(self, host: HostThread) -> None:
        self._host = host

    async def read(self, protocol: str, family: str = IPV4) -> list[Flow]:
        """Return all UDP conntrack entries, or for `protocol` `tcp` the unanswered ones."""
        return await self._host.call(_dump, ADDRESS_FAMILIES[family], protocol)

    async def delete(self, flows: Iterable[Flow]) -> None:
        """Delete the conntrack entries `flows`, one netlink request each."""
        for family, group in groupby(flows, lambda flow: family_of(flow.source)):
            await self._host.call(_with_conntrack_socket, _delete, family, tuple(group))

    async def list_established(self, port: int, family: str) -> list[Flow]:
        """Return the established TCP connections whose clients have dialled `port`."""
        return await self._host.call(_dump_established, ADDRESS_FAMILIES[family], port)

    async def reset_connections(self, flows: Iterable[Flow]) -> None:
        """Delete each connection's entry, and make its client send a segment.

        The rules lead that segment to a present endpoint, which does not know the connection and
        resets it.
        """
        for family, group in groupby(flows, lambda flow: family_of(flow.source)):
            await self._host.call(_with_conntrack_socket, _reset, family, tuple(group))


def _with_conntrack_socket(function: Any, family: str, *args: Any) -> Any:
    try:
        with NFCTSocket(ADDRESS_FAMILIES[family]) as table:
            return function(table, ADDRESS_FAMILIES[family], *args)
    except (NetlinkError, OSError) as error:
        raise HostError(f"conntrack: {error}") from error


def _dump(family: int, protocol: str) -> list[Flow]:
    # The kernel filters, because a busy host has many established TCP connections.
    request = nfct_msg.create_from(
        tuple_orig=NFCTAttrTuple(family, proto=PROTOCOL_NUMBERS[protocol]),
        cta_filter={"attrs": [["CTA_FILTER_ORIG_FLAGS", FILTER_FLAG_CTA_PROTO_NUM]]},
        **({"status": 0, "status_mask": IPS_SEEN_REPLY} if protocol == "tcp" else {}),
    )
    entries = _request_dump(request, family, protocol)
    # Linux before 5.15 does not filter by status.
    return [each.flow for each in entries if protocol != "tcp" or not each.has_reply]


def _dump_established(family: int, port: int) -> list[Flow]:
    flags = FILTER_FLAG_CTA_PROTO_NUM | FILTER_FLAG_CTA_PROTO_DST_PORT
    request = nfct_msg.create_from(
        tuple_orig=NFCTAttrTuple(family, proto=PROTOCOL_NUMBERS["tcp"], dport=port),
        cta_filter={"attrs": [["CTA_FILTER_ORIG_FLAGS", flags]]},
    )
    flows = (each.flow for each in _request_dump(request, family, "tcp") if each.is_established)
    return [flow for flow in flows if flow.destination_port == port]


def _request_dump(request: Any, family: int, protocol: str) -> list[ConntrackEntry]:
    """Send a request that pyroute2 has built, on a plain socket: `conntrack_dump.py` says why."""
    request["nfgen_family"] = family
    request["header"]["type"] = NFNL_SUBSYS_CTNETLINK << 8 | IPCTNL_MSG_CT_GET
    request["header"]["flags"] = NLM_F_REQUEST | NLM_F_DUMP
    request.encode()
    try:
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER) as link:
            link.send(request.data)
            return list(parse_dump(iter(partial(link.recv, _DATAGRAM_BYTES), b""), protocol))
    except OSError as error:
        raise HostError(f"conntrack: {error}") from error


def _reset(table: Any, family: int, flows: tuple[Flow, ...]) -> None:
    with socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_RAW) as raw:
        for flow in flows:
            _delete(table, family, (flow,))
            with suppress(OSError):  # there is no route to a client that is gone
                raw.sendto(syn_ack(flow), socket.MSG_DONTWAIT, (flow.source, 0))


def _delete(table: Any, family: int, flows: tuple[Flow, ...]) -> None:
    for flow in flows:
        which = NFCTAttrTuple(
            family,
            saddr=flow.source,
            daddr=flow.destination,
            proto=PROTOCOL_NUMBERS[flow.protocol],
            sport=flow.source_port,
            dport=flow.destination_port,
        )
        try:
            table.entry("del", tuple_orig=which)
        except NetlinkError as error:
            if error.code != _ENOENT:
                raise
