"""An API server on three members of etcd, of which one fails: who asks it meanwhile sees what?

    ws-PID-net: br0 -- eth0 of m1, m2, m3: one etcd each
                    -- eth0 of m4: this process, with the API server and its clients

Run as a program, as root: `python etcd_story.py frozen|killed|cut`. It moves to the namespace of m4
before it has threads. The member that the API server asks fails at rest, the leader under load (for
a release also the other way round); each comes back. Exits with 0, and prints how long clients
waited.

Writers create ConfigMaps, each once; one client counts in a ConfigMap that nobody else writes, so a
conflict is false, and a number beyond what was tried was written twice. One lists, one watches.
"""

import asyncio
import contextlib
import ctypes
import json
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path
from random import Random
from typing import Any, Final

import orjson
import uvloop

from support.apiserver.world import running_apiserver
from support.pki.certificates import TestPki
from support.search import sized
from support.store.real.etcd_process import EtcdProcesses
from support.store.real.hosts import Hosts, hosts
from wherry.api.errors import (
    AlreadyExistsError,
    ExpiredError,
    ServiceUnavailableError,
    TimeoutStatusError,
    UnavailableError,
)
from wherry.api.kinds import CONFIG_MAP, NAMESPACE
from wherry.apiserver.registry.local_api import LocalApi
from wherry.apiserver.serving.stores import open_store
from wherry.apiserver.verbs import User
from wherry.client.api import EventType
from wherry.client.clock import SystemClock

ADMIN: Final = User("admin", ("system:masters",))
AWAY: Final = (TimeoutStatusError, ServiceUnavailableError, UnavailableError)
SPACE: Final = "n"
PATIENCE_S: Final = 90.0  # 15 s are promised; machines that run tests pause
TIMES: Final = sized(20, release=50)
ROUNDS: Final = (
    ("at rest", "asked"),
    ("under load", "leads"),
    *sized((), release=(("at rest", "leads"), ("under load", "asked"))),
)
_CLONE_NEWNET: Final = 0x40000000


class Clients:
    """Ask one API server, and note what they were told."""

    def __init__(self, api: LocalApi) -> None:
        self._api = api
        self.acknowledged: set[str] = set()
        self.tried: set[str] = set()
        self.counted = 0  # acknowledged
        self.counts_tried = 0
        self.served = {"write": 0, "count": 0, "list": 0}
        self.watched: dict[str, int] = {}
        self.relists = 0
        self.running = asyncio.Event()
        self.running.set()
        self._asking = 0

    @contextlib.asynccontextmanager
    async def _turn(self) -> AsyncIterator[None]:
        """One request, when nobody is to pause; it may fail."""
        await self.running.wait()
        self._asking += 1
        try:
            with contextlib.suppress(*AWAY):
                yield
        finally:
            self._asking -= 1

    async def pause(self) -> None:
        """Have no more requests, until `running` is set; wait for those under way."""
        self.running.clear()
        while self._asking:
            await asyncio.sleep(0.01)

    async def write(self, writer: int) -> None:
        for number in range(1_000_000):
            async with self._turn():
                name = f"w{writer}-{number}"
                self.tried.add(name)
                await self._api.create(CONFIG_MAP, _config_map(name, {}), SPACE)
                self.acknowledged.add(name)
                self.served["write"] += 1
            await asyncio.sleep(sized(0.1, release=0.01))  # each object lengthens later lists

    async def count(self) -> None:
        """Increment a number, with the resourceVersion that was read."""
        while True:
            async with self._turn():
                body = json.loads(await self._api.get(CONFIG_MAP, "counter", SPACE))
                value = int(body["data"]["n"])
                assert self.counted <= value <= self.counts_tried, "lost or doubled"
                self.counted = value
                self.counts_tried = value + 1
                body["data"]["n"] = str(value + 1)
                await self._api.update(CONFIG_MAP, "counter", orjson.dumps(body), SPACE)
                self.counted = value + 1
                self.served["count"] += 1
            await asyncio.sleep(sized(0.05, release=0.01))

    async def list(self) -> None:
        while True:
            async with self._turn():
                before = set(self.acknowledged)
                found = await self._api.list(CONFIG_MAP, SPACE)
                missing = before - set(map(_name, found.items))
                assert not missing, f"stale list: {len(missing)} acknowledged writes are missing"
                self.served["list"] += 1
            await asyncio.sleep(0.05)

    async def watch(self, revision: int) -> None:
        """Note in which order ConfigMaps were created; begin again where the API server says so."""
        while True:
            try:
                async for batch in self._api.watch(CONFIG_MAP, SPACE, revision=revision):
                    for event in batch:
                        seen = json.loads(event.object)["metadata"]
                        at = int(seen["resourceVersion"])
                        assert at >= revision, "events out of order"
                        revision = at
                        if event.type is EventType.ADDED:
                            assert seen["name"] not in self.watched, "told twice"
                            self.watched[seen["name"]] = revision
            except ExpiredError:
                self.relists += 1
                raise

    async def progress(self, times: int = 3) -> float:
        """Wait until everybody was served so many times more; return how long that took."""
        loop = asyncio.get_running_loop()
        began = loop.time()
        goal = {kind: count + times for kind, count in self.served.items()}
        while any(self.served[kind] < goal[kind] for kind in goal):
            assert loop.time() - began < PATIENCE_S, f"not served: {self.served}, wanted {goal}"
            await asyncio.sleep(0.02)
        return loop.time() - began

    async def judge(self) -> None:
        """Raise `AssertionError` if anything acknowledged is lost, or the watch missed some."""
        await self.pause()
        held = {_name(one) for one in (await self._api.list(CONFIG_MAP, SPACE)).items} - {"counter"}
        assert self.acknowledged <= held, f"lost: {self.acknowledged - held}"
        assert held <= self.tried, f"nobody wrote {held - self.tried}"
        async with asyncio.timeout(PATIENCE_S):
            while set(self.watched) != held:
                await asyncio.sleep(0.05)


def _name(body: bytes) -> str:
    return str(orjson.loads(body)["metadata"]["name"])


def _config_map(name: str, data: dict[str, str]) -> bytes:
    return orjson.dumps({"metadata": {"name": name}, "data": data})


def _move_to(namespace: str) -> None:
    libc = ctypes.CDLL(None, use_errno=True)
    with open(namespace) as file:  # noqa: PTH123  # a file descriptor is all that is wanted
        if libc.setns(file.fileno(), _CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), namespace)


def leader(etcd: EtcdProcesses) -> str:
    """Return who leads, as any member says."""
    tls = etcd.tls("admin")
    flags = ("--cacert", str(tls.ca), "--cert", str(tls.cert), "--key", str(tls.key))
    for name in etcd.names:
        status = ("etcdctl", *flags, f"--endpoints={etcd.etcd(name)}", "endpoint", "status")
        done = subprocess.run(
            [*status, "-w", "json"], env={**os.environ, "ETCDCTL_API": "3"},
            capture_output=True, text=True, timeout=60, check=True,
        )  # fmt: skip
        said = json.loads(done.stdout)[0]["Status"]
        if said["leader"] == said["header"]["member_id"]:
            return name
    raise AssertionError("nobody leads")


class Faults:
    """What can happen to a member, and how it ends."""

    def __init__(self, etcd: EtcdProcesses, where: Hosts) -> None:
        self._etcd = etcd
        self._where = where

    def begin(self, fault: str, name: str) -> None:
        match fault:
            case "frozen":
                self._etcd.send(name, signal.SIGSTOP)
            case "killed":
                self._etcd.kill(name)
            case "cut":
                self._where.isolate(name)

    def end(self, fault: str, name: str) -> None:
        match fault:
            case "frozen":
                self._etcd.send(name, signal.SIGCONT)
            case "killed":
                self._etcd.start(name)
            case "cut":
                self._where.heal()


@contextlib.asynccontextmanager
async def asking(
    endpoints: Sequence[str], tls: Any
) -> AsyncIterator[tuple[Clients, Callable[[], str]]]:
    """Run an API server and its clients; also return who says which member is asked."""
    opened = open_store(
        [f"etcd://{one}" for one in endpoints], tls, clock=SystemClock(), rng=Random()
    )
    store: Any = opened.store
    with tempfile.TemporaryDirectory() as directory:
        async with running_apiserver(TestPki(Path(directory)), store=store) as running:
            api = LocalApi(running.registry, ADMIN)
            with contextlib.suppress(AlreadyExistsError):
                await api.create(NAMESPACE, orjson.dumps({"metadata": {"name": SPACE}}))
            await api.create(CONFIG_MAP, _config_map("counter", {"n": "0"}), SPACE)
            clients = Clients(api)
            listed = await api.list(CONFIG_MAP, SPACE)
            async with asyncio.TaskGroup() as tasks:
                everybody = [
                    *(clients.write(number) for number in range(3)),
                    *(clients.count(), clients.list(), clients.watch(listed.revision)),
                ]
                working = [tasks.create_task(one) for one in everybody]
                await clients.progress()
                yield clients, lambda: store._endpoints.current.address
                await clients.judge()
                for task in working:
                    task.cancel()
    await store.close()


async def story(fault: str, etcd: EtcdProcesses, where: Hosts) -> None:
    etcd.start_all()
    await etcd.ready()
    faults = Faults(etcd, where)
    names = {etcd.etcd(name): name for name in etcd.names}
    async with asking(list(names), etcd.tls("admin")) as (clients, asked):
        for load, role in ROUNDS:
            victim = names[asked()] if role == "asked" else leader(etcd)
            if load == "at rest":
                await clients.pause()
                await asyncio.sleep(1.5)  # so that the last answer is old
            faults.begin(fault, victim)
            clients.running.set()
            first = await clients.progress()
            more = await clients.progress(times=TIMES)
            faults.end(fault, victim)
            await etcd.member_ready(victim)
            back = await clients.progress()
            print(
                f"{fault} {load}, the member that {role}: served after {first:.1f} s, "
                f"{TIMES} times within {more:.1f} s; after its return within {back:.1f} s",
                flush=True,
            )
    unknown = len(clients.tried) - len(clients.acknowledged)
    print(f"{len(clients.acknowledged)} writes acknowledged, {unknown} of unknown outcome or none")


def main(fault: str) -> None:
    with hosts(4) as where:
        members = {name: where.hosts[name] for name in where.names[:3]}
        etcd = EtcdProcesses(3, hosts=members)
        _move_to(where.path("m4"))
        with contextlib.closing(etcd), asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            runner.run(story(fault, etcd, where))


if __name__ == "__main__":
    main(sys.argv[1])
