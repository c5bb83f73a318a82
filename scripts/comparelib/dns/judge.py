"""Two replies -> their differences, one line each; CoreDNS is on the left.

Not compared are the order of records, the case of names, the SOA's serial, the flags AA, RA and AD,
and TTLs outside of the cluster. Truncated replies hold random records: they only have to be as
full.
"""

from collections import Counter
from collections.abc import Iterator
from typing import Any

from dnslib import QTYPE, RCODE, DNSError, DNSRecord

from comparelib.dns.generate import Query

_LONGEST_RECORD = {QTYPE.SRV: 68}
"""Bytes, for the type whose generated records differ in size."""


def differences(query: Query, theirs: bytes, ours: bytes) -> list[str]:
    limit = 65535 if query.tcp else max(512, query.offer)
    lines = list(_compare(theirs, ours, limit))
    if len(ours) > limit:
        lines.append("larger than offered")
    return [f"{query.type} of {query.subject}: {line}" for line in lines]


def _parse(reply: bytes) -> Any:
    try:
        return DNSRecord.parse(reply)
    except (DNSError, RecursionError):
        return None


def _outcome(reply: Any) -> str:
    if reply is None:
        return "malformed or missing"
    types = sorted({QTYPE[record.rtype] for record in reply.rr})
    return " ".join([RCODE[reply.header.rcode], *(types or ["TC" if reply.header.tc else "empty"])])


def _compare(their_bytes: bytes, our_bytes: bytes, limit: int) -> Iterator[str]:
    theirs = _parse(their_bytes)
    ours = _parse(our_bytes)
    if ours is None or _outcome(theirs) != _outcome(ours):
        yield f"{_outcome(theirs)} <> {_outcome(ours)}"
        return
    if theirs.q.qname.label != ours.q.qname.label:
        yield f"question {theirs.q.qname} <> {ours.q.qname}"
    if _weights(theirs) != _weights(ours):
        yield f"weights {_weights(theirs)} <> {_weights(ours)}"
    if theirs.header.tc != ours.header.tc:
        yield f"flag TC {bool(theirs.header.tc)} <> {bool(ours.header.tc)}"
    if ours.header.tc:
        is_full = len(our_bytes) + _LONGEST_RECORD.get(ours.q.qtype, 0) > limit
        if len(ours.rr) < len(theirs.rr) and not is_full:
            yield f"records that fit: {len(theirs.rr)} <> {len(ours.rr)}"
    elif theirs.header.tc:
        if missing := set(map(_text, theirs.rr)) - set(map(_text, ours.rr)):
            yield f"answer {min(missing)} <> nothing"
    else:
        yield from _compare_section("answer", theirs.rr, ours.rr)
        yield from _compare_section("authority", theirs.auth, ours.auth)
        is_tight = len(their_bytes) > limit / 2 and all(e.rtype == QTYPE.OPT for e in ours.ar)
        section = "additional of a large reply" if is_tight else "additional"
        yield from _compare_section(section, theirs.ar, ours.ar)


def _weights(reply: Any) -> str:
    """Describe the SRV weights as a client reads them: only their ratio counts, and 0."""
    found = {record.rdata.weight for record in reply.rr if record.rtype == QTYPE.SRV}
    return "zero" if 0 in found else "unequal" if len(found) > 1 else "equal"


def _compare_section(section: str, theirs: list[Any], ours: list[Any]) -> Iterator[str]:
    left = Counter(map(_text, theirs))
    right = Counter(map(_text, ours))
    if left.keys() != right.keys():
        missing = min(left.keys() - right.keys(), default="nothing")
        added = min(right.keys() - left.keys(), default="nothing")
        yield f"{section} {missing} <> {added}"
    elif left != right:
        yield f"{section} repeats a record with {'Wherry' if right - left else 'CoreDNS'}"


def _text(record: Any) -> str:
    name = str(record.rname).lower()
    data = record.rdata
    if record.rtype == QTYPE.OPT:
        return "OPT"
    if record.rtype == QTYPE.SOA:
        data = f"{data.mname} {data.times[-1]}"
    elif record.rtype == QTYPE.SRV:
        data = f"{data.priority} {data.port} {data.target}"
    ttl = "-" if name.endswith(".example.") else record.ttl
    return f"{QTYPE[record.rtype]} {name} {ttl} {str(data).lower()}"
