"""Two clusters of three on this machine: ours, and the etcd on PATH; the same disk, fsync on."""

import asyncio
import contextlib
import json
import os
import subprocess
import tempfile
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from random import SystemRandom

from support.ports import claim
from support.store.real.process import Processes, cluster
from wherry.api.errors import UnavailableError
from wherry.store.etcd.client import EtcdStore
from wherry.store.rpc.client import StoreClient
from wherry.store.rpc.framed_connections import SocketNetwork


async def wait_for(condition: Callable[[], bool], *, within_s: float, what: str) -> None:
    """Poll; another process does what is waited for."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + within_s
    while not condition():
        if loop.time() > deadline:
            raise SystemExit(f"not within {within_s:.0f} s: {what}")
        await asyncio.sleep(0.01)


async def leader_of(processes: Processes, *, but: str = "") -> str:
    """Return who leads; somebody else than `but`."""
    client = processes.client(timeout_s=30)
    try:
        while (leader := (await client.status()).leader) in ("", but):  # noqa: ASYNC110  # another process
            await asyncio.sleep(0.02)
    finally:
        await client.close()
    return leader


async def caught_up(processes: Processes, name: str, *, within_s: float = 60.0) -> None:
    """Wait until a member is ready and has applied what the leader had when this began."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + within_s
    everyone = processes.client(timeout_s=within_s)
    member = processes.pinned(name, timeout_s=within_s)
    try:
        revision = (await everyone.status()).revision
        while loop.time() < deadline:
            with contextlib.suppress(UnavailableError):
                status = await member.status()
                if status.ready and status.revision >= revision:
                    return
            await asyncio.sleep(0.02)
        raise SystemExit(f"{name} did not catch up within {within_s:.0f} s")
    finally:
        await member.close()
        await everyone.close()


@dataclass(frozen=True)
class Pair:
    """Both clusters, and clients: `near` asks our leader, `far` a follower of ours."""

    processes: Processes
    leader: str
    follower: str
    near: StoreClient
    far: StoreClient
    etcd: EtcdStore
    pids: list[int]
    etcd_pids: list[int]


@contextlib.asynccontextmanager
async def pair() -> AsyncIterator[Pair]:
    """Run both until the block ends."""
    async with cluster(3) as processes, etcd_cluster() as peer:
        leader = await leader_of(processes)
        follower = next(name for name in processes.names if name != leader)
        near = StoreClient([processes.socket(leader)], SocketNetwork(), SystemRandom())
        far = StoreClient([processes.socket(follower)], SocketNetwork(), SystemRandom())
        endpoints = await peer.leader_first()
        etcd = EtcdStore(endpoints, SystemRandom())
        etcd_pids = [peer.processes[each].pid for each in endpoints]
        pids = [one.pid for one in processes.processes.values()]
        try:
            yield Pair(processes, leader, follower, near, far, etcd, pids, etcd_pids)
        finally:
            for store in (near, far, etcd):
                await store.close()


class Etcd:
    """Three members of etcd, each named by its endpoint."""

    def __init__(self, directory: Path, flags: Sequence[str]) -> None:
        addresses = [f"127.0.0.1:{port}" for port in claim(6)]
        self._peers = dict(zip(addresses[:3], addresses[3:], strict=True))
        self._directory = directory
        self._flags = flags
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def start_missing(self) -> None:
        """Start those that do not run."""
        everyone = ",".join(f"{name}=http://{peer}" for name, peer in self._peers.items())
        for name in self._peers.keys() - self.processes.keys():
            url = f"http://{name}"
            peer = f"http://{self._peers[name]}"
            with (self._directory / f"{name}.log").open("ab") as log:
                self.processes[name] = subprocess.Popen(
                    [
                        *("etcd", "--name", name, "--data-dir", str(self._directory / name)),
                        *("--listen-client-urls", url, "--advertise-client-urls", url),
                        *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer),
                        *("--initial-cluster", everyone, "--log-level", "error", *self._flags),
                    ],
                    stdout=log,
                    stderr=log,
                )

    def kill(self, name: str) -> None:
        process = self.processes.pop(name)
        process.kill()
        process.wait()

    async def leader_first(self) -> list[str]:
        """Return the endpoints, once all answer and one leads."""
        leader = await _etcd_leader(list(self._peers))
        return sorted(self._peers, key=lambda name: name != leader)


@contextlib.asynccontextmanager
async def etcd_cluster(*flags: str) -> AsyncIterator[Etcd]:
    """Run etcd until the block ends."""
    with tempfile.TemporaryDirectory(prefix="wherry-bench-etcd-") as directory:
        etcd = Etcd(Path(directory), flags)
        try:
            etcd.start_missing()
            yield etcd
        finally:
            for name in list(etcd.processes):
                etcd.kill(name)


async def _etcd_leader(endpoints: Sequence[str]) -> str:
    for _ in range(100):
        done = await etcdctl(["--endpoints", ",".join(endpoints), "endpoint", "status", "-w=json"])
        if done.returncode == 0:
            for one in json.loads(done.stdout):
                status = one["Status"]
                if status["leader"] == status["header"]["member_id"]:
                    return str(one["Endpoint"])
        await asyncio.sleep(0.1)
    raise SystemExit("etcd has no leader")


async def etcdctl(arguments: Sequence[str]) -> "subprocess.CompletedProcess[str]":
    """Run etcdctl."""
    return await asyncio.to_thread(
        subprocess.run,
        ["etcdctl", *arguments],
        capture_output=True,
        text=True,
        env={**os.environ, "ETCDCTL_API": "3"},
        check=False,
    )
