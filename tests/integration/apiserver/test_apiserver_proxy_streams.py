"""What passes through the proxy subresource: bodies however they end, TLS, upgrades, and how
much.
"""

import asyncio
from pathlib import Path

import pytest

from support.apiserver.proxy_world import (
    HELLO,
    NAMESPACE,
    POD,
    ProxyWorld,
    endpoint,
    endpoint_slice,
    in_proxy_world,
    service,
)
from support.apiserver.scripted_server import echoed
from support.pki.certificates import TestPki
from wherry.pki.tls import server_context

FRAMINGS = [
    pytest.param(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nbody", "4", id="length"),
    pytest.param(
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nbo\r\n2\r\ndy\r\n0\r\n\r\n",
        None,
        id="chunked",
    ),
    pytest.param(b"HTTP/1.0 200 OK\r\n\r\nbody", None, id="until the end"),
    pytest.param(
        (
            b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\n"
            b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nbody"
        ),
        "4",
        id="announced",
    ),
]

EMPTY = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"


@pytest.mark.parametrize(("answer", "length"), FRAMINGS)
def test_response_body_is_proxied_for_each_http_framing(
    tmp_path: Path, answer: bytes, length: str | None
) -> None:
    async def story(w: ProxyWorld) -> None:
        w.backend.answer = answer
        status, headers, body = await w.ask(f"{POD}/")
        assert (status, body) == (200, b"body")
        assert headers.get("content-length") == length
        assert headers.get("transfer-encoding") == (None if length else "chunked")

    in_proxy_world(tmp_path, story)


@pytest.mark.parametrize("code", [204, 304])
def test_answers_without_bodies_leave_the_connection_usable(tmp_path: Path, code: int) -> None:
    async def story(w: ProxyWorld) -> None:
        w.backend.answer = b"HTTP/1.1 %d X\r\nETag: 1\r\n\r\n" % code
        reader, writer = await w.send(f"GET {POD}/ HTTP/1.1\r\nHost: a\r\n\r\n" * 2)
        for _ in range(2):
            head = await reader.readuntil(b"\r\n\r\n")
            assert head.startswith(b"HTTP/1.1 %d " % code)
            assert b"ETag: 1\r\n" in head
            assert b"ransfer-" not in head
        writer.close()
        w.backend.answer = b"HTTP/1.1 200 OK\r\nContent-Length: 7\r\n\r\n"
        status, headers, body = await w.ask(f"{POD}/", method="HEAD")
        assert (status, headers["content-length"], body) == (200, "7", b"")
        assert "transfer-encoding" not in headers
        assert w.backend.heads[-1].startswith("HEAD / ")

    in_proxy_world(tmp_path, story)


def test_response_headers_are_forwarded_except_cors_and_hop_by_hop(tmp_path: Path) -> None:
    async def story(w: ProxyWorld) -> None:
        w.backend.answer = (
            b"HTTP/1.1 418 X\r\nSet-Cookie: a=1\r\nSet-Cookie: b=2\r\nDate: then\r\n"
            b"Access-Control-Allow-Origin: *\r\nConnection: X-Mine\r\nX-Mine: 1\r\n"
            b"X-Name: \xc3\xa4\r\nContent-Encoding: gzip\r\nContent-Length: 1\r\n\r\n1"
        )
        status, headers, body = await w.ask(f"{POD}/", "Accept-Encoding: gzip")
        assert (status, body) == (418, b"1")
        assert headers["set-cookie"] == "a=1, b=2"
        assert (headers["x-name"], headers["content-encoding"]) == ("ä", "gzip")
        assert headers["date"] != "then"
        assert not headers.keys() & {"access-control-allow-origin", "x-mine"}

    in_proxy_world(tmp_path, story)


def test_truncated_backend_response_stays_truncated_for_the_client(tmp_path: Path) -> None:
    async def story(w: ProxyWorld) -> None:
        w.backend.answer = b"HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\nhello"
        head, _, body = (await w.until_cut(f"{POD}/")).partition(b"\r\n\r\n")
        assert b"\r\nContent-Length: 99" in head
        assert body in (b"", b"hello")  # what was on its way when the connection was cut is lost
        w.backend.answer = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n"
        assert not (await w.until_cut(f"{POD}/")).endswith(b"0\r\n\r\n")

    in_proxy_world(tmp_path, story)


def test_an_answer_with_a_length_leaves_the_connection_usable(tmp_path: Path) -> None:
    async def story(w: ProxyWorld) -> None:
        for answer, body in ((HELLO, b"hello"), (EMPTY, b"")):
            w.backend.answer = answer
            reader, writer = await w.send(f"GET {POD}/ HTTP/1.1\r\nHost: a\r\n\r\n" * 2)
            for _ in range(2):
                head = await reader.readuntil(b"\r\n\r\n")
                assert f"Content-Length: {len(body)}\r\n".encode() in head
                assert await reader.readexactly(len(body)) == body
            writer.close()

    in_proxy_world(tmp_path, story)


def test_https_scheme_proxies_to_the_pod_over_tls(tmp_path: Path) -> None:
    (tmp_path / "pod").mkdir()
    tls = server_context(TestPki(tmp_path / "pod").files("pod", server=True), require_client=False)

    async def story(w: ProxyWorld) -> None:
        big = b"x" * 3_000_000
        w.backend.answer = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(big), big)
        status, _, body = await w.ask(
            f"{NAMESPACE}/pods/https:p:web/proxy/", method="POST", body=big
        )
        assert (status, body == big) == (200, True)
        assert w.backend.bodies == [big]
        status, message = await w.message(f"{POD}/")  # plain HTTP, to who speaks TLS
        assert (status, message) == (503, "error trying to reach service: EOF")

    in_proxy_world(tmp_path, story, backend_tls=tls)


def test_https_to_a_plain_text_backend_gives_a_tls_error(tmp_path: Path) -> None:
    async def story(w: ProxyWorld) -> None:
        w.verbs.objects["services", "a", "s"] = service("s", {"port": 443})
        w.verbs.objects["endpointslices", "a", "s1"] = endpoint_slice([{"port": 1}], endpoint())
        w.backend.rude = True
        status, message = await w.message(f"{NAMESPACE}/services/https:s:/proxy/")
        assert status == 503
        assert message.startswith("error trying to reach service: tls: ")

    in_proxy_world(tmp_path, story)


SWITCH = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
WEBSOCKET = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: AAAA\r\n"


def test_upgraded_connection_is_piped_in_both_directions(tmp_path: Path) -> None:
    async def story(w: ProxyWorld) -> None:
        w.backend.answer = SWITCH + b"hi "
        w.backend.echo = True
        secret = "Authorization: Bearer secret\r\n"
        reader, writer = await w.send(
            f"GET {POD}/ws?x=1 HTTP/1.1\r\nHost: a\r\n{secret}{WEBSOCKET}\r\nearly "
        )
        assert await reader.readexactly(len(SWITCH)) == SWITCH
        assert await reader.readexactly(9) == b"hi EARLY "
        big = b"x" * 3_000_000
        assert await echoed(reader, writer, big) == big.upper()
        assert w.backend.target == "/ws?x=1"
        told = [w.backend.header(n) for n in ("connection", "upgrade", "sec-websocket-key")]
        assert told == ["Upgrade", "websocket", "AAAA"]
        assert w.backend.header("authorization") is None
        writer.close()
        await w.backend.abandoned()

    in_proxy_world(tmp_path, story)


def test_rejected_upgrade_leaves_no_tunnel_to_the_pod(tmp_path: Path) -> None:
    """After any answer but 101 the connection must not lead to the pod."""

    async def story(w: ProxyWorld) -> None:
        w.backend.answer = HELLO.replace(b"200 OK", b"403 No")
        w.backend.echo = True
        smuggled = "GET /smuggled HTTP/1.1\r\nHost: a\r\n\r\n"
        head = f"GET {POD}/ws HTTP/1.1\r\nHost: a\r\n{WEBSOCKET}\r\n"
        answer = await w.exchange(head + smuggled)
        assert (answer[:13], answer.count(b"HTTP/1.1")) == (b"HTTP/1.1 403 ", 1)
        assert [one.partition(" HTTP")[0] for one in w.backend.heads] == ["GET /ws"]

    in_proxy_world(tmp_path, story)


def test_redirect_in_answer_to_an_upgrade_is_not_passed_on(tmp_path: Path) -> None:
    async def story(w: ProxyWorld) -> None:
        w.backend.answer = HELLO.replace(b"200 OK", b"302 Found\r\nLocation: //elsewhere.test")
        answer = await w.exchange(f"GET {POD}/ws HTTP/1.1\r\nHost: a\r\n{WEBSOCKET}\r\n")
        assert b"invalid upgrade response: status code 302" in answer
        assert b"elsewhere" not in answer

    in_proxy_world(tmp_path, story)


def test_unrequested_101_from_the_backend_gives_502(tmp_path: Path) -> None:
    async def story(w: ProxyWorld) -> None:
        w.backend.answer = SWITCH
        w.backend.echo = True
        status, message = await w.message(f"{POD}/")
        assert (status, "without an upgrade request" in message) == (502, True)

    in_proxy_world(tmp_path, story)


def test_slow_client_applies_backpressure_to_the_backend(tmp_path: Path) -> None:
    async def story(w: ProxyWorld) -> None:
        w.backend.answer = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
        w.backend.flood = True
        _, writer = await w.send(f"GET {POD}/ HTTP/1.1\r\nHost: a\r\n\r\n")
        before = -1
        while before != w.backend.sent or not before:  # until it stands still
            before = w.backend.sent
            await asyncio.sleep(0.5)
        assert before < 64 << 20  # sockets' buffers, four times
        writer.transport.abort()
        await w.backend.abandoned()

    in_proxy_world(tmp_path, story)


def test_requests_to_a_hung_pod_do_not_block_other_requests(tmp_path: Path) -> None:
    async def story(w: ProxyWorld) -> None:
        # It reads, and answers nothing.
        w.backend.answer = b""
        w.backend.echo = True
        rest = f"{POD}/x HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n"
        async with w.waiting([f"GET {rest}", f"POST {rest}"] * 4):
            await w.backend.asked(8)
            assert (await w.ask(f"{NAMESPACE}/pods/p"))[0] == 200

    in_proxy_world(tmp_path, story)


def test_in_flight_request_bodies_over_the_shared_limit_get_429(tmp_path: Path) -> None:
    async def story(w: ProxyWorld) -> None:
        w.backend.silent = asyncio.Event()
        body = b"x" * (3 << 20)
        head = f"POST {POD}/x HTTP/1.1\r\nHost: a\r\nContent-Length: {len(body)}\r\n\r\n"
        writers = []
        for count in range(1, 22):  # 64 MB have room for 21 of them
            writers.append((await w.send(head.encode() + body))[1])
            await w.backend.asked(count)
        status, message = await w.message(f"{POD}/x", method="POST", body=body)
        assert (status, message) == (429, "too many requests, please try again later")
        w.backend.silent.set()
        for writer in writers:
            writer.close()
        while (await w.ask(f"{POD}/x", method="POST", body=body))[0] != 200:
            await asyncio.sleep(0.01)

    in_proxy_world(tmp_path, story)
