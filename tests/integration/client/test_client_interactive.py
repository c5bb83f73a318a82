"""Logs, terminals and the change of the API server, against servers of the test's own."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace

import msgspec
import pytest
from wsproto import ConnectionType, WSConnection
from wsproto.events import AcceptConnection, BytesMessage, Ping, Pong, Request

from support.apiserver.rest_front import running
from support.apiserver.scripted_server import ScriptedServer
from wherry import http
from wherry.api.errors import UnavailableError
from wherry.api.log_search import Batch, LogLine, LogQuery
from wherry.client.clock import SystemClock
from wherry.client.credentials import StaticCredentials
from wherry.client.interactive.failover import SERVER_NAME, follow_masters
from wherry.client.interactive.pod_streams import LINE_BYTES, PROTOCOL, read_log, terminal
from wherry.client.kubeconfig import ClientConfig
from wherry.client.log_search import search
from wherry.client.rest import RestApi
from wherry.http.server import HttpServer
from wherry.pki.certificates import Subject, create_ca, issue
from wherry.pki.tls import TlsFiles, server_context

EXIT_3 = {"status": "Failure", "details": {"causes": [{"reason": "ExitCode", "message": "3"}]}}


def run(story) -> None:
    asyncio.run(asyncio.wait_for(story, 60))


def test_a_log_comes_in_lines_of_a_bounded_length() -> None:
    body = b"one\n" + b"x" * 300_000 + b"\n\xff\nunfinished"
    server = ScriptedServer(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))

    async def story() -> None:
        async with (
            server.listening(),
            RestApi(ClientConfig(f"http://127.0.0.1:{server.port}")) as api,
        ):
            batches = [each async for each in read_log(api, "a", "b?c", {"tailLines": 5})]
        lines = [line for batch in batches for line in batch]
        assert lines == ["one", "x" * LINE_BYTES, "\ufffd", "unfinished"]
        assert server.target == "/api/v1/namespaces/a/pods/b%3Fc/log?tailLines=5"

    run(story())


@pytest.mark.parametrize(
    ("status", "end"),
    [
        ({"status": "Success"}, (0, "")),
        (EXIT_3, (3, "")),
        ({"status": "Failure", "message": "no sh"}, (None, "no sh")),
        (None, "was lost"),
    ],
    ids=["success", "exit code", "not started", "cut"],
)
def test_exec_terminal_carries_input_resize_output_and_exit_code(status, end) -> None:
    heard = []

    async def runtime(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        socket = WSConnection(ConnectionType.SERVER)
        while len(heard) < 3:
            socket.receive_data(await reader.read(4096))
            for event in socket.events():
                if isinstance(event, Request):
                    writer.write(socket.send(AcceptConnection(PROTOCOL)) + socket.send(Ping()))
                else:
                    heard.append("pong" if isinstance(event, Pong) else bytes(event.data))
        answer = [BytesMessage(b"\1"), BytesMessage(b"\1a", message_finished=False)]
        answer += [BytesMessage(b"\3b")]  # goes on with the message, so its first byte is output
        answer += [BytesMessage(b"\3" + json.dumps(status).encode())] if status else []
        writer.write(b"".join(map(socket.send, answer)))
        writer.close()

    async def story() -> None:
        async with await asyncio.start_server(runtime, "127.0.0.1", 0) as server:
            config = ClientConfig(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}")
            async with RestApi(config) as api, terminal(api, "a", "b", "c", ["sh"]) as shell:
                shell.resize(80, 24)
                shell.type(b"ls\r")
                assert b"".join([piece async for piece in shell.output()]) == b"a\3b"
                assert (shell.exit_code, shell.failure) == end

    if status:
        run(story())
    else:
        with pytest.raises(UnavailableError, match=end):
            run(story())
    assert heard == [b'\4{"Width":80,"Height":24}', b"\0ls\r", "pong"]


@dataclass
class Master:
    """Answers `/readyz`, and lists `ports` as the API servers."""

    ready: bool = True
    port: int = 0
    ports: list[int] = field(default_factory=list)
    paths: list[str] = field(default_factory=list)

    async def handle(self, request: http.Request) -> http.Response:
        self.paths.append(request.target)
        if request.target == "/readyz":
            return http.Response(200 if self.ready else 500, b"")
        endpoints = [{"addresses": ["127.0.0.1"]}]
        slices = [{"ports": [{"port": port}], "endpoints": endpoints} for port in self.ports]
        return http.Response(200, json.dumps({"items": slices}).encode())

    async def probed(self, times: int) -> None:
        count = self.paths.count("/readyz") + times
        while self.paths.count("/readyz") < count:
            await asyncio.sleep(0.01)


@pytest.fixture
def master(tmp_path):
    now_s = SystemClock().now()
    ca = create_ca("ca", now_s=now_s)
    files = TlsFiles(tmp_path / "crt", tmp_path / "key", tmp_path / "ca")
    files.ca.write_bytes(ca.certificate)

    @asynccontextmanager
    async def serving(*names: str) -> AsyncIterator[tuple[Master, ClientConfig]]:
        pair = issue(ca, Subject("server", (), names, server=True), now_s=now_s)
        files.cert.write_bytes(pair.certificate)
        files.key.write_bytes(pair.key)
        one = Master()
        tls = server_context(files, require_client=False)
        server = HttpServer(one.handle, host="127.0.0.1", port=0, clock=SystemClock(), tls=tls)
        async with running(server):
            one.port = server.port
            yield one, ClientConfig(f"https://127.0.0.1:{server.port}", ca.certificate)

    return serving


def test_client_fails_over_only_to_a_verified_api_server(master) -> None:
    async def story() -> None:
        async with (
            master("127.0.0.1") as (first, config),
            master("127.0.0.1") as (agent, _),
            master(SERVER_NAME) as (second, other),
            RestApi(config) as api,
            asyncio.TaskGroup() as tasks,
        ):
            first.ports = [first.port, agent.port, second.port]
            following = tasks.create_task(follow_masters(api, period_s=0.01))
            await first.probed(2)
            first.ready = False
            await second.probed(2)
            assert (api.config.server, agent.paths) == (other.server, [])
            first.ready = True
            second.ready = False
            await first.probed(2)
            assert api.config == config
            following.cancel()

    run(story())


def test_client_reloads_the_kubeconfig_unless_its_user_changed(master) -> None:
    async def story() -> None:
        async with (
            master("127.0.0.1") as (first, config),
            master("127.0.0.1") as (second, other),
            RestApi(config) as api,
            asyncio.TaskGroup() as tasks,
        ):
            first.ready = False
            file = [replace(other, credentials=StaticCredentials(token="another"))]
            following = tasks.create_task(follow_masters(api, lambda: file[0], period_s=0.01))
            await first.probed(3)
            assert second.paths == []
            file[0] = other
            await second.probed(2)
            assert api.config == other
            following.cancel()

    run(story())


def test_failover_ends_watches_on_the_previous_server() -> None:
    silent = ScriptedServer(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n", echo=True)

    async def story() -> None:
        async with silent.listening():
            config = ClientConfig(f"http://127.0.0.1:{silent.port}")
            async with RestApi(config) as api, api.stream("GET", "/watch") as response:
                await api.move(config)
                with pytest.raises(UnavailableError):
                    await response.read()

    run(story())


@pytest.mark.parametrize("turns", range(6))
def test_a_search_of_logs_can_be_cancelled_while_lines_arrive(turns: int) -> None:
    """Before Python 3.12, `asyncio.wait_for` drops a cancellation that meets a result."""
    batch = Batch([LogLine(1, "n", "p", "u", "c", 0, "stdout", "x" * 70_000)], 2)
    lines = (msgspec.json.encode(batch) + b"\n") * 50

    async def handle(request: http.Request) -> http.Response:
        return http.Response(200, lines if "node=" in request.target else b'{"nodes": ["n"]}')

    async def story() -> None:
        server = HttpServer(handle, host="127.0.0.1", port=0, clock=SystemClock())
        shown = asyncio.Event()

        async def show(_lines) -> None:
            shown.set()

        async with running(server), RestApi(ClientConfig(f"http://127.0.0.1:{server.port}")) as api:
            searching = asyncio.create_task(search(api, "a", LogQuery(), show, print))
            await shown.wait()
            for _ in range(turns):
                await asyncio.sleep(0)
            searching.cancel()
            await asyncio.wait([searching], timeout=30)
            assert searching.cancelled()

    run(story())
