"""The add-on `backup` on each master: all report problems, and the leader does the work.

A task waits for hours, so the controller does not fit the shared driver. One loop reads the caches,
writes what `schedule.py` decides, and starts or cancels a coroutine for each task.
"""

import asyncio
import base64
import contextlib
import logging
from collections import defaultdict
from functools import partial
from random import Random
from typing import Any, Final

import msgspec
import orjson

from wherry.addons.backup import jobs, schedule
from wherry.addons.backup.catalogue import listed
from wherry.addons.backup.pods import Pods
from wherry.addons.backup.restic import LIST_S, Restic
from wherry.addons.backup.restore import restore
from wherry.addons.backup.save import save
from wherry.addons.backup.views import COMMAND, Data, TaskError, World
from wherry.addons.backup.work import Work, set_status
from wherry.api import kinds
from wherry.api.clock import Clock
from wherry.api.errors import (
    AlreadyExistsError,
    ServiceUnavailableError,
    StatusError,
    TimeoutStatusError,
    UnavailableError,
    WherryError,
)
from wherry.api.objects import Node, Pod
from wherry.api.objects.storage import PersistentVolume, PersistentVolumeClaim
from wherry.api.times import format_time
from wherry.api.volumes import backup
from wherry.api.volumes.backup import (
    BACKUP_TASK,
    MASTERS_SECRET,
    NAMESPACE,
    VOLUMES_SECRET,
    BackupTask,
)
from wherry.client.api import Api
from wherry.client.informer import Informer
from wherry.control.framework import Create, Delete, Patch
from wherry.process.addon import Master

log = logging.getLogger(__name__)
_PERIOD_S: Final = 10.0
_PAUSE_S: Final = 0.2
_MAX_LISTED: Final = 2000
_NO_API: Final = (UnavailableError, ServiceUnavailableError, TimeoutStatusError)
_NO_REPOSITORY: Final = "there is no backup location: run 'wherry recovery setup LOCATION FILE' (see 'wherry docs recovery')"


async def serve(api: Api, clock: Clock, rng: Random, master: Master) -> None:
    """Report backup problems, and run the backup controller while leader, until cancelled."""
    controller = Controller(api, clock, rng, master)
    master.health.add_problem("backup-location", controller.location_problem)
    master.health.add_problem("backup-claims", controller.claims_problem)
    for job in jobs.JOBS:
        master.health.add_problem(f"backup-{job}", partial(controller.job_problem, job))
    async with asyncio.TaskGroup() as group:
        for informer in controller.reported:
            group.create_task(informer.run())
        await master.elect(controller.lead)


class Controller:
    """Creates and runs BackupTasks, and runs the archive, prune and check jobs between them."""

    def __init__(self, api: Api, clock: Clock, rng: Random, master: Master) -> None:
        self._api = api
        self._clock = clock
        self._rng = rng
        self._master = master

        def named(kind: kinds.Kind, name: str) -> Informer[Data]:
            fields = f"metadata.name={name}"
            return Informer(api, kind, Data, namespace=NAMESPACE, fields=fields, rng=rng)

        self._claims = Informer(api, kinds.PERSISTENT_VOLUME_CLAIM, PersistentVolumeClaim, rng=rng)
        self._secrets = {n: named(kinds.SECRET, n) for n in (VOLUMES_SECRET, MASTERS_SECRET)}
        self._state = named(kinds.CONFIG_MAP, backup.STATE)
        self.reported: list[Informer[Any]] = [self._claims, self._state, *self._secrets.values()]
        """The caches that every master keeps, for `wherry status`."""
        self._volumes = Informer(api, kinds.PERSISTENT_VOLUME, PersistentVolume, rng=rng)
        self._nodes = Informer(api, kinds.NODE, Node, rng=rng)
        self._all_pods = Informer(api, kinds.POD, Pod, rng=rng)
        self._tasks = Informer(api, BACKUP_TASK, BackupTask, rng=rng)
        self._pods = Pods(api, clock, self._all_pods, self._nodes)
        self._wake = asyncio.Event()
        for informer in (*self.reported, self._volumes, self._nodes, self._tasks):
            informer.add_listener(lambda _old, _new: self._wake.set())
        self._running: dict[str, asyncio.Task[None]] = {}
        """The running backups and restores by task uid, kept until the cache shows that the task
        has ended."""
        self._job: asyncio.Task[str] | None = None
        """The running job, if any; its asyncio task has the job's name."""
        self._job_lock = asyncio.Lock()
        self._failures: dict[jobs.Job, tuple[int, float]] = {}
        """For each job: its consecutive failures, and when it may run again."""

    def _restic(self, secret: str) -> Restic:
        found = self._secrets[secret].values()
        if not found:
            raise TaskError(_NO_REPOSITORY)
        data = {key: base64.b64decode(value) for key, value in found[0].data.items()}
        return Restic(data, self._master.directory / "restic-cache")

    def _settings(self) -> schedule.Settings:
        return schedule.parse_settings(self._restic(VOLUMES_SECRET).data)

    def _recorded(self) -> dict[str, str]:
        return next((each.data for each in self._state.values()), {})

    def _world(self) -> World:
        users = defaultdict(list)
        for pod in self._all_pods.values():
            for key in pod.claim_keys:
                users[key].append(pod)
        return World(
            self._claims.items, self._volumes.items, self._nodes.items, users, self._tasks.items
        )

    def location_problem(self) -> str | None:
        """Say why the backup location's settings prevent all backups; None if they are usable."""
        try:
            if self._secrets[VOLUMES_SECRET].synced.is_set():
                self._settings()
        except TaskError as error:
            return f"no volume is backed up: {error}"
        return None

    def claims_problem(self) -> str | None:
        """Return a line for `wherry status` on claims without a recent backup, or None.

        It also names pods that have `k8up.io/backupcommand` but no claim to attach the dump to.
        """
        now, claims = self._clock.now(), sorted(self._claims.items.items())
        said = [f"claim {key} {why}" for key, one in claims if (why := backup.concern(one, now))]
        said += [
            f"pod {pod.metadata.key} has {COMMAND} and no claim, so the command is not run"
            for pod in self._all_pods.values()
            if COMMAND in pod.metadata.annotations and pod.active and not pod.claim_keys
        ]
        return ". ".join(said) or None

    def job_problem(self, job: jobs.Job) -> str | None:
        """Return a line for `wherry status` if the backup `job` failed or is overdue, or None."""
        return jobs.problem(job, self._recorded(), self._clock.now()) or None

    async def lead(self) -> None:
        """Run the backup control loop as the elected leader, until cancelled."""
        informers: list[Informer[Any]] = [self._volumes, self._nodes, self._all_pods, self._tasks]
        self._running, self._job = {}, None
        try:
            async with asyncio.TaskGroup() as group:
                for informer in informers:
                    informer.revision = 0  # an earlier term may have left it out of date
                    informer.synced.clear()
                    group.create_task(informer.run())
                for informer in (*informers, *self.reported):
                    await informer.synced.wait()
                while True:
                    self._wake.clear()
                    with contextlib.suppress(StatusError, UnavailableError):
                        await self._pods.sweep()
                    await self._pass(group)
                    await asyncio.sleep(_PAUSE_S)
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(1 if self._running else _PERIOD_S):
                            await self._wake.wait()
        finally:
            self._all_pods.items.clear()

    async def _pass(self, group: asyncio.TaskGroup) -> None:
        world, now = self._world(), self._clock.now()
        actions = [*schedule.upkeep(world, now), *schedule.refills(world, now)]
        unfinished = {task.metadata.uid: task for task in world.tasks.values() if not task.ended}
        for uid in self._running.keys() - unfinished.keys():
            self._running.pop(uid).cancel()
        blocked = self._blocked(
            restoring=any(t.spec.action == "Restore" for t in unfinished.values())
        )
        for task in schedule.startable(world, self._running, blocked):
            self._running[task.metadata.uid] = group.create_task(self._do(task))
        with contextlib.suppress(TaskError):  # `location_problem` tells
            night = self._settings().night(now)
            nightly = list(schedule.nightly(world, night, now))
            actions += nightly
            copying = [t for t in unfinished.values() if t.spec.action != "List"]
            busy = bool(nightly or copying or self._pods.ours())
            for job in jobs.due(world, self._recorded(), night, now, busy=busy):
                if self._job is None and now >= self._failures.get(job, (0, 0.0))[1]:
                    self._job = group.create_task(self._run_job(job), name=job)
                    self._job.add_done_callback(lambda _: self._wake.set())
        for action in actions:
            try:
                await self._perform(action)
            except (StatusError, UnavailableError) as error:  # the next pass decides again
                log.debug("%s: %s", action, error)

    def _blocked(self, *, restoring: bool) -> tuple[str, ...]:
        """Return the BackupTask actions that must wait for the running prune or check job.

        If `restoring` says that a restore is waiting, a job that blocks it is cancelled.
        """
        if self._job is None or self._job.done():
            self._job = None
            return ()
        blocked = jobs.BLOCKS.get(self._job.get_name(), ())
        if restoring and "Restore" in blocked and not self._job.cancelling():
            self._job.cancel()
        return blocked

    async def _perform(self, action: Create | Patch | Delete) -> None:
        match action:
            case Create():
                with contextlib.suppress(AlreadyExistsError):
                    await self._api.create(action.kind, orjson.dumps(action.body), action.namespace)
            case Patch():
                guard = {"uid": action.uid, "resourceVersion": action.revision}
                meta = action.body["metadata"] | {k: v for k, v in guard.items() if v}
                body = orjson.dumps({"metadata": meta})
                await self._api.patch(action.kind, action.name, body, action.namespace)
            case Delete():
                await self._api.delete(action.kind, action.name, action.namespace, uid=action.uid)

    async def _do(self, task: BackupTask) -> None:
        """Run a BackupTask and write its final status; retry while no API server answers."""
        while True:
            status: dict[str, Any] = {"phase": "Failed"}
            try:
                status = {"phase": "Succeeded", **await self._try(task)}
            except _NO_API as error:
                log.warning("task %s begins again: %s", task.metadata.key, error)
                await asyncio.sleep(_PERIOD_S)
                continue
            except WherryError as error:
                status["message"] = str(error)
            except Exception as error:  # a bug in one task must not end the others
                log.exception("task %s", task.metadata.key)
                status["message"] = f"internal error: {error!r}"
            log.info("task %s: %s: %s", task.metadata.key, status["phase"], status["message"])
            while True:  # the loop cancels this when the task has ended or is gone
                with contextlib.suppress(StatusError, UnavailableError):
                    finished = format_time(self._clock.now())
                    await set_status(self._api, task, finished=finished, **status)
                    return
                await asyncio.sleep(1)

    async def _try(self, task: BackupTask) -> dict[str, Any]:
        work = Work(
            api=self._api,
            rest=self._master.rest,
            clock=self._clock,
            restic=self._restic(VOLUMES_SECRET),
            pods=self._pods,
            world=self._world,
            task=task,
            id=f"{task.metadata.uid[:8]}{self._rng.getrandbits(16):04x}",
        )
        claim = task.spec.claim
        if task.spec.action == "List":
            found = listed(await work.snapshots(*([f"claim={claim}"] if claim else [])))
            return {"message": "", "snapshots": msgspec.to_builtins(found[-_MAX_LISTED:])}
        if task.spec.action == "Restore":
            return {"message": await restore(work)}
        return {"message": await (save(work) if claim else self._save_all(work))}

    async def _save_all(self, work: Work) -> str:
        if work.namespace != NAMESPACE:
            raise TaskError(f"only a task in {NAMESPACE} saves everything: name a claim")
        keys = []
        for claim in self._world().to_save():
            meta = claim.metadata
            name = f"all-{work.id[:8]}-{meta.uid[:8]}"
            body = backup.task_body("Backup", meta.name)
            await self._perform(schedule.named_task(claim, name, body))
            keys.append((meta.namespace, name))
        failed = []
        for number, (namespace, name) in enumerate(keys, 1):
            await work.tell(f"waiting for claim {number} of {len(keys)}")
            while True:
                raw = await self._api.get(BACKUP_TASK, name, namespace)
                if (task := msgspec.json.decode(raw, type=BackupTask)).ended:
                    break
                await asyncio.sleep(1)
            if task.status.phase == "Failed":
                failed.append(f"claim {namespace}/{task.spec.claim}: {task.status.message}")
        await work.tell("saving the masters' archive")
        if failure := await self._run_job("archive"):
            failed.append(f"{jobs.JOBS['archive']}: {failure}")
        if failed:
            raise TaskError(". ".join(failed))
        return f"saved {len(keys)} claim(s) and the masters' archive"

    async def _run_job(self, job: jobs.Job) -> str:
        """Run the archive, prune or check `job`; return its error, or "" on success.

        The outcome is also recorded in the add-on's ConfigMap.
        """
        async with self._job_lock:
            begun, failure = self._clock.now(), ""
            try:
                volumes, masters = self._restic(VOLUMES_SECRET), self._restic(MASTERS_SECRET)
                if job == "archive":
                    await masters.run("unlock", deadline_s=LIST_S)
                    await jobs.save_archive(masters, self._master)
                elif job == "prune":
                    await jobs.prune(volumes, masters, self._settings().retention, begun)
                else:
                    await jobs.check(volumes, masters, begun)
            except (WherryError, OSError, ValueError) as error:
                log.warning("%s: %s", jobs.JOBS[job], error)
                failure = str(error)
            count = self._failures.get(job, (0, 0.0))[0] + 1 if failure else 0
            self._failures[job] = count, self._clock.now() + schedule.retry_s(count)
            data = {f"{job}-problem": failure} | ({} if failure else {job: format_time(begun)})
            body = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": backup.STATE}}
            with contextlib.suppress(StatusError, UnavailableError):  # then the job runs again
                await self._perform(Create(kinds.CONFIG_MAP, NAMESPACE, body))
                patch = orjson.dumps({"data": data})
                await self._api.patch(kinds.CONFIG_MAP, backup.STATE, patch, NAMESPACE)
            return failure
