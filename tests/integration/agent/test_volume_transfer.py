"""One agent fetches a volume from another, on loopback: who gets it, and when a copy counts."""

import asyncio
import os
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

import orjson
import pytest

from support.agent.moments import moment_node
from support.fake_api import FakeApi
from support.file_trees import below, described, varied
from support.pki.certificates import TestPki
from wherry.agent.server.routes import AgentServer
from wherry.agent.server.streaming import SWITCHED
from wherry.agent.server.volume_transfer import VolumeFiles
from wherry.api import local_path
from wherry.api.errors import WherryError
from wherry.api.kinds import PERSISTENT_VOLUME
from wherry.api.objects.storage import PROVISIONED_BY
from wherry.api.volumes.claim_hold import NEXT, Next, annotation_patch
from wherry.client.clock import SystemClock
from wherry.client.interactive.volume_stream import UPGRADE, Batch, Channel, Done
from wherry.http import Reply, Request, Tunnel, Upgrade
from wherry.http.client import ClientConnection, send_request
from wherry.http.server import HttpServer
from wherry.pki.tls import client_context, server_context
from wherry.system.file_tree import TreeReader


@dataclass
class Nodes:
    """The volume `v` is on n1."""

    home: Path
    pki: TestPki
    api: FakeApi
    tasks: asyncio.TaskGroup
    running: list[asyncio.Task[None]]

    async def serve(self, node: str, handle: Callable[[Request], Awaitable[Reply]] | None) -> int:
        tls = self.pki.files(f"system:node:{node}", server=True, name=node)
        root = self.home / node
        clock = SystemClock()
        identity = (tls.ca, tls.key, tls.cert)
        files = VolumeFiles(node, root, root / "pods", self.api, identity, moment_node(root))
        await files.run()
        handle = handle or AgentServer([], self.api, clock, None, files).handle
        server = HttpServer(handle, host="127.0.0.1", port=0, clock=clock, tls=server_context(tls))
        self.running.append(self.tasks.create_task(server.run()))
        await server.listening.wait()
        return server.port

    async def announce(self, node: str) -> None:
        patch = annotation_patch(NEXT, Next("one", node))
        await self.api.patch(PERSISTENT_VOLUME, "v", orjson.dumps(patch))

    async def fetch(self, source_port: int) -> Done:
        """Ask n2 to fetch the volume from n1."""
        admin = client_context(self.pki.files("admin", ("system:masters",)), check_hostname=False)
        port = await self.serve("n2", None)
        connection = ClientConnection(*await asyncio.open_connection("127.0.0.1", port, ssl=admin))
        try:
            target = f"/volumes/v?action=fetch&id=one&node=n1&host=127.0.0.1&port={source_port}"
            await send_request(connection, "POST", target, [("Host", "n2"), *UPGRADE.items()])
            return await Channel.over(connection).done()
        finally:
            connection.writer.transport.abort()

    async def fails(self, source_port: int, told: str) -> None:
        with pytest.raises(WherryError, match=told):
            await self.fetch(source_port)
        async with asyncio.timeout(60):
            while [path.name for path in below(self.home / "n2")] != [".incoming"]:
                await asyncio.sleep(0.01)


@pytest.fixture
def play(tmp_path: Path) -> Callable[[Callable[[Nodes], Awaitable[None]]], None]:
    async def main(story: Callable[[Nodes], Awaitable[None]]) -> None:
        api = FakeApi(SystemClock())
        notes = {PROVISIONED_BY: local_path.PROVISIONER}
        meta = {"name": "v", "annotations": notes | {local_path.OWNER: "n1"}}
        spec = {"local": {"path": str(varied(tmp_path / "n1/v"))}}
        await api.create(PERSISTENT_VOLUME, orjson.dumps({"metadata": meta, "spec": spec}))
        async with asyncio.TaskGroup() as tasks:
            nodes = Nodes(tmp_path, TestPki(tmp_path), api, tasks, [])
            await story(nodes)
            for task in nodes.running:
                task.cancel()

    return lambda story: asyncio.run(main(story))


def test_volume_transfer_is_allowed_only_from_owner_to_target_node(play, tmp_path):
    async def story(nodes: Nodes) -> None:
        (tmp_path / "n2/.incoming/of-a-killed-agent").mkdir(parents=True)
        port = await nodes.serve("n1", None)
        await nodes.fails(port, "is not being moved to the node of this client")
        await nodes.announce("n3")
        await nodes.fails(port, "is not being moved to the node of this client")
        await nodes.announce("n2")
        await nodes.fails(await nodes.serve("n3", None), "'system:node:n3' answers at the address")
        assert (await nodes.fetch(port)).directories == [str(tmp_path / "n2/v.one")]
        assert described(tmp_path / "n2/v.one") == described(tmp_path / "n1/v")

    play(story)


def test_a_missing_directory_is_not_moved_as_an_empty_one(play, tmp_path):
    async def story(nodes: Nodes) -> None:
        os.renames(tmp_path / "n1/v", tmp_path / "gone")
        await nodes.announce("n2")
        await nodes.fails(await nodes.serve("n1", None), "n1/v is missing")

    play(story)


@pytest.mark.parametrize(
    ("fault", "told"), [("byte", "the copy differs"), ("end", "ended early"), ("cut", "was lost")]
)
def test_a_damaged_copy_is_not_kept(play, tmp_path, fault, told):
    async def send(client: Tunnel) -> None:
        await client.write(SWITCHED)
        reader = TreeReader(tmp_path / "n1/v")
        channel = Channel(client.read, client.write)
        entries = [entry for batch in reader.batches() for entry in batch]
        if fault == "byte":
            piece = max(entries, key=lambda entry: len(entry.data))
            piece.data = b"x" + piece.data[1:]
        await channel.send(Batch(entries if fault == "byte" else entries[:-1]))
        if fault != "cut":
            await channel.send(Done(reader.tally))
            await client.read()

    async def handle(_request: Request) -> Reply:
        return Upgrade(send)

    async def story(nodes: Nodes) -> None:
        await nodes.fails(await nodes.serve("n1", handle), told)

    play(story)
