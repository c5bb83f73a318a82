"""DNS messages on the wire; the only module that uses dnslib.

Sizes: over UDP a reply has at most 512 bytes, or what the query's EDNS record allows, up to
1232, which no sane path fragments. What does not fit is left out and marked as truncated
(TC): the client asks again over TCP.
"""

import struct
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from dnslib import (
    AAAA,
    CNAME,
    EDNS0,
    NS,
    PTR,
    QTYPE,
    RR,
    SOA,
    SRV,
    TXT,
    A,
    DNSHeader,
    DNSLabel,
    DNSQuestion,
    DNSRecord,
)
from dnslib.bimap import BimapError
from dnslib.buffer import BufferError
from dnslib.dns import DNSError
from dnslib.label import DNSBuffer, DNSLabelError

from wherry.dns.answer import DnsAnswer, Name, Rcode, ResourceRecord, Soa, Srv

HEADER_BYTES: Final = 12
UDP_BYTES: Final = 512
EDNS_BYTES: Final = 1232
TCP_BYTES: Final = 65535
_QUERY_OPCODE: Final = 0
_QUERY_RECORDS: Final = 4
"""The most records in a query: enough for EDNS and a signature. Thousands would fit a datagram,
and take seconds to decode."""
_RESPONSE: Final = 0x8000
_KEPT_FLAGS: Final = 0x7900
"""Opcode and RD: what a reply repeats of its query."""
_CLASS_IN: Final = 1
_CLASS_ANY: Final = 255
_ADDRESS_BYTES: Final = {QTYPE.A: 16, QTYPE.AAAA: 28}
"""Size of a record whose name is a pointer to the question."""
_COMMON_TYPES: Final = frozenset(
    getattr(QTYPE, name) for name in ("A", "AAAA", "CNAME", "MX", "NS", "PTR", "SOA", "SRV", "TXT")
)
_MALFORMED = (
    AttributeError,  # a record without data
    DNSError,
    DNSLabelError,
    BimapError,
    BufferError,
    ValueError,
    IndexError,
    KeyError,
    TypeError,
    RecursionError,
    struct.error,
)
"""What dnslib raises for malformed messages and for names that cannot be encoded."""


@dataclass(frozen=True, slots=True)
class DnsQuery:
    """A query that can be answered.

    Records of `name` get the name in `question` as their owner. `reply_bytes` is how long the reply
    may be. `verbatim` says that an upstream's reply must not be decoded and encoded again.
    """

    id: int
    question: Any
    name: Name
    type: int
    recursion_desired: bool
    edns: bool
    reply_bytes: int
    verbatim: bool = False


@dataclass(frozen=True, slots=True)
class UpstreamReply:
    """The parsed reply of an upstream DNS server, as dnslib records.

    `authority` holds the SOA of a negative answer.
    """

    rcode: Rcode = Rcode.SERVFAIL
    records: Sequence[Any] = ()
    authority: Sequence[Any] = ()
    additional: Sequence[Any] = ()

    @property
    def is_conclusive(self) -> bool:
        """Tell whether the reply is NOERROR or NXDOMAIN, as opposed to a server failure."""
        return self.rcode in (Rcode.NOERROR, Rcode.NXDOMAIN)

    @property
    def ttl_s(self) -> int:
        """Return how many seconds the reply may be cached: the lowest TTL of its records."""
        return min((int(rr.ttl) for rr in (*self.records, *self.authority)), default=0)


_NO_REPLY: Final = UpstreamReply()


@dataclass(frozen=True, slots=True)
class RejectedQuery:
    """A message that is not a valid query, with the reply to send (None: no reply)."""

    reply: bytes | None


def parse_query(message: bytes, *, tcp: bool) -> DnsQuery | RejectedQuery:
    """Parse a DNS query from wire format; return a `RejectedQuery` if it is invalid or unsupported."""
    if refusal := _check_header(message):
        return refusal
    identifier, flags = struct.unpack_from("!HH", message)
    try:
        parsed = DNSRecord.parse(message)
        (question,) = parsed.questions
        name = _from_dns_label(question.qname)
        option = next((rr for rr in parsed.ar if rr.rtype == QTYPE.OPT), None)
        if option is not None and option.edns_ver != 0:
            return RejectedQuery(_bad_version_reply(identifier, parsed))
    except _MALFORMED:
        return RejectedQuery(_header_only_reply(identifier, flags, Rcode.FORMERR))
    dnssec = bool(parsed.header.cd or (option is not None and option.edns_do))
    query = DnsQuery(
        id=identifier,
        question=question,
        name=name,
        type=question.qtype,
        recursion_desired=bool(parsed.header.rd),
        edns=option is not None,
        reply_bytes=TCP_BYTES if tcp else _max_udp_bytes(option),
        verbatim=dnssec or question.qtype not in _COMMON_TYPES,
    )
    if question.qclass not in (_CLASS_IN, _CLASS_ANY):
        return RejectedQuery(build_reply(query, DnsAnswer(Rcode.REFUSED), authoritative=False))
    return query


def _check_header(message: bytes) -> RejectedQuery | None:
    if len(message) < HEADER_BYTES:
        return RejectedQuery(None)
    identifier, flags, questions, *records = struct.unpack_from("!6H", message)
    if flags & _RESPONSE:  # two servers that answer responses would never stop
        return RejectedQuery(None)
    if (flags >> 11) & 0xF != _QUERY_OPCODE:
        return RejectedQuery(_header_only_reply(identifier, flags, Rcode.NOTIMP))
    if questions != 1 or sum(records) > _QUERY_RECORDS:
        return RejectedQuery(_header_only_reply(identifier, flags, Rcode.FORMERR))
    return None


def _max_udp_bytes(option: Any) -> int:
    return UDP_BYTES if option is None else min(max(option.edns_len, UDP_BYTES), EDNS_BYTES)


def _header_only_reply(identifier: int, flags: int, rcode: Rcode) -> bytes:
    """Return a reply without sections, with the query's opcode and RD bit."""
    return struct.pack("!HHHHHH", identifier, _RESPONSE | (flags & _KEPT_FLAGS) | rcode, 0, 0, 0, 0)


def _bad_version_reply(identifier: int, parsed: Any) -> bytes:
    header = DNSHeader(id=identifier, qr=1, rd=parsed.header.rd, ra=1)
    reply = DNSRecord(header, questions=parsed.questions)
    reply.add_ar(EDNS0(udp_len=EDNS_BYTES, ext_rcode=1))  # 16, BADVERS, has its high bits here
    return bytes(reply.pack())


def build_reply(
    query: DnsQuery,
    answer: DnsAnswer,
    *,
    authoritative: bool = True,
    extra: UpstreamReply = _NO_REPLY,
) -> bytes:
    """Write the reply to `query`; the records of `extra` follow those of `answer`.

    A name that cannot be written (the target of an ExternalName, which nobody checks against
    the limits of DNS) makes it SERVFAIL.
    """
    try:
        draft = _DraftReply(
            header=_reply_header(query, answer.rcode, authoritative=authoritative),
            records=[
                *_resource_records(answer.records, query),
                *_with_query_name_case(extra.records, query),
            ],
            authority=[*_resource_records(answer.authority, query), *extra.authority],
            additional=[*_resource_records(answer.additional, query), *extra.additional],
        )
        return _encode_within_limit(query, draft)
    except _MALFORMED:
        flags = 0x0100 if query.recursion_desired else 0
        return _header_only_reply(query.id, flags, Rcode.SERVFAIL)


@dataclass(frozen=True, slots=True)
class _DraftReply:
    """A reply before it is cut to the size that the client accepts."""

    header: Any
    records: list[Any]
    authority: list[Any]
    additional: list[Any]


def _encode_within_limit(query: DnsQuery, draft: _DraftReply) -> bytes:
    """Encode a DNS reply within the client's size limit.

    Additional records are dropped first; if answers must go too, the TC flag is set.
    """
    reply = _pack(query, draft)
    if len(reply) > query.reply_bytes:
        draft = replace(draft, additional=[])
        reply = _pack(query, draft)
    fitting = len(draft.records)
    while len(reply) > query.reply_bytes and fitting:
        fitting -= max(1, fitting // 4)
        draft.header.tc = 1
        reply = _pack(query, replace(draft, records=draft.records[:fitting]))
    return reply


def _reply_header(query: DnsQuery, rcode: Rcode, *, authoritative: bool) -> Any:
    return DNSHeader(
        id=query.id,
        bitmap=0,
        qr=1,
        aa=int(authoritative),
        rd=int(query.recursion_desired),
        ra=1,
        rcode=int(rcode),
    )


def _pack(query: DnsQuery, draft: _DraftReply) -> bytes:
    option = [EDNS0(udp_len=EDNS_BYTES)] if query.edns else []
    reply = DNSRecord(
        draft.header,
        questions=[query.question],
        rr=draft.records,
        auth=draft.authority,
        ar=[*draft.additional, *option],
    )
    return bytes(reply.pack())


def _resource_records(records: Iterable[ResourceRecord], query: DnsQuery) -> list[Any]:
    # The owner has the query's upper and lower case, which some resolvers check.
    asked = query.question.qname
    return [
        RR(
            asked if record.name == query.name else _to_dns_label(record.name),
            int(record.type),
            ttl=record.ttl_s,
            rdata=_rdata(record),
        )
        for record in records
    ]


def _with_query_name_case(records: Iterable[Any], query: DnsQuery) -> list[Any]:
    asked = query.question.qname
    return [
        RR(asked, rr.rtype, rr.rclass, rr.ttl, rr.rdata)
        if _from_dns_label(rr.rname) == query.name
        else rr
        for rr in records
    ]


_OF_NAME: Final = {2: NS, 5: CNAME, 12: PTR}


def _rdata(record: ResourceRecord) -> Any:
    match record.data:
        case Srv(weight, port, target):
            return SRV(0, weight, port, _to_dns_label(target))
        case Soa(server, mailbox, minimum_s):
            times = (1, 7200, 1800, 86400, minimum_s)  # serial; nobody transfers this zone
            return SOA(_to_dns_label(server), _to_dns_label(mailbox), times)
        case str() as text:
            return TXT(text)
        case tuple() as name:
            return _OF_NAME[int(record.type)](_to_dns_label(name))
        case address:
            return (A if address.version == 4 else AAAA)(tuple(address.packed))


def _from_dns_label(label: Any) -> Name:
    # Labels are bytes: latin-1 keeps every one of them apart.
    return tuple(each.lower().decode("latin-1") for each in label.label)


def _to_dns_label(name: Name) -> Any:
    return DNSLabel([label.encode("latin-1") for label in name])


def build_query(identifier: int, name: Name, wanted: int, *, edns: bool = True) -> bytes | None:
    """Encode a query for an upstream server; None if the name cannot be encoded."""
    try:
        header = DNSHeader(id=identifier, rd=1)
        record = DNSRecord(header, questions=[DNSQuestion(_to_dns_label(name), wanted)])
        if edns:
            record.add_ar(EDNS0(udp_len=EDNS_BYTES))
        return bytes(record.pack())
    except _MALFORMED:
        return None


def parse_reply(reply: bytes, *, most_ttl_s: int) -> UpstreamReply:
    """Parse an upstream's DNS reply, capping TTLs at `most_ttl_s`; SERVFAIL if malformed."""
    try:
        parsed = DNSRecord.parse(reply)
        rcode = Rcode(parsed.header.rcode)
    except _MALFORMED:
        return UpstreamReply()
    authority = [rr for rr in parsed.auth if isinstance(rr.rdata, SOA)]
    additional = [rr for rr in parsed.ar if rr.rtype in _ADDRESS_BYTES]
    for rr in authority:
        rr.ttl = min(rr.ttl, rr.rdata.times[-1])
    for rr in (*parsed.rr, *authority, *additional):
        rr.ttl = min(rr.ttl, most_ttl_s)
    return UpstreamReply(rcode, parsed.rr, authority, additional)


def is_truncated(reply: bytes) -> bool:
    """Tell whether a reply has the flag TC."""
    return bool(reply[2] & 0x02)


def split_addresses(query: DnsQuery, reply: bytes) -> tuple[bytes, bytes, bytes] | None:
    """Split an encoded A or AAAA reply into (head, address records, tail), for rotation.

    Return None for other query types, and for a truncated or empty reply.
    """
    (count,) = struct.unpack_from("!H", reply, 6)
    if query.type not in _ADDRESS_BYTES or is_truncated(reply) or not count:
        return None
    start = HEADER_BYTES + sum(len(label) + 1 for label in query.question.qname.label) + 5
    end = start + count * _ADDRESS_BYTES[query.type]
    return reply[:start], reply[start:end], reply[end:]


def same_question(query: bytes, reply: bytes) -> bool:
    """Tell whether `reply` has the identifier and the question of `query`.

    Records are not read: a truncated reply may end inside one (RFC 2181, 9). A server that cannot
    read a query, or refuses it, may leave the question out (RFC 6891, 7).
    """
    if len(reply) < HEADER_BYTES or reply[:2] != query[:2]:
        return False
    flags, questions = struct.unpack_from("!HH", reply, 2)
    if not flags & _RESPONSE:
        return False
    if not questions:
        return is_truncated(reply) or flags & 0xF not in (Rcode.NOERROR, Rcode.NXDOMAIN)
    try:
        return questions == 1 and _parse_question(query) == _parse_question(reply)
    except _MALFORMED:
        return False


def _parse_question(message: bytes) -> tuple[Name, int, int]:
    buffer = DNSBuffer(message)
    buffer.offset = HEADER_BYTES
    question = DNSQuestion.parse(buffer)
    return _from_dns_label(question.qname), question.qtype, question.qclass
