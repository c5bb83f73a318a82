"""The add-on `backup` of one story: its own code restores, and restic and its pods are played."""

import asyncio
import secrets
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec
import orjson
import uvloop

from support.clusters.hollow import HollowCluster
from support.lost_rows.site import Rest, rows_in
from wherry.addons.backup.backup_runs import snapshot_status_entries
from wherry.addons.backup.copy_pods import CopyStep, PodOutcome, ScriptReport
from wherry.addons.backup.restic import Restic
from wherry.addons.backup.restore import restore
from wherry.addons.backup.task_attempt import TaskAttempt
from wherry.addons.backup.views import BackupClusterView, pods_by_claim
from wherry.api import kinds as k
from wherry.api.errors import WherryError
from wherry.api.objects import Node, Pod
from wherry.api.objects.storage import PersistentVolume, PersistentVolumeClaim
from wherry.api.times import format_time
from wherry.api.volumes.backup import BACKUP_TASK, BackupTask
from wherry.client.clock import SystemClock
from wherry.client.kubeconfig import load
from wherry.client.rest import RestApi


class Repository(Restic):
    """`contents` has, by a snapshot's id, a PVC's rows or its manifest."""

    def __init__(self) -> None:
        super().__init__({})
        self.snapshots: list[dict[str, Any]] = []
        self.contents: dict[str, bytes] = {}

    def add(self, time: float, tags: list[str], content: bytes) -> str:
        name = secrets.token_hex(32)
        self.snapshots.append({"id": name, "time": format_time(time), "tags": tags})
        self.contents[name] = content
        return name

    async def run(self, *arguments: str, **_: Any) -> bytes:
        if arguments[0] == "dump":
            return self.contents[arguments[2]]
        given = (each.removeprefix("--tag=") for each in arguments if each.startswith("--tag="))
        tags = {tag for each in given for tag in each.split(",")}
        return orjson.dumps([each for each in self.snapshots if tags <= set(each["tags"])])


class PlayedBackups:
    """Serves the BackupTasks of one namespace, whenever the story calls `reconcile`.

    Attributes:
        dies_after_s: The next attempt at a restore ends after so long, as if its master had died.
    """

    def __init__(self, cluster: HollowCluster, rest: Rest) -> None:
        self._config = load(cluster.kubeconfig)
        self._rest = rest
        self._repository = Repository()
        self._time = SystemClock().now() - 86_400
        self.dies_after_s: float | None = None

    def save(self, directories: Mapping[str, Path]) -> dict[str, str]:
        """Save the PVCs in `directories` as one set; return the id of each one's snapshot."""
        self._time += 60
        namespace = self._rest.get(k.NAMESPACE, self._rest.namespace)["metadata"]
        run = secrets.token_hex(6)
        found = {}
        for name, directory in directories.items():
            claim = self._rest.get(k.PERSISTENT_VOLUME_CLAIM, name)
            tags = [f"namespace={namespace['name']}", f"namespace-uid={namespace['uid']}"]
            tags += [f"claim={name}", f"uid={claim['metadata']['uid']}", f"run={run}"]
            tags += [f"with={other}" for other in directories if other != name]
            rows = " ".join(rows_in(directory)).encode()
            add = self._repository.add
            found[name] = add(self._time, [*tags, "kind=files", "copy=stopped"], rows)
            add(self._time, [*tags, "kind=record"], orjson.dumps(claim))
        return found

    def reconcile(self) -> None:
        for each in self._rest.items(BACKUP_TASK):
            if not (task := msgspec.convert(each, BackupTask)).ended:
                # The add-on's real loop; asyncio's leaks a TLS handshake that is cancelled.
                with suppress(TimeoutError):
                    uvloop.run(self._attempt(task))

    async def _attempt(self, task: BackupTask) -> None:
        async with RestApi(self._config) as api:
            pods: Any = self
            work = TaskAttempt(
                api=api,
                rest=self._config,
                clock=SystemClock(),
                restic=self._repository,
                pods=pods,
                holder=None,
                world=self._world,
                task=task,
                id=task.metadata.uid[:8] + secrets.token_hex(2),
            )
            try:
                status = {"phase": "Succeeded", **await self._perform(work)}
            except WherryError as error:
                status = {"phase": "Failed", "message": str(error)}
        status["warnings"] = work.warnings
        self._rest.send("PATCH", BACKUP_TASK, f"{task.metadata.name}/status", {"status": status})

    async def _perform(self, work: TaskAttempt) -> dict[str, Any]:
        if work.task.spec.action == "List":
            found = await work.list_snapshots(f"claim={work.task.spec.claim}")
            listed = snapshot_status_entries(found, work.clock.now())
            return {"snapshots": msgspec.to_builtins(listed)}
        limit_s = self.dies_after_s
        self.dies_after_s = None
        async with asyncio.timeout(limit_s):
            return {"message": await restore(work)}

    def _world(self) -> BackupClusterView:
        def cache(kind: k.Kind, view: type) -> dict[str, Any]:
            found = (msgspec.convert(each, view) for each in self._rest.items(kind))
            return {each.metadata.key: each for each in found}

        claims = cache(k.PERSISTENT_VOLUME_CLAIM, PersistentVolumeClaim)
        names = [each.spec.volume_name for each in claims.values() if each.spec.volume_name]
        read = (self._rest.get(k.PERSISTENT_VOLUME, name) for name in names)
        volumes = {v["metadata"]["name"]: msgspec.convert(v, PersistentVolume) for v in read if v}
        own = (self._rest.namespace, f"{self._rest.namespace}-b")
        nodes = {name: msgspec.convert(self._rest.get(k.NODE, name), Node) for name in own}
        users = pods_by_claim(cache(k.POD, Pod).values())
        return BackupClusterView(claims, volumes, nodes, users, {})

    async def run(self, _name: str, step: CopyStep, _restic: Restic, _tick: Callable) -> PodOutcome:
        """Do what the step `fill` of `copy.sh` does."""
        assert step.variables["STEP"] == "fill"
        target = Path(step.path, step.variables["NAME"])
        if rows_in(target):
            return PodOutcome(0, "", ScriptReport(state="present"))
        self._fill(target, self._repository.contents[step.variables["SNAPSHOT"]])
        return PodOutcome(0, "")

    @staticmethod
    def _fill(target: Path, rows: bytes) -> None:
        target.mkdir(exist_ok=True)
        (target / "rows").write_bytes(rows)
