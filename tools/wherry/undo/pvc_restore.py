"""Fills a deleted claim from its newest backup, by BackupTasks of the add-on `backup`.

The add-on creates a missing claim, and keeps pods off it until the files are there. The task has a
fixed name, so a second run waits for the first run's task.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import msgspec

from wherry.api import Json
from wherry.api.errors import ConfigError, NotFoundError, ServiceUnavailableError, UnavailableError
from wherry.api.volumes import backup
from wherry.api.volumes.backup import BACKUP_TASK, BackupTask
from wherry.client.rest import RestApi
from wherry.control.explanation import Ref
from wherry.undo.object_reader import get_object
from wherry.undo.pvc_data_source import BackupSource

_POLL_S: Final = 0.3
_SILENT_POLLS: Final = 400
"""After so many looks at a task that nobody has begun, the add-on is taken to be down."""


class ClaimRestore:
    """Restores the claim `ref`; `post` creates a BackupTask in its namespace, and returns it."""

    def __init__(
        self,
        api: RestApi,
        ref: Ref,
        post: Callable[[Json], Awaitable[Json]],
        say: Callable[[str], None],
    ) -> None:
        self._api = api
        self._ref = ref
        self._post = post
        self._say = say

    async def run(self, name: str, source: BackupSource, *, exists: bool, is_resumed: bool) -> None:
        """Run the BackupTask `name`; raise `ConfigError` if it fails.

        `exists` says that the plan has seen the claim, and `is_resumed` that an earlier task of
        this name was about that very claim.
        """
        api = self._api
        ref = self._ref
        if earlier := await get_object(api, Ref(BACKUP_TASK, name, ref.namespace)):
            is_current = is_resumed or not msgspec.convert(earlier, BackupTask).ended
            task = await self._wait_for_task(earlier)
            if is_current and task.status.phase == "Succeeded" and await get_object(api, ref):
                return
            await self._delete(name)
        if not exists and await get_object(api, ref):
            raise ConfigError(
                "somebody has created it since the plan was made, and that one is kept"
            )
        snapshot = await self._newest_snapshot(source.uid)
        # Pods may be tied to the former node. If that is gone, the task fails before it writes.
        task = await self._restore(name, snapshot, "" if exists else source.node)
        if task.status.phase == "Failed" and source.node and not await get_object(api, ref):
            await self._delete(name)
            task = await self._restore(name, snapshot, "")
        if task.status.phase == "Failed":
            raise ConfigError(task.status.message)

    async def _restore(self, name: str, snapshot: str, node: str) -> BackupTask:
        # The plan has a step for each PVC of a set, and may have found newer files for the others.
        body = backup.task_body("Restore", self._ref.name, snapshot=snapshot, node=node, only=True)
        return await self._wait_for_task(await self._post(body | {"metadata": {"name": name}}))

    async def _newest_snapshot(self, uid: str) -> str:
        ref = self._ref
        task = await self._wait_for_task(await self._post(backup.task_body("List", ref.name)))
        if task.status.phase == "Failed":
            raise ConfigError(task.status.message)
        own = [s for s in task.status.snapshots if s.uid == uid and s.complete and not s.dump]
        if not own:
            raise ConfigError(
                "its backup is not in the repository: see 'wherry volume backups -n "
                f"{ref.namespace}'"
            )
        return own[-1].id

    async def _delete(self, name: str) -> None:
        with suppress(NotFoundError):
            await self._api.delete(BACKUP_TASK, name, self._ref.namespace)

    async def _wait_for_task(self, created: Json) -> BackupTask:
        task = msgspec.convert(created, BackupTask)
        said = ""
        silent = 0
        while not task.ended:
            await asyncio.sleep(_POLL_S)
            silent += 1
            with suppress(UnavailableError, ServiceUnavailableError):
                raw = await self._api.get(BACKUP_TASK, task.metadata.name, self._ref.namespace)
                task = msgspec.json.decode(raw, type=BackupTask)
                silent = 0 if task.status.message else silent
            if silent > _SILENT_POLLS:
                raise ConfigError("the add-on backup does not answer: see 'wherry status'")
            if task.status.message not in ("", said):
                self._say(f"{self._ref}: {(said := task.status.message)}")
        for warning in task.status.warnings:
            self._say(f"warning: {warning}")
        return task
