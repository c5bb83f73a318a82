"""Messages on the wire: limits, malformed input, and that nothing breaks the server."""

import asyncio
import struct
from ipaddress import IPv4Address
from random import Random

import pytest
from dnslib import EDNS0, RR, DNSHeader, DNSQuestion, DNSRecord
from hypothesis import given
from hypothesis import strategies as st

from support.virtual_loop import run
from wherry.api.errors import UnavailableError
from wherry.dns.answer import DnsAnswer, Rcode, RecordType, ResourceRecord, Srv
from wherry.dns.message import (
    DnsQuery,
    RejectedQuery,
    build_query,
    build_reply,
    encode_reply,
    parse_query,
    parse_reply,
    same_question,
)
from wherry.dns.reply_cache import MAX_BYTES, PreparedReplies
from wherry.dns.upstream import SocketUpstream, UpstreamServers, without_own_addresses

NAME = ("web", "ns", "svc", "cluster", "local")


def packed(name: str = "web.ns.svc.cluster.local", **edns: int) -> bytes:
    record = DNSRecord(DNSHeader(id=77, rd=1), questions=[DNSQuestion(name, 1)])
    if edns:
        record.add_ar(EDNS0(**edns))
    return bytes(record.pack())


def asking(*name: str) -> bytes:
    written = build_query(5, name, 1)
    assert written is not None
    return written


def query(message: bytes, *, tcp: bool = False) -> DnsQuery:
    found = parse_query(message, tcp=tcp)
    assert isinstance(found, DnsQuery), found
    return found


def addresses(count: int) -> DnsAnswer:
    return DnsAnswer(
        records=tuple(
            ResourceRecord(NAME, RecordType.A, 5, IPv4Address(f"10.{n // 250}.0.{n % 250}"))
            for n in range(count)
        )
    )


@pytest.mark.parametrize(
    ("message", "tcp", "limit"),
    [
        (packed(), False, 512),
        (packed(udp_len=4096), False, 4096),
        (packed(udp_len=65535), False, 65507),
        (packed(udp_len=100), False, 512),
        (packed(), True, 65535),
    ],
    ids=["plain", "EDNS", "more than a datagram", "EDNS with nonsense", "TCP"],
)
def test_replies_fit_the_size_limit_and_set_the_truncated_flag(
    message: bytes, tcp: bool, limit: int
) -> None:
    asked = query(message, tcp=tcp)
    assert asked.reply_bytes == limit
    for count in (1, 20, 200, 3000):
        reply = build_reply(asked, addresses(count))
        assert len(reply) <= limit
        parsed = DNSRecord.parse(reply)
        assert parsed.header.id == 77
        assert bool(parsed.header.tc) is (len(parsed.rr) < count)
        assert len(parsed.rr) == count or len(reply) + 16 > limit, "as many as fit"


def test_the_case_of_a_question_is_kept() -> None:
    asked = query(packed("wEb.Ns.svc.CLUSTER.local"))
    assert asked.name == NAME
    parsed = DNSRecord.parse(build_reply(asked, addresses(1)))
    assert str(parsed.q.qname) == str(parsed.rr[0].rname) == "wEb.Ns.svc.CLUSTER.local."


def header(flags: int, questions: int = 1) -> bytes:
    return struct.pack("!HHHHHH", 77, flags, questions, 0, 0, 0)


@pytest.mark.parametrize(
    ("message", "rcode"),
    [
        (b"", None),
        (b"\x00" * 11, None),
        (header(0x8000) + b"\x00\x00\x01\x00\x01", None),
        (header(0x2800), 4),
        (header(0), 1),
        (header(0, 0), 1),
        (header(0, 2) + b"\x00\x00\x01\x00\x01" * 2, 1),
        (header(0) + b"\xc0\x0c\x00\x01\x00\x01", 1),
        (header(0) + b"\x03abc", 1),
        (header(0) + b"\x00\x00\x01\x00\x03", 5),
        (packed("a", version=1).replace(b"\x01a", b"\x01a" * 200), 1),
        (header(0)[:-1] + b"\x09" + packed()[12:] + packed(udp_len=512)[-11:] * 9, 1),
    ],
    ids=[
        "nothing",
        "short",
        "a response",
        "UPDATE",
        "no question",
        "none asked",
        "two",
        "a pointer to itself",
        "cut off",
        "class CHAOS",
        "a long name with EDNS 1",
        "many records",
    ],
)
def test_malformed_or_unsupported_queries_are_dropped_or_rejected(
    message: bytes, rcode: int | None
) -> None:
    found = parse_query(message, tcp=False)
    assert isinstance(found, RejectedQuery)
    if rcode is None:
        assert found.reply is None
    else:
        assert found.reply is not None
        assert found.reply[:2] == message[:2]
        assert found.reply[2] & 0x80, "a reply is marked as one"
        assert found.reply[3] & 0xF == rcode


def test_an_unknown_edns_version_is_refused() -> None:
    found = parse_query(packed(udp_len=1232, version=1), tcp=False)
    assert isinstance(found, RejectedQuery)
    assert found.reply is not None
    (option,) = DNSRecord.parse(found.reply).ar
    assert option.edns_rcode == 1, "BADVERS is 16: its high bits"


@given(message=st.binary(max_size=200))
def test_parser_never_raises_on_arbitrary_bytes(message: bytes) -> None:
    parse_query(message, tcp=False)


@given(
    at=st.lists(st.tuples(st.integers(0, 60), st.integers(0, 255)), max_size=8),
    edns=st.booleans(),
)
def test_no_damaged_query_breaks_the_server(at: list[tuple[int, int]], edns: bool) -> None:
    message = bytearray(packed(udp_len=1232) if edns else packed())
    for position, value in at:
        message[position % len(message)] = value
    found = parse_query(bytes(message), tcp=False)
    if isinstance(found, DnsQuery):
        reply = build_reply(found, DnsAnswer(Rcode.NXDOMAIN))
        assert len(reply) <= found.reply_bytes


@pytest.mark.parametrize("target", [("x" * 64,), ("a" * 63,) * 5, ("ü€",)])
def test_unencodable_name_returns_servfail(target: tuple[str, ...]) -> None:
    alias = DnsAnswer(records=(ResourceRecord(NAME, RecordType.CNAME, 5, target),))
    assert build_reply(query(packed()), alias)[3] & 0xF == 2
    assert build_query(5, target, 1) is None


def test_upstream_reply_must_match_the_question() -> None:
    asked = asking(*NAME)
    right = bytes(DNSRecord.parse(asked).reply().pack())
    assert same_question(asked, right)
    assert not same_question(asked, b"\x00\x06" + right[2:])
    other = bytes(DNSRecord.parse(asking("x")).reply().pack())
    assert not same_question(asked, other)
    assert not same_question(asked, asked), "a query is no reply"
    assert not same_question(asked, b"nonsense")
    assert parse_reply(b"nonsense", most_ttl_s=30).rcode is Rcode.SERVFAIL


def test_truncated_reply_and_bare_error_reply_still_match_the_query() -> None:
    asked = asking(*NAME)
    whole = DNSRecord.parse(asked).reply()
    whole.add_answer(*RR.fromZone("a. 5 A 192.0.2.1"))
    whole.header.tc = 1
    assert same_question(asked, bytes(whole.pack())[:-3])
    assert not same_question(asked, bytes(whole.pack())[:15])
    for rcode in Rcode:
        bare = asked[:2] + bytes([0x81, rcode]) + bytes(8)
        assert same_question(asked, bare) == (rcode not in (Rcode.NOERROR, Rcode.NXDOMAIN))
        assert parse_reply(bare, most_ttl_s=30).rcode is rcode


def test_upstream_servers_follow_the_current_resolv_conf() -> None:
    said: list[str] = []
    text = ""
    servers = UpstreamServers([], lambda: text, [("10.96.0.10", 53)], said.append)
    assert servers() == servers() == []
    assert said == ["no upstream server: only names of the cluster can be answered"]
    text = (
        "# c\nsearch x\nnameserver 192.0.2.1 # one\nnameserver fd00::1\nnameserver\n"
        "nameserver 192.0.2.1\n"
    )
    assert servers() == [("192.0.2.1", 53), ("fd00::1", 53)]
    assert len(said) == 1


def test_explicit_upstream_servers_override_resolv_conf() -> None:
    servers = UpstreamServers([("192.0.2.2", 5353)], lambda: "nameserver 192.0.2.1\n", [], str)
    assert servers() == [("192.0.2.2", 5353)]


def test_own_address_is_excluded_from_upstream_servers() -> None:
    said: list[str] = []
    servers = [("10.96.0.10", 53), ("192.0.2.1", 53)]
    assert without_own_addresses(servers, [("10.96.0.10", 53)], said.append) == [("192.0.2.1", 53)]
    assert said == ["upstream 10.96.0.10:53 is this server itself; not used"]


def test_unresponsive_upstream_does_not_starve_other_upstreams() -> None:
    class Silent(SocketUpstream):
        async def _query_udp(self, server, message):
            await asyncio.sleep(0 if server == ("192.0.2.2", 53) else 60)
            return message

    async def main() -> None:
        upstream = Silent(None, lambda: [("192.0.2.1", 53)], Random(1))
        message = packed()
        for _ in range(2):
            asked = [asyncio.create_task(upstream.exchange(message, tcp=False)) for _ in range(600)]
            _, waiting = await asyncio.wait(asked, timeout=1)
            errors = asyncio.gather(*asked, return_exceptions=True)
            assert len(waiting) == 400
            assert await upstream.exchange(message, tcp=False, servers=[("192.0.2.2", 53)])
            assert {type(each) for each in await errors} == {UnavailableError}

    run(main())


@pytest.mark.parametrize(
    ("rcodes", "returned", "asked"),
    [([5, 0], 0, 2), ([2, 4, 3], 3, 3), ([3, 0], 3, 1), ([2, 2], 2, 2), ([5, None], 5, 2)],
)
def test_next_upstream_is_asked_after_a_server_failure(rcodes, returned, asked) -> None:
    seen = []

    class Scripted(SocketUpstream):
        async def _query_udp(self, server, message):
            seen.append(server)
            if rcodes[server[1]] is None:
                raise TimeoutError
            return message[:3] + bytes([rcodes[server[1]]]) + message[4:]

    upstream = Scripted(None, lambda: [("192.0.2.1", n) for n in range(len(rcodes))], Random(1))
    assert run(upstream.exchange(packed(), tcp=False))[3] == returned
    assert len(seen) == asked


@pytest.mark.parametrize("name", ["web.ns.svc.cluster.local", "web.ns.svc.cluster.LOCAL"])
def test_names_beyond_the_reach_of_a_pointer_are_intact_after_rotation(name: str) -> None:
    pods = [(f"web-{n}", *NAME) for n in range(350)]
    address = IPv4Address("10.0.0.1")
    found = DnsAnswer(
        records=tuple(ResourceRecord(NAME, RecordType.SRV, 5, Srv(1, 80, pod)) for pod in pods),
        additional=tuple(ResourceRecord(pod, RecordType.A, 5, address) for pod in 2 * pods),
    )
    message = bytes(DNSRecord.question(name, "SRV").pack())
    cache = PreparedReplies(NAME[-2:])
    asked = query(message, tcp=True)
    cache.put(message, asked, encode_reply(asked, found))
    parsed = DNSRecord.parse(cache.get(message).reply_to(message))
    names = [".".join(pod) + "." for pod in pods]
    assert [str(rr.rdata.target) for rr in parsed.rr] == names[1:] + names[:1]
    assert [str(rr.rname) for rr in parsed.ar] == 2 * names


def test_prepared_replies_are_bounded_in_bytes() -> None:
    cache = PreparedReplies(NAME[-2:])
    asked = query(packed())
    reply = encode_reply(asked, addresses(3000))
    messages = [packed(udp_len=512 + n) for n in range(MAX_BYTES // reply.size_bytes + 2)]
    for message in messages:
        cache.put(message, asked, reply)
    assert cache.get(messages[0]) is None
    assert cache.get(messages[-1]) is not None


LONGEST_NAME = b"\1a" * 127 + b"\0"
BAD_NAMES = {
    "256 bytes": b"\2aa" + b"\1a" * 126 + b"\0",
    "12,000 labels": b"\1a" * 12_000 + b"\0",
    "a label of 64 bytes": b"\x40" + b"a" * 64 + b"\0",
}


def wire_query(name: bytes) -> bytes:
    return struct.pack("!6H", 1, 0x100, 1, 0, 0, 0) + name + struct.pack("!HH", 1, 1)


def wire_reply(name: bytes, owner: bytes, target: bytes) -> bytes:
    """Return a reply with one CNAME record."""
    question = struct.pack("!6H", 1, 0x8180, 1, 1, 0, 0) + name + struct.pack("!HH", 1, 1)
    return question + owner + struct.pack("!HHIH", 5, 1, 30, len(target)) + target


def test_name_of_255_bytes_is_read() -> None:
    assert query(wire_query(LONGEST_NAME)).name == ("a",) * 127
    reply = wire_reply(LONGEST_NAME, b"\xc0\x0c", b"\1b\xc0\x0e")
    assert len(parse_reply(reply, most_ttl_s=30).records) == 1


@pytest.mark.parametrize("name", BAD_NAMES.values(), ids=BAD_NAMES)
def test_query_with_an_overlong_name_gets_formerr(name: bytes) -> None:
    refusal = RejectedQuery(struct.pack("!6H", 1, 0x8100 | Rcode.FORMERR, 0, 0, 0, 0))
    assert parse_query(wire_query(name), tcp=False) == refusal


@pytest.mark.parametrize(
    "name", [*BAD_NAMES.values(), b"\1b\xc0\x0c"], ids=[*BAD_NAMES, "too long by its pointer"]
)
def test_upstream_reply_with_an_overlong_name_is_a_failure(name: bytes) -> None:
    for reply in (wire_reply(LONGEST_NAME, name, b"\0"), wire_reply(LONGEST_NAME, b"\0", name)):
        assert parse_reply(reply, most_ttl_s=30).rcode == Rcode.SERVFAIL
