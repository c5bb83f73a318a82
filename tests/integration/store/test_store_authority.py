"""An authority is taken out of the file: connections of its clients end, and new ones are
refused.
"""

import asyncio
from pathlib import Path

import pytest

from support.pki.certificates import TestPki
from support.pki.renewed_files import renew
from support.ports import claim
from wherry.client.clock import SystemClock
from wherry.pki.tls import TlsFiles, client_context, server_context
from wherry.store.rpc.framed_connections import Connection, SocketNetwork
from wherry.store.rpc.peer_trust import PeerTrust

pytestmark = pytest.mark.usefixtures("real_loop")


class End:
    """One end of a connection."""

    def __init__(self) -> None:
        self.ended = asyncio.Event()
        self.got: list[bytes] = []

    def frames(self, frames: list[bytes]) -> None:
        self.got += frames

    def on_closed(self) -> None:
        self.ended.set()


def test_clients_of_a_removed_ca_are_disconnected_and_rejected(tmp_path: Path) -> None:
    (tmp_path / "old").mkdir()
    (tmp_path / "new").mkdir()
    old = TestPki(tmp_path / "old", "old")
    new = TestPki(tmp_path / "new", "new")
    both = tmp_path / "ca.crt"
    both.write_bytes(old.ca.read_bytes() + new.ca.read_bytes())

    def files(pki: TestPki) -> TlsFiles:
        made = pki.files("system:store", server=True)
        return TlsFiles(made.cert, made.key, both)

    async def main() -> None:
        trust = PeerTrust(both, SystemClock())
        server = SocketNetwork(server_context(files(new)), None, trust)
        clients = [SocketNetwork(None, client_context(files(pki))) for pki in (old, new)]
        endpoint = f"127.0.0.1:{claim(1)[0]}"
        served = list[End]()

        def accept(_connection: Connection) -> End:
            served.append(End())
            return served[-1]

        listener = await server.listen(endpoint, accept)
        ends = [End(), End()]
        async with asyncio.timeout(60):
            connections = [
                await one.dial(endpoint, end) for one, end in zip(clients, ends, strict=True)
            ]
            while len(served) < 2:
                await asyncio.sleep(0.01)
            renew(both, new.ca.read_bytes())
            trust.load()
            await ends[0].ended.wait()
            again = End()
            await clients[0].dial(endpoint, again)  # TLS itself lets it in
            await again.ended.wait()
            assert len(served) == 2, "nobody was asked to serve it"
            connections[1].send(b"still here")
            while not any(end.got for end in served):
                await asyncio.sleep(0.01)
            knowing = SocketNetwork(
                None, client_context(files(new)), PeerTrust(old.ca, SystemClock())
            )
            with pytest.raises(ConnectionAbortedError, match="no longer trusted"):
                await knowing.dial(endpoint, End())
            connections[1].close()
            await ends[1].ended.wait()
            listener.close()
            while not all(end.ended.is_set() for end in served):
                await asyncio.sleep(0.01)
        await asyncio.sleep(0)

    asyncio.run(main())
