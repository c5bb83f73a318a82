"""A real `wherry apiserver` under attack: nothing leaks, nothing grows, the rest goes on."""

import contextlib
import json
import resource
import ssl
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.apiserver.crowd import crowds
from support.apiserver.victim import (
    CLOCK,
    MAPS,
    PROMPT_S,
    Victim,
    pause,
    status_of,
    victim_in,
)
from support.search import sized


@pytest.fixture(scope="module")
def victim(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Victim]:
    with victim_in(tmp_path_factory.mktemp("attacked")) as one:
        yield one


@pytest.mark.parametrize(
    "path",
    [
        *("/api/v1/../../etc/passwd", "/api/v1/%2e%2e/%2e%2e/version", "//api//v1//nodes//.."),
        *(f"{MAPS}/a%2Fb", f"{MAPS}/..%2f..%2fsecrets", f"{MAPS}/%00", f"{MAPS}/a%0d%0ab"),
        *("/api/v1/namespaces/%2e%2e/secrets", "/api/v1/namespaces//secrets"),
        *(f"{MAPS}?limit=x", f"{MAPS}?limit=99999999999999999999", f"{MAPS}?continue=%00%ff"),
        *(f"{MAPS}?labelSelector=((((", f"{MAPS}?fieldSelector=%00", f"{MAPS}?resourceVersion=-5"),
        *(f"{MAPS}?watch=1&timeoutSeconds=x", "/api/v1/nodes/n/proxy/../../../secrets"),
    ],
)
def test_malformed_paths_get_a_4xx_status(victim: Victim, path: str) -> None:
    code, body = victim.answer("GET", path)
    assert 400 <= code < 500
    status_of(body)


SMUGGLED = b"DELETE /api/v1/namespaces/default/configmaps/kept HTTP/1.1\r\nHost: a\r\n\r\n"


@pytest.mark.parametrize(
    "head",
    [
        b"Content-Length: 0\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        b"Transfer-Encoding: chunked\r\nContent-Length: 4\r\n\r\n0\r\n\r\n",
        b"Content-Length: 0\r\nContent-Length: 70\r\n\r\n",
        b"Content-Length: +0\r\n\r\n",
        b"Content-Length: 0x0\r\n\r\n",
        b"Content-Length : 0\r\n\r\n",
        b"Transfer-Encoding: xchunked\r\n\r\n0\r\n\r\n",
        b"Transfer-Encoding: chunked, identity\r\n\r\n0\r\n\r\n",
        b"Transfer-Encoding:\x0bchunked\r\n\r\n0\r\n\r\n",
        b"X: a\r\n b\r\n\r\n",
        b"X: a\nY: b\r\n\r\n",
        b"X: a\rY: b\r\n\r\n",
        b"X\x00: a\r\n\r\n",
    ],
    ids=range(13),
)
def test_ambiguous_http_framing_is_rejected_without_request_smuggling(
    victim: Victim, head: bytes
) -> None:
    if victim.ask("GET", f"{MAPS}/kept") == 404:
        assert victim.ask("POST", MAPS, b'{"metadata":{"name":"kept"}}') == 201
    told = victim.send(b"GET /version HTTP/1.1\r\nHost: a\r\n" + head + SMUGGLED)
    assert len(told) == 1
    assert told[0][0] == 400
    status_of(told[0][1])
    assert victim.ask("GET", f"{MAPS}/kept") == 200


def test_bodies_that_never_end_are_refused_at_the_limit(victim: Victim) -> None:
    chunk = b"10000\r\n" + b"x" * 65536 + b"\r\n"
    head = f"POST {MAPS} HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n".encode()
    before = victim.rss_mb()
    told = victim.send(head + chunk * 1000)
    assert [code for code, _ in told] in ([413], [])  # it may be gone before we have read
    for framing in (b"1;", b"0\r\nX: "):  # a chunk's extension, a trailer
        told = victim.send(head + framing + b"z" * 10_000_000)
        assert [code for code, _ in told] in ([400], [])
    headers = b"X: " + b"y" * 1000 + b"\r\n"
    told = victim.send(b"GET /version HTTP/1.1\r\nHost: a\r\n" + headers * 10_000)
    assert [code for code, _ in told] in ([431], [])
    told = victim.send(b"GET /" + b"z" * 1_000_000)
    assert [code for code, _ in told] in ([414], [])
    assert victim.rss_mb() < before + 30
    assert victim.is_prompt()


@pytest.mark.release
def test_partial_anonymous_request_bodies_share_a_memory_limit(
    victim: Victim,
) -> None:
    before = victim.rss_mb()
    anonymous = ssl.create_default_context(cafile=str(victim.ca))
    head = f"POST {MAPS} HTTP/1.1\r\nHost: a\r\nContent-Length: 3000000\r\n\r\n".encode()
    with contextlib.ExitStack() as stack:
        for _ in range(300):  # 870 MB; all clients together may have 256, for a moment twice that
            stream = anonymous.wrap_socket(victim.plain(), server_hostname="127.0.0.1")
            stack.enter_context(stream)
            with contextlib.suppress(ConnectionError, ssl.SSLError):
                stream.sendall(head + b"x" * 2_900_000)
        assert victim.rss_mb() < before + 750  # 150 MB are buffers of TLS
        assert victim.is_prompt()
    victim.log_has("slow clients hold")
    assert victim.settled_mb(before + 100) <= before + 100


def yaml_bomb() -> bytes:
    lines = ["a0: &a0 [x, x, x, x, x, x, x, x, x]"]
    lines += [f"a{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 9)}]" for n in range(1, 12)]
    return "\n".join(lines).encode()


@pytest.mark.parametrize(
    ("body", "media"),
    [
        (b'{"a":' * 200_000, "application/json"),
        (b"[" * 1_000_000, "application/json"),
        (
            b'{"metadata":{"name":"d"},"data":' + b'{"a":' * 5000 + b"1" + b"}" * 5002,
            "application/json",
        ),
        (b"- " * 200_000, "application/yaml"),
        (b"{a: " * 100_000, "application/yaml"),
        (yaml_bomb(), "application/yaml"),
        (b"k8s\x00" + b"\x0a\xff\xff\xff\xff\x0f" * 1000, "application/vnd.kubernetes.protobuf"),
        (b"k8s\x00" + b"\x12\x80" * 100_000, "application/vnd.kubernetes.protobuf"),
        (b"\xff\xfe" * 1000, "application/json"),
        (b'{"metadata":{"name":"n"},"data":{"a":' + b"9" * 2_000_000 + b"}}", "application/json"),
    ],
    ids=range(10),
)
def test_parser_bombs_get_4xx_with_bounded_cpu_and_memory(
    victim: Victim, body: bytes, media: str
) -> None:
    before = victim.rss_mb()
    used_s = victim.cpu_s()
    code, answer = victim.answer("POST", MAPS, body, media)
    assert victim.cpu_s() - used_s < 2 * PROMPT_S
    assert 400 <= code < 500, answer
    _, message = status_of(answer)
    assert len(message) < 2000
    assert victim.settled_mb(before + 40) <= before + 40


def test_deep_and_endless_patches_are_refused(victim: Victim) -> None:
    victim.ask("POST", MAPS, b'{"metadata":{"name":"patched"},"data":{"a":"1"}}')
    copies = [{"op": "copy", "from": "/data", "path": "/data/a"} for _ in range(9000)]
    for media, body in (
        ("application/json-patch+json", json.dumps(copies).encode()),
        ("application/merge-patch+json", b'{"a":' * 50_000),
        (
            "application/strategic-merge-patch+json",
            b'{"data":' + b'{"a":' * 3000 + b"1" + b"}" * 3001,
        ),
    ):
        code, answer = victim.answer("PATCH", f"{MAPS}/patched", body, media)
        assert 400 <= code < 500, (media, answer[:200])
        status_of(answer)
    assert victim.is_prompt()


@pytest.mark.release
def test_floods_of_idle_connections_leak_no_memory(victim: Victim) -> None:
    before = victim.rss_mb()
    descriptors = victim.descriptors()
    for _ in range(sized(1, release=3)):
        with contextlib.ExitStack() as stack:
            for _ in range(500):
                stack.enter_context(victim.connect())
            for _ in range(1500):
                stack.enter_context(victim.plain())
            assert victim.is_prompt()
        # It has to see all of them end: memory of those to come would be told of the next storm.
        assert victim.settled_descriptors(descriptors + 5) <= descriptors + 5
        assert victim.settled_mb(before + 40) <= before + 40  # of the 100 that a storm costs


@pytest.mark.release
def test_slow_headers_are_cut_while_others_are_served(victim: Victim) -> None:
    slow = [victim.connect() for _ in range(200)]
    try:
        for stream in slow:
            stream.sendall(b"GET /version HTTP/1.1\r\nX")
        assert victim.is_prompt()
        deadline = CLOCK.monotonic() + 60
        for stream in slow:  # a byte now and then does not help
            with contextlib.suppress(ConnectionError, ssl.SSLError):
                stream.sendall(b"x")
            stream.settimeout(max(0.1, deadline - CLOCK.monotonic()))
            with contextlib.suppress(ConnectionError, ssl.SSLError):
                assert stream.recv(1) == b""
    finally:
        for stream in slow:
            stream.close()


@pytest.mark.release
def test_stalled_watchers_use_bounded_memory_and_block_no_other_client(victim: Victim) -> None:
    with contextlib.ExitStack() as stack:
        for _ in range(100):
            stream = stack.enter_context(victim.connect())
            stream.sendall(f"GET {MAPS}?watch=1 HTTP/1.1\r\nHost: a\r\n\r\n".encode())
        reader = stack.enter_context(victim.connect())
        reader.sendall(f"GET {MAPS}?watch=1 HTTP/1.1\r\nHost: a\r\n\r\n".encode())
        lines = stack.enter_context(reader.makefile("rb"))
        before = victim.rss_mb()
        filler = "x" * 100_000
        for number in range(300):  # 30 MB for each of them
            body = {"metadata": {"name": "churn"}, "data": {"n": str(number), "filler": filler}}
            method, path = ("PUT", f"{MAPS}/churn") if number else ("POST", MAPS)
            assert victim.ask(method, path, json.dumps(body).encode()) in (200, 201)
            while f'"n":"{number}"'.encode() not in lines.readline():
                pass
        assert victim.rss_mb() < before + 300  # of the 3 GB that they were sent
        assert victim.is_prompt()


ASKED = b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n"  # whoever has asked may be idle for 180 s


@pytest.mark.parametrize(
    ("room", "crowd_size", "request_first"),
    [
        pytest.param(200, 300, b"", id="300 silent"),
        pytest.param(600, 620, ASKED, id="600 idle", marks=pytest.mark.release),
        pytest.param(1_000, 1_500, b"", id="1500 silent", marks=pytest.mark.release),
        pytest.param(10_000, 10_200, ASKED, id="10000 idle", marks=pytest.mark.release),
    ],
)
def test_many_idle_connections_block_no_client_and_leak_nothing(
    tmp_path: Path, room: int, crowd_size: int, request_first: bytes
) -> None:
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    if hard < crowd_size + 200:
        pytest.skip(f"a process may have {hard} descriptors, {crowd_size} connections need more")
    with victim_in(tmp_path, "--max-connections", str(room)) as victim:
        memory_mb = victim.rss_mb()
        descriptors = victim.descriptors()
        served = 0
        with crowds(victim.port, victim.ca, crowd_size, request=request_first) as crowd:
            deadline = CLOCK.monotonic() + 1800  # handshakes, on a machine that may be busy
            while not all(one.assembled() for one in crowd):
                assert CLOCK.monotonic() < deadline
                assert victim.is_prompt()
                served += 1
                pause(0.05)  # it asks at a person's pace: the crowd wants the processor too
            for _ in range(50):
                assert victim.is_prompt()
            opened = victim.descriptors() - descriptors
            grown_mb = victim.rss_mb() - memory_mb
            fates = sum((one.disperse() for one in crowd), Counter[str]())
        assert served > (20 if room == 10_000 else 1)
        assert fates["open"] + fates["closed"] + fates["reset"] == crowd_size, fates
        if request_first:
            assert 0.98 * room < opened <= room + 10
            assert grown_mb / opened < 80 / 1024
            # Told once a second.
            victim.log_has("connections are open, which is the limit: closed the")
        assert victim.settled_descriptors(descriptors + 5) <= descriptors + 5
        # of 45 kB for each connection; what stays is scattered over pages that others use
        assert victim.settled_mb(memory_mb + 100) <= memory_mb + 100
