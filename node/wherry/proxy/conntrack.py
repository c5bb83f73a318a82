"""The kernel's connection tracking table, by netlink.

The dump is read to its end before anything is deleted: pyroute2's generator does not live
through a deletion on the same socket.
"""

import socket
from collections.abc import Iterable
from contextlib import suppress
from itertools import groupby
from typing import Any, Final, Protocol

from pyroute2 import NFCTSocket
from pyroute2.netlink import NLM_F_DUMP, NLM_F_REQUEST
from pyroute2.netlink.exceptions import NetlinkError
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
from wherry.proxy.host_network import ADDRESS_FAMILIES
from wherry.proxy.service_port import PROTOCOL_NUMBERS
from wherry.proxy.stale_conntrack import Flow
from wherry.proxy.syn_ack import syn_ack

PROTOCOLS: Final = ("udp", "tcp")
_ENOENT: Final = 2
_ESTABLISHED: Final = 3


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
        return await self._host.call(_with_conntrack_socket, _dump, family, protocol)

    async def delete(self, flows: Iterable[Flow]) -> None:
        """Delete the conntrack entries `flows`, one netlink request each."""
        for family, group in groupby(flows, lambda flow: family_of(flow.source)):
            await self._host.call(_with_conntrack_socket, _delete, family, tuple(group))

    async def list_established(self, port: int, family: str) -> list[Flow]:
        """Return the established TCP connections whose clients have dialled `port`."""
        return await self._host.call(_with_conntrack_socket, _dump_established, family, port)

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


def _dump(table: Any, family: int, protocol: str) -> list[Flow]:
    # The kernel filters, because a busy host has many established TCP connections, and VXLAN leaves
    # an unanswered UDP entry for each. pyroute2's `dump` sends only one filter, protocol or status.
    request = nfct_msg.create_from(
        tuple_orig=NFCTAttrTuple(family, proto=PROTOCOL_NUMBERS[protocol]),
        cta_filter={"attrs": [["CTA_FILTER_ORIG_FLAGS", FILTER_FLAG_CTA_PROTO_NUM]]},
        **({"status": 0, "status_mask": IPS_SEEN_REPLY} if protocol == "tcp" else {}),
    )
    entries = list(table.request(request, IPCTNL_MSG_CT_GET, msg_flags=NLM_F_REQUEST | NLM_F_DUMP))
    if protocol == "tcp":  # Linux before 5.15 does not filter by status
        entries = [e for e in entries if not e.get_attr("CTA_STATUS") & IPS_SEEN_REPLY]
    found = (_entry_to_flow(entry, protocol) for entry in entries)
    return [flow for flow in found if flow is not None]


def _dump_established(table: Any, family: int, port: int) -> list[Flow]:
    flags = FILTER_FLAG_CTA_PROTO_NUM | FILTER_FLAG_CTA_PROTO_DST_PORT
    request = nfct_msg.create_from(
        tuple_orig=NFCTAttrTuple(family, proto=PROTOCOL_NUMBERS["tcp"], dport=port),
        cta_filter={"attrs": [["CTA_FILTER_ORIG_FLAGS", flags]]},
    )
    entries = list(table.request(request, IPCTNL_MSG_CT_GET, msg_flags=NLM_F_REQUEST | NLM_F_DUMP))
    state = ("CTA_PROTOINFO", "CTA_PROTOINFO_TCP", "CTA_PROTOINFO_TCP_STATE")
    found = (
        _entry_to_flow(entry, "tcp")
        for entry in entries
        if entry.get_nested(*state) == _ESTABLISHED
    )
    return [flow for flow in found if flow is not None and flow.destination_port == port]


def _reset(table: Any, family: int, flows: tuple[Flow, ...]) -> None:
    with socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_RAW) as raw:
        for flow in flows:
            _delete(table, family, (flow,))
            with suppress(OSError):  # there is no route to a client that is gone
                raw.sendto(syn_ack(flow), socket.MSG_DONTWAIT, (flow.source, 0))


def _entry_to_flow(entry: Any, protocol: str) -> Flow | None:
    """Convert a netlink conntrack entry to a `Flow`; None if it is not of `protocol`."""
    asked, answer = (
        _parse_tuple(entry, name, protocol) for name in ("CTA_TUPLE_ORIG", "CTA_TUPLE_REPLY")
    )
    if asked is None or answer is None:
        return None
    return Flow(protocol, *asked, answer[0], answer[1])


def _parse_tuple(entry: Any, name: str, protocol: str) -> tuple[str, int, str, int] | None:
    """Return (source, port, destination, port) of a conntrack entry's tuple `name`.

    Return None if the entry is not of `protocol`.
    """
    part = entry.get_attr(name)
    ports = part.get_attr("CTA_TUPLE_PROTO")
    addresses = part.get_attr("CTA_TUPLE_IP")
    number = ports.get_attr("CTA_PROTO_NUM")
    if number != PROTOCOL_NUMBERS[protocol]:
        return None
    version = "V4" if addresses.get_attr("CTA_IP_V4_SRC") else "V6"
    return (
        addresses.get_attr(f"CTA_IP_{version}_SRC"),
        ports.get_attr("CTA_PROTO_SRC_PORT"),
        addresses.get_attr(f"CTA_IP_{version}_DST"),
        ports.get_attr("CTA_PROTO_DST_PORT"),
    )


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
