"""Tasks of the add-on `backup` on the fake API, with restic and the copying pods played."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec
import orjson

from support import virtual_loop
from support.fake_api import FakeApi
from support.objects.claims import Json, claim, mounts, volume
from wherry.addons.backup.copy_pods import CopyStep, PodOutcome, ScriptReport
from wherry.addons.backup.one_moment import HoldRequest, Verdict
from wherry.addons.backup.restic import Restic
from wherry.addons.backup.task_attempt import TaskAttempt
from wherry.addons.backup.views import BackupClusterView
from wherry.api import local_path
from wherry.api.kinds import NAMESPACE, NODE, POD, Kind
from wherry.api.kinds import PERSISTENT_VOLUME as PV
from wherry.api.kinds import PERSISTENT_VOLUME_CLAIM as PVC
from wherry.api.objects import Node, Pod
from wherry.api.objects.storage import BIND_COMPLETED, PersistentVolume, PersistentVolumeClaim
from wherry.api.volumes import backup
from wherry.api.volumes.claim_hold import HOLD
from wherry.client.interactive.volume_stream import HeldVolume
from wherry.client.kubeconfig import ClientConfig


class Repository(Restic):
    """Has one complete run of the claim; `saved` gets the content of each snapshot from stdin."""

    def __init__(self) -> None:
        super().__init__({})
        self.saved: list[bytes] = []
        self.tags = ["run=1"]

    async def run(self, *arguments: str, stdin: Any = None, **_: Any) -> bytes:
        if stdin is not None:
            self.saved.append(b"".join([piece async for piece in stdin]))
            [tags] = (each.removeprefix("--tag=") for each in arguments if "--tag=" in each)
            self.tags = [each for each in tags.split(",") if not each.startswith("kind=")]
        if arguments[0] == "dump":
            return (
                self.saved[-1]
                if self.saved
                else orjson.dumps(claim("db", storageClassName="late")[1])
            )
        return orjson.dumps(
            [
                {"id": kind, "time": "2026-09-01T03:00:00Z", "tags": [*self.tags, f"kind={kind}"]}
                for kind in ("files", "record")
            ]
        )


class Cluster:
    """Node n1. `steps` has each copying pod's step, and what guarded the claim while it ran."""

    def __init__(self, api: type[FakeApi]) -> None:
        self.clock = virtual_loop.VirtualClock()
        self.api = api(self.clock)
        self.repository = Repository()
        self.exit_code = 0
        self.has_files = False
        self.report = ScriptReport()
        self.steps: list[str] = []
        self.copy_steps: list[CopyStep] = []
        self.verdicts: list[Verdict] = []

    async def create(self, kind: Kind, obj: Json) -> Json:
        created: Json = orjson.loads(await self.api.create(kind, orjson.dumps(obj)))
        return created

    async def patch_claim(self, **body: Any) -> None:
        part = "status" if "status" in body else ""
        await self.api.patch(PVC, "db", orjson.dumps(body), "default", subresource=part)

    async def bind(self) -> None:
        [found] = self.api.objects(PVC)
        await self.create(*volume("v", node="n1", claimRef=found["metadata"]))
        notes = {"annotations": {BIND_COMPLETED: "yes"}}
        await self.patch_claim(metadata=notes, spec={"volumeName": "v"})
        await self.patch_claim(status={"phase": "Bound"})

    async def application(self, pod_notes: Json | None = None) -> None:
        """Create the bound claim `db`, and a pod of a ReplicaSet that uses it."""
        await self.create(*claim("db"))
        await self.bind()
        owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "controller": True}
        meta = {"name": "p", "ownerReferences": [owner], "annotations": pod_notes or {}}
        containers = [{"name": name, "image": "i"} for name in ("main", "sidecar")]
        spec = {"nodeName": "n1", "containers": containers, "volumes": mounts("db")}
        await self.create(POD, {"metadata": meta, "spec": spec, "status": {"phase": "Running"}})

    def notes(self) -> Json:
        [found] = self.api.objects(PVC)
        return found["metadata"].get("annotations", {})

    def world(self) -> BackupClusterView:
        def cache(kind: Kind, view: type) -> dict[str, Any]:
            found = (msgspec.convert(each, view) for each in self.api.objects(kind))
            return {each.metadata.key: each for each in found}

        claims = cache(PVC, PersistentVolumeClaim)
        volumes = cache(PV, PersistentVolume)
        users = {"default/db": [*cache(POD, Pod).values()]}
        return BackupClusterView(claims, volumes, cache(NODE, Node), users, {})

    async def run(self, _name: str, step: CopyStep, *_: Any) -> PodOutcome:
        self.copy_steps.append(step)
        held = HOLD in self.notes()
        used = bool(self.api.objects(POD))
        self.steps.append(step.variables["STEP"] + ", held" * held + ", in use" * used)
        if self.has_files and step.variables.get("IF_MISSING"):
            return PodOutcome(0, "", ScriptReport(state="present"))
        return PodOutcome(self.exit_code, "", self.report)

    async def hold(self, request: HoldRequest) -> Verdict:
        """Play the agent: give the next of `verdicts`, after a read unless it is a refusal."""
        verdict = self.verdicts.pop(0) if self.verdicts else Verdict()
        if verdict.may_pass or not verdict.why_live:
            await request.read([HeldVolume(f"/copies/{name}") for name in request.claims])
        return verdict

    async def work(self, action: Any, **spec: Any) -> TaskAttempt:
        task = await self.create(backup.BACKUP_TASK, backup.task_body(action, "db", **spec))
        pods: Any = self
        return TaskAttempt(
            api=self.api,
            rest=ClientConfig("http://unused.invalid"),
            clock=self.clock,
            restic=self.repository,
            pods=pods,
            holder=self,
            world=self.world,
            task=msgspec.convert(task, backup.BackupTask),
            id=f"task{len(self.api.objects(backup.BACKUP_TASK)):04}try1",
        )

    async def end_pods(self) -> None:
        """Play the node's agent."""
        async for batch in self.api.watch(POD, revision=0):
            if any(b"deletionTimestamp" in each.object for each in batch) and self.api.objects(POD):
                await self.api.delete(POD, "p", "default", grace_s=0)


def play(story: Callable[[Cluster], Awaitable[None]], api: type[FakeApi] = FakeApi) -> None:
    async def main() -> None:
        c = Cluster(api)
        await c.create(NAMESPACE, {"metadata": {"name": "default"}})
        meta = {"name": "n1", "labels": {"kubernetes.io/hostname": "n1"}}
        meta["annotations"] = {local_path.DIRECTORY: "/storage"}
        ready = {"conditions": [{"type": "Ready", "status": "True"}]}
        await c.create(NODE, {"metadata": meta, "status": ready})
        async with asyncio.TaskGroup() as tasks:
            agent = tasks.create_task(c.end_pods())
            await story(c)
            agent.cancel()

    virtual_loop.run(main())
