"""Logs and upgraded streams through the API server to an agent that is a few lines of script."""

import asyncio
import socket
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import orjson
import pytest
import uvloop

from support.apiserver.http_answer import parse, refusal
from support.apiserver.rest_front import RestFront, running
from support.apiserver.scripted_server import NONSENSE, ScriptedServer, echoed
from support.waiting import eventually
from wherry.api.errors import (
    BadRequestError,
    ForbiddenError,
    InternalError,
    NotFoundError,
    ServiceUnavailableError,
)
from wherry.http import spdy
from wherry.pki.tls import server_context

PODS = "/api/v1/namespaces/a/pods"
SPDY = (
    "Connection: Upgrade\r\nUpgrade: SPDY/3.1\r\nX-Stream-Protocol-Version: v5.channel.k8s.io\r\n"
    "X-Stream-Protocol-Version: v4.channel.k8s.io\r\n"
)
EXEC = f"POST {PODS}/p/exec?command=x HTTP/1.1\r\nHost: a\r\n{SPDY}\r\n"
WEBSOCKET = (
    "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
    "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
)
SWITCH = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n\r\n"


class World(RestFront):
    """A front, and behind it whoever answers for the agent of n1."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.verbs.objects["pods", "a", "p"] = pod("c")
        self.agent = ScriptedServer()

    async def refused(self, target: str, headers: str) -> tuple[int, str]:
        """Return what an upgrade is answered, after which the connection ends."""
        answer = parse(await self.exchange(f"GET {target} HTTP/1.1\r\nHost: a\r\n{headers}\r\n"))
        assert answer[1]["connection"] == "close"
        return refusal(answer)


def pod(*containers: str, node: str = "n1", **metadata: Any) -> dict[str, Any]:
    return {
        "metadata": {"name": "p", "namespace": "a", **metadata},
        "spec": {"nodeName": node, "containers": [{"name": c} for c in containers]},
    }


def in_world(
    directory: Path,
    story: Callable[[World], Awaitable[None]],
    agent_user: str = "system:node:n1",
) -> None:
    async def main() -> None:
        world = World(directory)
        tls = server_context(world.pki.files(agent_user, server=True))
        async with world.agent.listening(tls), running(world.http):
            world.register(world.agent.port)
            await story(world)

    uvloop.run(main())


def test_pod_logs_are_streamed_from_the_agent(tmp_path: Path) -> None:
    async def story(w: World) -> None:
        w.agent.answer = (
            b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nTransfer-Encoding: chunked\r\n\r\n"
            b"6\r\nline1\n\r\n6\r\nline2\n\r\n0\r\n\r\n"
        )
        target = f"{PODS}/p/log?follow=True&tailLines=2&previous=false"
        status, headers, body = await w.ask(target)
        assert (status, body) == (200, b"line1\nline2\n")
        assert headers["transfer-encoding"] == "chunked"
        assert w.agent.heads[0].startswith(
            "GET /containerLogs/a/p/c?follow=true&tailLines=2 HTTP/1.1\r\n"
        )
        assert "authorization" not in w.agent.heads[0].lower()

    in_world(tmp_path, story)


def test_truncated_log_stream_stays_truncated_for_the_client(tmp_path: Path) -> None:
    async def story(w: World) -> None:
        w.agent.answer = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n6\r\nline1\n\r\n"
        assert not (await w.until_cut(f"{PODS}/p/log")).endswith(b"0\r\n\r\n")

    in_world(tmp_path, story)


LOG_ERRORS = [
    pytest.param(
        pod("c", "d"), "", 400, "must be specified for pod p, choose one of: [c d]", id="two"
    ),
    pytest.param(pod("c"), "?container=x", 400, "container x is not valid for pod p", id="unknown"),
    pytest.param(
        pod("c", node=""), "", 400, "pod p does not have a host assigned", id="unscheduled"
    ),
    pytest.param(pod("c", node="n9"), "", 502, "no such node n9", id="no node"),
    pytest.param(pod("c"), "?tailLines=-1", 422, "tailLines", id="range"),
]


@pytest.mark.parametrize(("obj", "query", "code", "message"), LOG_ERRORS)
def test_invalid_log_requests_fail_without_calling_the_agent(
    tmp_path: Path, obj: dict[str, Any], query: str, code: int, message: str
) -> None:
    async def story(w: World) -> None:
        w.verbs.objects["pods", "a", "p"] = obj
        status, told = await w.message(f"{PODS}/p/log{query}")
        assert status == code
        assert message in told
        assert w.agent.heads == []

    in_world(tmp_path, story)


def test_logs_use_the_default_container_annotation(tmp_path: Path) -> None:
    async def story(w: World) -> None:
        annotations = {"kubectl.kubernetes.io/default-container": "d"}
        w.verbs.objects["pods", "a", "p"] = pod("c", "d", annotations=annotations)
        w.agent.answer = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"
        assert (await w.ask(f"{PODS}/p/log"))[0] == 200
        assert w.agent.heads[0].startswith("GET /containerLogs/a/p/d HTTP")

    in_world(tmp_path, story)


TEXT = 'container "c" in pod "p" is waiting to start: ContainerCreating'
GONE = NotFoundError("no such container", name="c").to_status()


@pytest.mark.parametrize(
    ("code", "body", "status"),
    [
        (400, f"{TEXT}\n".encode(), BadRequestError(TEXT).to_status()),
        (404, orjson.dumps(GONE), GONE),
        (503, b"[1]", ServiceUnavailableError("[1]").to_status()),
        (403, b"", ForbiddenError("the agent answered 403").to_status()),
        (204, b"", {**InternalError("the agent answered 204").to_status(), "code": 502}),
    ],
)
def test_agent_error_response_is_converted_to_a_status(
    tmp_path: Path, code: int, body: bytes, status: dict[str, Any]
) -> None:
    async def story(w: World) -> None:
        w.agent.answer = b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n%b" % (code, len(body), body)
        told, _, said = await w.ask(f"{PODS}/p/log")
        assert (told, orjson.loads(said)) == (status["code"], status)

    in_world(tmp_path, story)


def test_exec_is_piped_to_the_agent_in_both_directions(tmp_path: Path) -> None:
    async def story(w: World) -> None:
        w.agent.answer = SWITCH + b"greeting "
        w.agent.echo = True
        target = f"{PODS}/p/exec?command=sh&command=-c&command=a+b&stdin=true&stdout=true&tty=false"
        reader, writer = await w.send(f"POST {target} HTTP/1.1\r\nHost: a\r\n{SPDY}\r\nearly ")
        assert await reader.readexactly(len(SWITCH)) == SWITCH
        assert await reader.readexactly(15) == b"greeting EARLY "
        big = b"x" * 3_000_000
        assert await echoed(reader, writer, big) == big.upper()
        head = w.agent.heads[0]
        assert head.startswith(
            "POST /exec/a/p/c?command=sh&command=-c&command=a+b&input=1&output=1 HTTP/1.1\r\n"
        )
        assert head.lower().count("x-stream-protocol-version: ") == 2
        writer.close()
        await w.agent.abandoned()

    in_world(tmp_path, story)


def test_attach_connection_closes_when_the_agent_disconnects(tmp_path: Path) -> None:
    async def story(w: World) -> None:
        w.agent.answer = SWITCH + b"bye"
        w.agent.echo = False
        attach = f"POST {PODS}/p/attach?stdout=1 HTTP/1.1\r\nHost: a\r\n{SPDY}\r\n"
        assert await w.exchange(attach) == SWITCH + b"bye"

    in_world(tmp_path, story)


WEBSOCKETS = [
    ("v5.channel.k8s.io", None),
    ("SPDY/3.1+portforward.k8s.io", None),
    ("v5.channel.k8s.io, v4.channel.k8s.io", "v4.channel.k8s.io"),
    ("v4.channel.k8s.io", "v4.channel.k8s.io"),
    ("base64.channel.k8s.io", "base64.channel.k8s.io"),
    ("", ""),
]


@pytest.mark.parametrize(("offered", "passed"), WEBSOCKETS)
def test_websocket_subprotocol_offers_are_forwarded_or_rejected(
    tmp_path: Path, offered: str, passed: str | None
) -> None:
    async def story(w: World) -> None:
        w.agent.answer = SWITCH
        offer = f"Sec-WebSocket-Protocol: {offered}\r\n" if offered else ""
        target = f"{PODS}/p/portforward?ports=80"
        if passed is None:
            code, message = await w.refused(target, WEBSOCKET + offer)
            assert (code, w.agent.heads) == (400, [])
            assert "Upgrade request required" in message
            return
        reader, writer = await w.send(f"GET {target} HTTP/1.1\r\nHost: a\r\n{WEBSOCKET}{offer}\r\n")
        assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 101")
        head = w.agent.heads[0]
        assert head.startswith("GET /portForward/a/p?port=80 HTTP/1.1\r\n")
        assert "sec-websocket-key: AAAA" in head
        lines = [line for line in head.split("\r\n") if line.startswith("Sec-WebSocket-Protocol")]
        assert lines == ([f"Sec-WebSocket-Protocol: {passed}"] if passed else [])
        writer.close()

    in_world(tmp_path, story)


def test_websocket_v5_reports_agent_loss_before_the_command_ends(tmp_path) -> None:
    async def story(w: World) -> None:
        w.agent.answer = SWITCH
        offer = "Sec-WebSocket-Protocol: v4.channel.k8s.io, v5.channel.k8s.io\r\n"
        target = f"{PODS}/p/attach?stdout=1"
        reader, writer = await w.send(f"GET {target} HTTP/1.1\r\nHost: a\r\n{WEBSOCKET}{offer}\r\n")
        assert b"Protocol: v5.channel.k8s.io\r\n" in await reader.readuntil(b"\r\n\r\n")
        assert await reader.readexactly(3) == b"\x82\x01\x01"
        assert b'"status":"Failure"' in await reader.readuntil(b"\x88\x02\x03\xe8")
        assert w.agent.header("upgrade") == "SPDY/3.1"
        writer.close()

        without_key = WEBSOCKET.partition("Sec-WebSocket-Key")[0]
        assert (await w.refused(target, without_key + offer))[0] == 400
        assert len(w.agent.heads) == 1

    in_world(tmp_path, story)


class NonReadingAgent(ScriptedServer):
    """Answers, and then reads nothing until `released`."""

    released: asyncio.Event

    async def _serve(self, reader, writer) -> None:
        self.reader = reader
        await reader.readuntil(b"\r\n\r\n")
        writer.write(self.answer)
        await self.released.wait()
        writer.transport.abort()


def with_a_non_reading_agent(directory: Path, answer: bytes, story) -> None:
    async def main() -> None:
        world = World(directory)
        world.agent = NonReadingAgent(answer)
        world.agent.released = asyncio.Event()
        tls = server_context(world.pki.files("system:node:n1", server=True))
        async with world.agent.listening(tls), running(world.http):
            world.register(world.agent.port)
            try:
                await story(world)
            finally:
                world.agent.released.set()

    uvloop.run(main())


V5_EXEC = (
    f"GET {PODS}/p/exec?command=x&stdin=1&stdout=1 HTTP/1.1\r\nHost: a\r\n{WEBSOCKET}"
    "Sec-WebSocket-Protocol: v5.channel.k8s.io\r\n\r\n"
)
ACCEPTED = SWITCH + b"".join(
    spdy.Codec().accept_stream_frame(stream).encode() for stream in (1, 3, 5)
)


def test_websocket_v5_does_not_forward_client_pings(tmp_path, monkeypatch):
    monkeypatch.setattr("wherry.apiserver.tunnel.websocket_spdy_translator._SILENT_S", 3600)

    async def story(w: World) -> None:
        reader, writer = await w.send(V5_EXEC)
        await reader.readuntil(b"\x82\x01\x01")
        writer.write(b"\x89\x80\0\0\0\0" + b"\x82\x84\0\0\0\0\0end")
        frames = spdy.Codec().parse_frames(await w.agent.reader.readuntil(b"end"))
        assert [frame.word for frame in frames] == [spdy.SYN_STREAM] * 3 + [3]
        writer.transport.abort()

    with_a_non_reading_agent(tmp_path, ACCEPTED, story)


def test_v5_ends_when_containerd_is_stuck_on_unread_input(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("wherry.apiserver.tunnel.websocket_spdy_translator._SILENT_S", 0.1)

    async def story(w: World) -> None:
        reader, writer = await w.send(V5_EXEC)
        writer.write(b"\x82\xff" + (1 << 30).to_bytes(8) + bytes(4 + (32 << 20)))
        await reader.readuntil(b"without reading all its input")
        writer.transport.abort()

    with_a_non_reading_agent(tmp_path, ACCEPTED + spdy.Frame(5, b"", spdy.FIN).encode(), story)


def test_a_tunnel_ends_when_its_client_goes_while_the_agent_does_not_read(tmp_path) -> None:
    async def story(w: World) -> None:
        reader, writer = await w.send(EXEC)
        await reader.readuntil(b"\r\n\r\n")
        (connection,) = w.http._connections
        writer.write(bytes(32 << 20))
        await eventually(lambda: connection._upgraded._full, "the server's pause")
        reset = (1).to_bytes(4, sys.byteorder) + bytes(4)
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, reset)
        writer.transport.abort()
        await eventually(connection._task.done, "the tunnel's end")

    with_a_non_reading_agent(tmp_path, SWITCH, story)


def test_no_tunnel_without_a_101(tmp_path: Path) -> None:
    """CVE-2018-1002105: after a refusal the connection must not lead to the agent."""

    async def story(w: World) -> None:
        w.agent.answer = b"HTTP/1.1 403 Forbidden\r\nContent-Length: 2\r\n\r\nno"
        w.agent.echo = True
        got = await w.exchange(
            f"{EXEC}GET /containerLogs/kube-system/secret/c HTTP/1.1\r\nHost: a\r\n\r\n"
        )
        assert got.startswith(b"HTTP/1.1 403 ")
        assert got.count(b"HTTP/1.1") == 1
        assert len(w.agent.heads) == 1

    in_world(tmp_path, story)


@pytest.mark.parametrize(
    ("said", "code"), [(200, 502), (100, 502), (302, 502), (999, 502), (99, 502), (503, 503)]
)
def test_agent_response_other_than_101_maps_to_an_error_status(
    tmp_path: Path, said: int, code: int
) -> None:
    async def story(w: World) -> None:
        w.agent.answer = b"HTTP/1.1 %03d X\r\nContent-Length: 2\r\n\r\nno" % said
        assert refusal(parse(await w.exchange(EXEC)))[0] == code

    in_world(tmp_path, story)


def test_logs_are_served_by_an_agent_shared_by_many_hollow_nodes(tmp_path: Path) -> None:
    async def story(w: World) -> None:
        w.agent.answer = b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nhi\n"
        assert (await w.ask(f"{PODS}/p/log"))[::2] == (200, b"hi\n")

    in_world(tmp_path, story, agent_user="system:hollow-nodes")


def test_agent_with_another_nodes_certificate_gives_502(tmp_path: Path) -> None:
    async def story(w: World) -> None:
        code, message = await w.message(f"{PODS}/p/log")
        assert code == 502
        assert "is 'system:node:n2', not node n1" in message
        assert w.agent.heads == []

    in_world(tmp_path, story, "system:node:n2")


def test_unreachable_node_gives_502(tmp_path: Path) -> None:
    async def story(w: World) -> None:
        w.register(1)
        code, message = await w.message(f"{PODS}/p/log")
        assert code == 502
        assert message.startswith("error dialing backend: dial tcp 127.0.0.1:1: ")

    in_world(tmp_path, story)


def test_requests_to_a_hung_agent_do_not_block_other_requests(tmp_path: Path) -> None:
    async def story(w: World) -> None:
        w.agent.echo = True  # it reads, and answers nothing
        log = f"GET {PODS}/p/log?follow=1 HTTP/1.1\r\nHost: a\r\n\r\n"
        async with w.waiting([log, EXEC] * 4):
            await w.agent.asked(8)
            assert (await w.ask(f"{PODS}/p"))[0] == 200

    in_world(tmp_path, story)


def test_malformed_agent_response_gives_502(tmp_path: Path) -> None:
    async def story(w: World) -> None:
        for nonsense in NONSENSE:
            w.agent.answer = nonsense
            assert (await w.ask(f"{PODS}/p/log"))[0] == 502

    in_world(tmp_path, story)
