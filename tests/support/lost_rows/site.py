"""One story's namespace, and its two hollow nodes with disks and clocks of their own."""

import asyncio
import json
import shutil
import threading
import time
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from random import Random
from typing import Any

from support.agent.moments import moment_node
from support.clusters.hollow import HollowCluster
from support.ports import claim
from wherry.agent.hollow_fleet import FleetConfig, HollowFleet
from wherry.agent.node.eviction.evictor import EvictionPolicy
from wherry.agent.node.eviction.kept_volume_room import PATIENCE_S, KeptVolumeRoom
from wherry.agent.node.node_and_lease import NodeIdentity
from wherry.agent.resources.machine_info import Filesystem, ResourceSupply
from wherry.agent.server.kept_volumes import KeptVolumeHandler
from wherry.agent.server.routes import create_server
from wherry.agent.server.volume_transfer import VolumeFiles
from wherry.agent.storage.directory_tree import measure_tree
from wherry.agent.storage.projection import MountError
from wherry.api import local_path
from wherry.api.errors import WherryError
from wherry.api.kinds import PERSISTENT_VOLUME, Kind
from wherry.client.clock import SystemClock
from wherry.client.grpc_api import GrpcApi
from wherry.client.interactive.volume_stream import Done
from wherry.pki.tls import TlsFiles, server_context

GIB = 1 << 30


class Rest:
    """Requests in one namespace, by a program with a name. An answer other than 2xx gives None."""

    def __init__(self, cluster: HollowCluster, namespace: str) -> None:
        self.namespace = namespace
        self._connection = HTTPSConnection(
            "127.0.0.1", cluster.ports["secure"], context=cluster.tls(), timeout=60
        )

    def close(self) -> None:
        self._connection.close()

    def send(self, method, kind: Kind, name="", body=None, *, by="kubectl", account="") -> Any:
        headers = {"User-Agent": by, "Content-Type": "application/json"}
        if method == "PATCH":
            headers["Content-Type"] = "application/merge-patch+json"
        if account:
            headers["Impersonate-User"] = f"system:serviceaccount:{self.namespace}:{account}"
            headers["Impersonate-Group"] = "system:masters"
        try:
            data = None if body is None else json.dumps(body)
            self._connection.request(method, kind.path(self.namespace, name), data, headers)
            answer = self._connection.getresponse()
            raw = answer.read()
        except (HTTPException, OSError):
            self.close()
            raise
        assert answer.status not in (400, 415, 422) or method == "PATCH", raw
        return json.loads(raw) if answer.status < 300 else None

    def get(self, kind: Kind, name: str) -> Any:
        return self.send("GET", kind, name)

    def items(self, kind: Kind) -> list[Any]:
        return (self.send("GET", kind) or {}).get("items") or []


class MovableClock(SystemClock):
    date_s = 0.0
    passed_s = 0.0

    def now(self) -> float:
        return super().now() + self.date_s + self.passed_s

    def monotonic(self) -> float:
        return super().monotonic() + self.passed_s


@dataclass(frozen=True)
class Start:
    """A pod has got the volume of the PVC with this name and uid, which had these rows."""

    claim: str
    claim_uid: str
    rows: frozenset[str]


def rows_in(directory: Path) -> list[str]:
    with suppress(FileNotFoundError):
        return (directory / "rows").read_text().split()
    return []


class _Files(VolumeFiles):
    """Copies from the other node's disk, since hollow nodes have no addresses that reach it."""

    async def _fetch_from_peer(self, transfer) -> Done:
        volume = json.loads(await self._api.get(PERSISTENT_VOLUME, transfer.volume))
        target = self._root / f"{transfer.volume}.{transfer.parameter('id')}"
        copy = partial(shutil.copytree, copy_function=shutil.copyfile)
        await transfer.run_in_thread(copy, volume["spec"]["local"]["path"], target)
        return Done(node=self._node)


class Node:
    """Runs a hollow agent in `loop`; the methods are called from a story's thread."""

    def __init__(self, cluster: HollowCluster, name: str, home: Path, loop, site: "Site") -> None:
        self.name = name
        self.home = home
        self.clock = MovableClock()
        self.root = home / name
        self._away = home / "unmounted"
        self._cluster = cluster
        self._loop = loop
        self._port = claim(1)[0]
        self._site = site
        self._runtimes: dict[str, Any] = {}
        self._lock = threading.Lock()
        self.root.mkdir(parents=True)
        self._call(self._start())

    def _call(self, work) -> Any:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(120)

    async def _start(self) -> None:
        cluster = self._cluster
        rng = Random()
        files = TlsFiles(*map(cluster.pki, ("hollow.crt", "hollow.key", "ca.crt")))
        self._api = GrpcApi([cluster.grpc], ca=files.ca, cert=files.cert, key=files.key, rng=rng)
        config = FleetConfig(
            nodes=(NodeIdentity(self.name, "127.0.0.1", self._port),),
            port=self._port,
            tls=server_context(files, require_client=False),
            local_path_dir=self.home,
        )
        fleet = HollowFleet(config, self._api, self.clock, rng, self._runtimes)
        self._runtimes = fleet.runtimes
        guard = fleet.guards[self.name]
        self._kept = guard.survey.directories.kept
        check = guard.check

        async def observed(volume) -> None:
            uid = volume.spec.claim_ref.uid
            self._site.checked_by[uid] = self.name
            try:
                await check(volume)
            except MountError as error:
                self._site.refusals[uid] = str(error)
                raise
            await guard.make_directory(volume)  # as a real node does
            path = Path(volume.spec.local.path)
            name = volume.spec.claim_ref.name
            self._site.starts.append(Start(name, uid, frozenset(rows_in(path))))
            self._site.mounted[uid] = path
            self._site.refusals[uid] = ""

        guard.check = observed
        volume_files = _Files(
            self.name, self.root, self.home / "pods", self._api, (), moment_node(self.root)
        )
        await volume_files.run()
        fleet.server = create_server(
            list(fleet.agents.values()),
            self._api,
            self.clock,
            host=config.host,
            port=config.port,
            tls=config.tls,
            files=volume_files,
            kept={self.name: KeptVolumeHandler(self._api, guard)},
        )
        self._task = asyncio.create_task(fleet.run())
        await fleet.server.listening.wait()

    async def _stop(self) -> None:
        self._task.cancel()
        with suppress(asyncio.CancelledError):
            await self._task
        await self._kept.list_volumes()  # a dead agent's threads would have ended
        await self._api.close()

    def stop(self) -> None:
        with self._lock:
            self._call(self._stop())

    def kill_agent(self) -> None:
        """End the agent wherever it is, and start another, which finds the containers running."""
        with self._lock:
            self._call(self._stop())
            self._call(self._start())

    def reboot(self, *, with_disk: bool, is_known: bool = True) -> None:
        """Start all containers anew. A disk that `is_known` has been seen as a mount point."""
        with self._lock:
            self._call(self._stop())
            if with_disk and self._away.exists():
                if self.root.exists():  # what was written meanwhile is hidden
                    self.root.rename(self.home / f"hidden-{time.monotonic_ns()}")
                self._away.rename(self.root)
                (self.home / ".disks").unlink(missing_ok=True)
            elif not with_disk:
                self.root.rename(self._away)
                self.root.mkdir()
                if is_known:
                    (self.home / ".disks").write_text(str(self.root))
            self._runtimes[self.name].lose_power()
            for uid in [uid for uid, name in self._site.checked_by.items() if name == self.name]:
                self._site.refusals.pop(uid, None)
            self._call(self._start())

    def move_clock(self, *, date_s: float = 0.0, passed_s: float = 0.0) -> None:
        """Step the date, or let time pass; then the agent looks for what has expired."""
        self.clock.date_s += date_s
        self.clock.passed_s += passed_s
        with self._lock, suppress(WherryError):
            self._call(self._kept.tidy())

    def fill_disk(self, *, for_long: bool) -> None:
        """Fill the disk until eviction lacks one byte, for eight seconds or for good."""
        aside = self.root / ".kept"
        used = measure_tree(aside)[0]

        def disk(_path: Path) -> Filesystem:
            free = GIB - 1 + used - measure_tree(aside)[0]
            return Filesystem(ResourceSupply(50 * GIB, free), ResourceSupply(0, 0))

        async def no_images(_device: int) -> bool:
            return False

        async def fill() -> None:
            room = KeptVolumeRoom(self._kept, EvictionPolicy().thresholds, no_images, None, disk)
            await room.make_room()
            self.clock.passed_s += PATIENCE_S if for_long else 8
            await room.make_room()

        with self._lock:
            self._call(fill())

    def rows_on_disk(self) -> list[tuple[str, Path]]:
        with self._lock:
            return self._call(self._kept._exclusively(self._read_rows))

    def _read_rows(self) -> list[tuple[str, Path]]:
        return [(row, f.parent) for f in self.home.glob("**/rows") for row in rows_in(f.parent)]


class Site:
    """The nodes `NAME` and `NAME-b`. What happens to one happens to both.

    Attributes:
        selector: The label that the story gives them.
        starts: Each volume that was given to a pod.
        mounted: By a PVC's uid, the directory of its last start.
        refusals: By a PVC's uid, why its pod waits; "" once it has started.
        checked_by: By a PVC's uid, the node that has last looked at its volume.
    """

    def __init__(self, cluster: HollowCluster, name: str, home: Path, loop) -> None:
        self.name = name
        self.selector = {"story": name}
        self.starts: list[Start] = []
        self.mounted: dict[str, Path] = {}
        self.refusals: dict[str, str] = {}
        self.checked_by: dict[str, str] = {}
        self.nodes = [Node(cluster, each, home / each, loop, self) for each in (name, f"{name}-b")]

    def other_node(self, volume: Any) -> str:
        """Return the node that does not have this PersistentVolume."""
        owner = local_path.owner(volume["metadata"]["annotations"])
        return next(each.name for each in self.nodes if each.name != owner)

    def stop(self) -> None:
        for node in self.nodes:
            node.stop()

    def kill_agents(self) -> None:
        for node in self.nodes:
            node.kill_agent()

    def reboot(self, *, with_disk: bool, is_known: bool = True) -> None:
        for node in self.nodes:
            node.reboot(with_disk=with_disk, is_known=is_known)

    def move_clock(self, *, date_s: float = 0.0, passed_s: float = 0.0) -> None:
        for node in self.nodes:
            node.move_clock(date_s=date_s, passed_s=passed_s)

    def fill_disk(self, *, for_long: bool) -> None:
        for node in self.nodes:
            node.fill_disk(for_long=for_long)

    def rows_on_disk(self) -> dict[str, list[Path]]:
        """Return the directories that have each row, whether their disk is mounted or not."""
        found = defaultdict(list)
        for node in self.nodes:
            for row, directory in node.rows_on_disk():
                found[row].append(directory)
        return dict(found)
