"""One backup or restore of a claim, on the fake API. The test plays restic and the copying pods."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from types import SimpleNamespace
from typing import Any

import msgspec
import orjson
import pytest

from support import virtual_loop
from support.objects.claims import Json, claim, mounts, volume
from wherry.addons.backup import save as saving
from wherry.addons.backup.copy_pods import UNREADABLE, CopyStep, PodOutcome, ScriptReport
from wherry.addons.backup.restic import Restic
from wherry.addons.backup.restore import restore
from wherry.addons.backup.save import back_up_claim
from wherry.addons.backup.task_attempt import TaskAttempt
from wherry.addons.backup.views import COMMAND, BackupClusterView, TaskError
from wherry.api import local_path
from wherry.api.kinds import NAMESPACE, NODE, POD, Kind
from wherry.api.kinds import PERSISTENT_VOLUME as PV
from wherry.api.kinds import PERSISTENT_VOLUME_CLAIM as PVC
from wherry.api.objects import Node, Pod
from wherry.api.objects.storage import BIND_COMPLETED, PersistentVolume, PersistentVolumeClaim
from wherry.api.volumes import backup
from wherry.api.volumes.claim_hold import HOLD
from wherry.client.fake import FakeApi
from wherry.client.kubeconfig import ClientConfig


class Repository(Restic):
    """Has one complete run of the claim; `saved` gets the content of each snapshot from stdin."""

    def __init__(self) -> None:
        super().__init__({})
        self.saved: list[bytes] = []

    async def run(self, *arguments: str, stdin: Any = None, **_: Any) -> bytes:
        if stdin is not None:
            self.saved.append(b"".join([piece async for piece in stdin]))
        if arguments[0] == "dump":
            return orjson.dumps(claim("db")[1])
        return orjson.dumps(
            [
                {"id": kind, "time": "2026-09-01T03:00:00Z", "tags": ["run=1", f"kind={kind}"]}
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
        self.report = ScriptReport()
        self.steps: list[str] = []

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

        claims, volumes = cache(PVC, PersistentVolumeClaim), cache(PV, PersistentVolume)
        users = {"default/db": [*cache(POD, Pod).values()]}
        return BackupClusterView(claims, volumes, cache(NODE, Node), users, {})

    async def run(self, _name: str, step: CopyStep, *_: Any) -> PodOutcome:
        held, used = HOLD in self.notes(), bool(self.api.objects(POD))
        self.steps.append(step.variables["STEP"] + ", held" * held + ", in use" * used)
        return PodOutcome(self.exit_code, "", self.report)

    async def work(self, action: Any, **spec: Any) -> TaskAttempt:
        task = await self.create(backup.BACKUP_TASK, backup.task_body(action, "db", **spec))
        pods: Any = self
        return TaskAttempt(
            api=self.api,
            rest=ClientConfig("http://unused.invalid"),
            clock=self.clock,
            restic=self.repository,
            pods=pods,
            world=self.world,
            task=msgspec.convert(task, backup.BackupTask),
            id="task0000try1",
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


@pytest.mark.parametrize(
    ("if_missing", "steps"),
    [(False, ["fetch, held", "swap, held"]), (True, ["fetch, in use", "swap, in use"])],
)
def test_a_restore_stops_the_pods_unless_it_only_fills_what_is_missing(
    if_missing: bool, steps: list[str]
) -> None:
    async def story(c: Cluster) -> None:
        await c.application()
        await restore(await c.work("Restore", ifMissing=if_missing))
        assert c.steps == steps
        assert HOLD not in c.notes()

    play(story)


def test_deleted_pvc_is_recreated_with_a_hold_until_its_files_are_restored() -> None:
    async def story(c: Cluster) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(restore(await c.work("Restore")))
            [created, *_] = await anext(c.api.watch(PVC, revision=0))
            assert HOLD in orjson.loads(created.object)["metadata"]["annotations"]
            await c.bind()
        assert c.steps == ["fetch, held", "swap, held"]
        assert HOLD not in c.notes()

    play(story)


def test_a_claim_that_is_being_deleted_is_not_restored() -> None:
    async def story(c: Cluster) -> None:
        await c.application()
        await c.patch_claim(metadata={"finalizers": ["kubernetes.io/pvc-protection"]})
        await c.api.delete(PVC, "db", "default")
        with pytest.raises(TaskError, match="is being deleted"):
            await restore(await c.work("Restore"))
        assert c.steps == []

    play(story)


@pytest.mark.parametrize(
    ("exit_code", "problem"), [(0, ""), (UNREADABLE, "is incomplete"), (1, "exited with 1")]
)
def test_only_a_successful_copy_is_recorded_as_a_complete_backup(
    exit_code: int, problem: str
) -> None:
    async def story(c: Cluster) -> None:
        await c.application()
        c.exit_code = exit_code
        with pytest.raises(TaskError, match=problem) if problem else contextlib.nullcontext():
            await back_up_claim(await c.work("Backup"))
        assert c.steps == ["save, in use"]
        assert len(c.repository.saved) == (0 if problem else 1)
        assert c.notes().keys() & {backup.LAST, backup.PROBLEM} == {
            backup.PROBLEM if problem else backup.LAST
        }

    play(story)


def test_a_claim_with_nothing_to_save_gets_no_backup() -> None:
    async def story(c: Cluster) -> None:
        await c.create(*claim("db"))
        with pytest.raises(TaskError, match="nothing to save: it has no volume yet"):
            await back_up_claim(await c.work("Backup"))
        await c.bind()
        await c.patch_claim(metadata={"annotations": {backup.INCLUDE: "false"}})
        with pytest.raises(TaskError, match=f"nothing to save: the PVC has {backup.INCLUDE}"):
            await back_up_claim(await c.work("Backup"))
        assert (c.steps, c.repository.saved) == ([], [])

    play(story)


@pytest.mark.parametrize(
    ("output", "exit_code", "problem"),
    [(b"", 0, "produced no output"), (b"half of the rows", 2, "exit code 2: no space")],
)
def test_a_dump_that_is_empty_or_fails_is_no_backup_and_the_files_are_still_saved(
    monkeypatch: pytest.MonkeyPatch, output: bytes, exit_code: int, problem: str
) -> None:
    ran = []

    async def pieces() -> AsyncIterator[bytes]:
        yield output

    def faulty_command(_api: Any, *where: Any, **_: Any) -> Any:
        ran.append(where)
        return contextlib.nullcontext(
            SimpleNamespace(output=pieces, exit_code=exit_code, errors=b"no space", failure="")
        )

    monkeypatch.setattr(saving, "terminal", faulty_command)

    async def story(c: Cluster) -> None:
        await c.application({COMMAND: "pg_dumpall --clean"})
        with pytest.raises(TaskError, match=f"dump of pod p has failed: .*{problem}"):
            await back_up_claim(await c.work("Backup"))
        assert ran == [("default", "p", "main", ["pg_dumpall", "--clean"])]
        assert (c.steps, c.repository.saved) == (["look, in use", "save, in use"], [])

    play(story)


def dumping(monkeypatch: pytest.MonkeyPatch, output: list[bytes]) -> None:
    async def pieces() -> AsyncIterator[bytes]:
        for piece in output:
            yield piece

    command = SimpleNamespace(output=pieces, exit_code=0)
    monkeypatch.setattr(saving, "terminal", lambda *_, **__: contextlib.nullcontext(command))


@pytest.mark.parametrize(
    ("then", "size", "is_lost"),
    [
        (ScriptReport(oldest=50, now=200, database="PostgreSQL"), 1, False),
        (ScriptReport(oldest=150, now=200, database="PostgreSQL"), 100, True),
        (ScriptReport(oldest=150, changed=150, now=200, database="SQLite"), 90, False),
        (ScriptReport(oldest=150, changed=150, now=200), 10, True),
        (ScriptReport(oldest=150, changed=50, now=200), 10, False),
        (ScriptReport(state="empty"), 100, True),
    ],
)
def test_dump_of_a_reinitialized_database_is_refused_until_acknowledged(
    monkeypatch: pytest.MonkeyPatch, then: ScriptReport, size: int, is_lost: bool
) -> None:
    dumping(monkeypatch, output := [bytes(100)])

    async def story(c: Cluster) -> None:
        await c.application({COMMAND: "dump"})
        await c.patch_claim(metadata={"annotations": {backup.INCLUDE: "false"}})
        c.report = ScriptReport(oldest=50, now=100)
        await back_up_claim(await c.work("Backup"))
        assert backup.SAVED in c.api.objects(PV)[0]["metadata"]["annotations"], "the agent's guard"
        c.report, output[0] = then, bytes(size)
        for _ in range(2):
            with (
                pytest.raises(TaskError, match="kept as incomplete")
                if is_lost
                else contextlib.nullcontext()
            ):
                await back_up_claim(await c.work("Backup"))
            c.report = ScriptReport(oldest=50, now=300)
        records = [each for each in c.repository.saved if each.startswith(b"{")]
        assert (len(records), backup.EMPTIED in c.notes()) == (1 if is_lost else 3, is_lost)

    play(story)


def test_a_dump_has_a_size_limit_that_only_an_administrator_sets(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    dumping(monkeypatch, [bytes(1 << 20)] * 11)

    async def story(c: Cluster) -> None:
        await c.application({COMMAND: "dump"})
        await c.patch_claim(spec={"resources": {"requests": {"storage": "1Mi"}}})
        with pytest.raises(TaskError, match=f"larger than 10.0 MiB.*{backup.MAX_DUMP}"):
            await back_up_claim(await c.work("Backup"))
        for limit, problem in (("much", "is not a size"), ("11Mi\n", "")):
            notes = {"metadata": {"annotations": {backup.MAX_DUMP: limit}}}
            await c.api.patch(NAMESPACE, "default", orjson.dumps(notes))
            with pytest.raises(TaskError, match=problem) if problem else contextlib.nullcontext():
                await back_up_claim(await c.work("Backup"))

    play(story)


@pytest.mark.parametrize(
    ("report", "warning"),
    [
        (ScriptReport(database="MongoDB"), f"{backup.STOP}=true"),
        (ScriptReport(state="empty"), "mountPath"),
    ],
)
def test_a_backup_warns_of_a_live_database_and_of_no_files(
    report: ScriptReport, warning: str
) -> None:
    async def story(c: Cluster) -> None:
        await c.application()
        c.report, work = report, await c.work("Backup")
        await back_up_claim(work)
        assert warning in work.warnings[0]
        assert c.notes().get(backup.DATABASE, "") == report.database

    play(story)


def test_a_dump_that_has_shrunk_by_half_gets_a_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    dumping(monkeypatch, output := [b""])

    async def story(c: Cluster) -> None:
        await c.application({COMMAND: "dump"})
        await c.patch_claim(metadata={"annotations": {backup.INCLUDE: "false"}})
        for size, warns in ((100, False), (60, False), (20, True)):
            output[0], work = bytes(size), await c.work("Backup")
            await back_up_claim(work)
            assert ("pipefail" in "".join(work.warnings)) == warns

    play(story)


def test_pending_stateful_set_replacement_is_not_taken_for_a_lost_node_pod() -> None:
    class Replacing(FakeApi):
        """The pod ends at once, and one of its name waits for a node."""

        async def delete(self, kind: Kind, name: str, namespace: str = "", **_: Any) -> Any:
            await super().delete(kind, name, namespace, grace_s=0)
            pod = {"metadata": {"name": name}, "spec": {"volumes": mounts("db")}}
            pod["status"] = {"phase": "Pending"}
            return await self.create(POD, orjson.dumps(pod), namespace)

    async def story(c: Cluster) -> None:
        await c.application()
        await c.patch_claim(metadata={"annotations": {backup.STOP: "true"}})
        assert "were stopped" in await back_up_claim(await c.work("Backup"))

    play(story, Replacing)
