"""Parses the kernel's dump of connection tracking entries. Pure.

A busy node has many thousands, because each DNS query and each connection through VXLAN leaves one.
pyroute2 builds an object for every attribute, which held the proxy's passes up for seconds. This
reads only the few attributes that the proxy needs (linux/netfilter/nfnetlink_conntrack.h).
"""

import os
import struct
from collections.abc import Iterable, Iterator
from ipaddress import IPv6Address
from typing import Final, NamedTuple

from wherry.proxy.service_port import PROTOCOL_NUMBERS
from wherry.proxy.stale_conntrack import Flow

_MESSAGE: Final = struct.Struct("=IH10x")  # length and type
_ATTRIBUTE: Final = struct.Struct("=HH")  # likewise
_ERRNO: Final = struct.Struct("=i")
_NFGENMSG_BYTES: Final = 4
_TYPE_BITS: Final = 0x3FFF
_NLMSG_ERROR: Final = 2
_NLMSG_DONE: Final = 3
_CTA_TUPLE_ORIG: Final = 1
_CTA_TUPLE_REPLY: Final = 2
_CTA_STATUS: Final = 3
_CTA_PROTOINFO: Final = 4
_CTA_TUPLE_IP: Final = 1
_CTA_TUPLE_PROTO: Final = 2
_CTA_PROTO_NUM: Final = 1
_CTA_PROTO_SRC_PORT: Final = 2
_CTA_PROTO_DST_PORT: Final = 3
_CTA_PROTOINFO_TCP: Final = 1
_CTA_PROTOINFO_TCP_STATE: Final = 1
_IPS_SEEN_REPLY: Final = 2
_TCP_ESTABLISHED: Final = b"\x03"


class ConntrackEntry(NamedTuple):
    """A flow, whether it has had a reply, and whether it is an established TCP connection."""

    flow: Flow
    has_reply: bool
    is_established: bool


def parse_dump(datagrams: Iterable[bytes], protocol: str) -> Iterator[ConntrackEntry]:
    """Yield the entries of `protocol`, and take no datagram after the dump's last.

    Raises:
        OSError: the kernel has refused the dump, or broken it off.
    """
    for datagram in datagrams:
        offset = 0
        while offset < len(datagram):
            length, kind = _MESSAGE.unpack_from(datagram, offset)
            body = datagram[offset + _MESSAGE.size : offset + length]
            offset += _aligned(length)
            if kind in (_NLMSG_ERROR, _NLMSG_DONE):
                if code := -_ERRNO.unpack_from(body)[0]:
                    raise OSError(code, os.strerror(code))
                return
            if entry := _parse_entry(_attributes(body[_NFGENMSG_BYTES:]), protocol):
                yield entry


def _parse_entry(entry: dict[int, bytes], protocol: str) -> ConntrackEntry | None:
    asked = _parse_tuple(entry[_CTA_TUPLE_ORIG], protocol)
    answer = _parse_tuple(entry[_CTA_TUPLE_REPLY], protocol)
    if asked is None or answer is None:
        return None
    tcp = _attributes(_attributes(entry.get(_CTA_PROTOINFO, b"")).get(_CTA_PROTOINFO_TCP, b""))
    return ConntrackEntry(
        Flow(protocol, *asked, answer[0], answer[1]),
        has_reply=bool(int.from_bytes(entry[_CTA_STATUS]) & _IPS_SEEN_REPLY),
        is_established=tcp.get(_CTA_PROTOINFO_TCP_STATE) == _TCP_ESTABLISHED,
    )


def _parse_tuple(data: bytes, protocol: str) -> tuple[str, int, str, int] | None:
    """Return (source, port, destination, port); None if the tuple is not of `protocol`."""
    parts = _attributes(data)
    ports = _attributes(parts[_CTA_TUPLE_PROTO])
    if ports[_CTA_PROTO_NUM][0] != PROTOCOL_NUMBERS[protocol]:
        return None
    # In both families, the source has the lower type.
    (_, source), (_, destination) = sorted(_attributes(parts[_CTA_TUPLE_IP]).items())
    return (
        _format_address(source),
        int.from_bytes(ports[_CTA_PROTO_SRC_PORT]),
        _format_address(destination),
        int.from_bytes(ports[_CTA_PROTO_DST_PORT]),
    )


def _format_address(packed: bytes) -> str:
    return ".".join(map(str, packed)) if len(packed) == 4 else str(IPv6Address(packed))


def _attributes(data: bytes) -> dict[int, bytes]:
    found = {}
    offset = 0
    while offset < len(data):
        length, kind = _ATTRIBUTE.unpack_from(data, offset)
        found[kind & _TYPE_BITS] = data[offset + _ATTRIBUTE.size : offset + length]
        offset += _aligned(length)
    return found


def _aligned(length: int) -> int:
    return (length + 3) & ~3
