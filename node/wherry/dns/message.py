"""DNS messages on the wire; the only module that uses dnslib.

Over UDP a reply has at most 512 bytes, or what the query's EDNS record offers: it does not leave
the node, so its fragments are not lost. Upstream servers are offered 1232, which no usual path
fragments.
"""

import struct
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final

from dnslib import (
    CNAME,
    EDNS0,
    NS,
    PTR,
    QTYPE,
    RR,
    SOA,
    TXT,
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
from wherry.dns.truncation import HEADER_BYTES, EncodedReply

UDP_BYTES: Final = 512
EDNS_BYTES: Final = 1232
TCP_BYTES: Final = 65535
_DATAGRAM_BYTES: Final = 65507
_LABEL_BYTES: Final = 63
_NAME_BYTES: Final = 255
_NAME_POINTERS: Final = _NAME_BYTES // 2
"""A name needs no more pointers than it can have labels."""
_POINTER_BITS: Final = 0xC0
_MAX_POINTER: Final = 0x3FFF
_POINTER_TO_QUESTION: Final = b"\xc0\x0c"
_EDNS_RECORD: Final = struct.pack("!xHHIH", QTYPE.OPT, EDNS_BYTES, 0, 0)
_QUERY_OPCODE: Final = 0
_QUERY_RECORDS: Final = 4
"""The most records in a query: enough for EDNS and a signature. Thousands would fit a datagram,
and take seconds to decode."""
_RESPONSE: Final = 0x8000
_AUTHORITATIVE: Final = 0x0400
_RECURSION_DESIRED: Final = 0x0100
_RECURSION_AVAILABLE: Final = 0x0080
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
    """Parse a DNS query from its wire format.

    Return a `RejectedQuery` if the query is invalid or unsupported.
    """
    if refusal := _check_header(message):
        return refusal
    identifier, flags = struct.unpack_from("!HH", message)
    try:
        parsed = _parse_message(message)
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


class _BoundedBuffer(DNSBuffer):  # type: ignore[misc]
    """Reads names within the limits of RFC 1035, 2.3.4, of which dnslib checks none.

    The work for a name grows with the square of its labels, and one datagram has room for 30,000.
    """

    offset: int

    def decode_name(self) -> Any:
        """Read the name at the buffer's offset, following its pointers."""
        labels: list[bytes] = []
        name_bytes = 1
        resume_at = []
        while length := self.get(1)[0]:
            if length >= _POINTER_BITS:
                target = ((length << 8) | self.get(1)[0]) & _MAX_POINTER
                resume_at.append(self.offset)
                if target >= self.offset - 2 or len(resume_at) > _NAME_POINTERS:
                    raise ValueError("a name's pointers lead forward, or in a circle")
                self.offset = target
                continue
            name_bytes += 1 + length
            if length > _LABEL_BYTES or name_bytes > _NAME_BYTES:
                raise ValueError("a name or one of its labels is too long")
            labels.append(self.get(length))
            labels[-1].decode()  # dnslib cannot handle a label that is not UTF-8
        if resume_at:
            self.offset = resume_at[0]
        return DNSLabel(labels)


def _parse_message(message: bytes) -> Any:
    """Do as `DNSRecord.parse`, which takes no other buffer than its own."""
    buffer = _BoundedBuffer(message)
    header = DNSHeader.parse(buffer)
    questions = [DNSQuestion.parse(buffer) for _ in range(header.q)]
    answers = [RR.parse(buffer) for _ in range(header.a)]
    authority = [RR.parse(buffer) for _ in range(header.auth)]
    additional = [RR.parse(buffer) for _ in range(header.ar)]
    return DNSRecord(header, questions, answers, auth=authority, ar=additional)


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
    return UDP_BYTES if option is None else min(max(option.edns_len, UDP_BYTES), _DATAGRAM_BYTES)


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
    """Write the reply to `query`; the records of `extra` follow those of `answer`."""
    if encoded := encode_reply(query, answer, authoritative=authoritative, extra=extra):
        return encoded.pack(query.id)
    flags = _RECURSION_DESIRED if query.recursion_desired else 0
    return _header_only_reply(query.id, flags, Rcode.SERVFAIL)


def encode_reply(
    query: DnsQuery,
    answer: DnsAnswer,
    *,
    authoritative: bool = True,
    extra: UpstreamReply = _NO_REPLY,
) -> EncodedReply | None:
    """Encode the records of a reply; None if a name cannot be written.

    That may be the target of an ExternalName, which nobody checks against the limits of DNS.
    """
    flags = _RESPONSE | _RECURSION_AVAILABLE | answer.rcode
    flags |= _AUTHORITATIVE if authoritative else 0
    flags |= _RECURSION_DESIRED if query.recursion_desired else 0
    buffer = _ReplyBuffer(query)
    additional = []
    try:
        question = buffer.write(query.question)
        answers = buffer.write_section(answer.records, _with_query_name_case(extra.records, query))
        authority = buffer.write_section(answer.authority, extra.authority)
        if buffer.offset + len(answer.additional) * _ADDRESS_BYTES[QTYPE.A] <= query.reply_bytes:
            additional = buffer.write_section(answer.additional, extra.additional)
    except _MALFORMED:
        return None
    options = [_EDNS_RECORD] if query.edns else []
    return EncodedReply(flags, query.reply_bytes, question, answers, authority, additional, options)


class _ReplyBuffer(DNSBuffer):  # type: ignore[misc]
    """Encodes the parts of one reply in their order, with name compression.

    A Service may have thousands of A, AAAA and SRV records, so these bypass dnslib's slow classes.
    No pointer leads into those of the name asked for, so they can change places afterwards.
    """

    def __init__(self, query: DnsQuery) -> None:
        super().__init__(bytes(HEADER_BYTES))
        self.offset = HEADER_BYTES
        self._query = query

    def encode_name(self, name: Any) -> None:
        """Write a name; dnslib would later point to it even beyond the 14 bits of a pointer."""
        super().encode_name(name)
        while next(reversed(self.names.values()), 0) > _MAX_POINTER:
            self.names.popitem()

    def write(self, part: Any) -> bytes:
        """Append a question or record of dnslib, and return its bytes."""
        start = self.offset
        part.pack(self)
        return bytes(self.data[start:])

    def write_section(self, own: Iterable[ResourceRecord], upstream: Iterable[Any]) -> list[bytes]:
        """Append records, and return the bytes of each."""
        return [*map(self._write_record, own), *map(self.write, upstream)]

    def _write_record(self, record: ResourceRecord) -> bytes:
        # The owner has the query's upper and lower case, which some resolvers check.
        asked = record.name == self._query.name
        data = record.data
        if isinstance(data, (Soa, str, tuple)):
            owner = self._query.question.qname if asked else _to_dns_label(record.name)
            rdata = _rdata(record.type, data)
            return self.write(RR(owner, int(record.type), ttl=record.ttl_s, rdata=rdata))
        start = self.offset
        raw = _encode_srv(data) if isinstance(data, Srv) else data.packed
        if asked:
            self.append(_POINTER_TO_QUESTION)
        else:
            self.encode_name(_to_dns_label(record.name))
        self.append(struct.pack("!HHIH", record.type, _CLASS_IN, record.ttl_s, len(raw)) + raw)
        return bytes(self.data[start:])


@lru_cache(maxsize=4096)  # most records outlive a change of their Service
def _encode_srv(data: Srv) -> bytes:
    """Encode the data of an SRV record, whose target is never compressed (RFC 2782)."""
    target = "".join([chr(len(label)) + label for label in data.target]) + "\0"
    if len(target) > _NAME_BYTES or max(map(len, data.target)) > _LABEL_BYTES:
        raise ValueError("the target's name is too long")
    return struct.pack("!3H", 0, data.weight, data.port) + target.encode("latin-1")


def _with_query_name_case(records: Iterable[Any], query: DnsQuery) -> list[Any]:
    asked = query.question.qname
    return [
        RR(asked, rr.rtype, rr.rclass, rr.ttl, rr.rdata)
        if _from_dns_label(rr.rname) == query.name
        else rr
        for rr in records
    ]


_OF_NAME: Final = {2: NS, 5: CNAME, 12: PTR}


def _rdata(kind: int, data: Soa | str | Name) -> Any:
    match data:
        case Soa(server, mailbox, minimum_s):
            times = (1, 7200, 1800, 86400, minimum_s)  # serial; nobody transfers this zone
            return SOA(_to_dns_label(server), _to_dns_label(mailbox), times)
        case str() as text:
            return TXT(text)
        case tuple() as name:
            return _OF_NAME[kind](_to_dns_label(name))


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
        parsed = _parse_message(reply)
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


def is_server_failure(reply: bytes) -> bool:
    """Tell whether a reply has an error after which glibc asks its next server."""
    return reply[3] & 0xF in (Rcode.SERVFAIL, Rcode.NOTIMP, Rcode.REFUSED)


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
    buffer = _BoundedBuffer(message)
    buffer.offset = HEADER_BYTES
    question = DNSQuestion.parse(buffer)
    return _from_dns_label(question.qname), question.qtype, question.qclass
