"""Large answers wait for room; a client that reads is not cut off."""

import asyncio
from typing import Any

from support.apiserver.http_wire import GET, FakeHost, Wire, always, scenario, settle
from wherry.http.connection import ServerConnection
from wherry.http.message import Limits, Response

BODY = b"x" * (2 << 20)
LIMITS = Limits(held_bytes=8 << 20)


class Slow(Wire):
    """Takes a slice whenever the test says so."""

    taken = 0

    def write(self, data: Any) -> None:
        self.sent = self.sent or bytes(data[:20])
        self.taken += len(data)
        self.connection.pause_writing()


async def ask(host: FakeHost, count: int) -> list[Slow]:
    clients = [Slow(ServerConnection(host)) for _ in range(count)]
    for client in clients:
        client.connection.connection_made(client)
        client.connection.data_received(GET % b"/list")
    await settle()
    return clients


async def pass_time(host: FakeHost, clients: list[Slow], reading: list[Slow], seconds: int) -> None:
    for _ in range(4 * seconds):
        host.now += 0.25
        for client in reading:
            client.connection.resume_writing()
        for client in clients:
            client.connection.check_deadlines(host.now)
        await settle()
        assert host.holdings.bytes <= LIMITS.held_bytes


def test_all_reading_clients_receive_their_large_responses() -> None:
    async def story(_wire: Wire, _connection: ServerConnection, host: FakeHost) -> None:
        clients = await ask(host, 12)
        await pass_time(host, clients, clients, 20)
        assert [(c.closed, c.taken > len(BODY)) for c in clients] == [(False, True)] * 12
        assert host.holdings.bytes == 0
        for client in clients:
            client.close()

    scenario(always(lambda: Response(body=BODY)), story, LIMITS)


def test_stalled_readers_are_dropped_and_excess_requests_get_429() -> None:
    async def story(_wire: Wire, _connection: ServerConnection, host: FakeHost) -> None:
        clients = await ask(host, 20)
        assert clients[-1].sent.startswith(b"HTTP/1.1 429")
        for client in clients[4:]:
            client.close()
        await asyncio.sleep(0)
        await pass_time(host, clients[:4], [clients[3]], 12)
        assert sum(client.closed for client in clients[:3]) == 1
        assert clients[3].taken > len(BODY)
        for client in clients:
            client.close()

    scenario(always(lambda: Response(body=BODY)), story, LIMITS)
