"""The client's steps of a restore of kept files, which `wherry.api.volumes.kept` lists."""

import asyncio
import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

import msgspec
import orjson

from wherry.api import Json
from wherry.api.errors import (
    AlreadyExistsError,
    ConflictError,
    ExpiredError,
    NotFoundError,
    TimeoutStatusError,
    UnavailableError,
    WherryError,
)
from wherry.api.kinds import PERSISTENT_VOLUME_CLAIM
from wherry.api.objects.storage import SELECTED_NODE, PersistentVolumeClaim
from wherry.api.volumes import backup
from wherry.api.volumes.claim_hold import HOLD, Record, record_of
from wherry.api.volumes.kept import FORMER_CLAIMS, RESTORED_FROM, RESTORING, KeptReply, KeptVolume
from wherry.client.claim_hold import (
    Hold,
    HoldBusyError,
    check_stoppable,
    pods_of,
    provision,
    read_claim,
)
from wherry.client.kept_volumes.actions import erase_kept, keeping_nodes, list_kept, send_action
from wherry.client.rest import RestApi

POLL_S: Final = 0.25
WAIT_S: Final = 90.0
"""How long a restore waits for a volume, a node, a Job or another hold."""
STOP_S: Final = 300.0
_RENEW_S: Final = 5.0
_REASON: Final = "a restore"
_OF_THE_BINDING: Final = re.compile(r"(pv|volume(\.beta)?)\.kubernetes\.io/|volume\.wherry\.io/")


class RestoreError(WherryError):
    """Kept files cannot be restored; the message says what to do."""


async def restore_kept(
    api: RestApi,
    namespace: str,
    wanted: Sequence[tuple[KeptVolume, Json]],
    *,
    replace: bool,
    other_namespace: bool,
    say: Callable[[str], None],
    while_stopped: Callable[[], Awaitable[None]] | None = None,
) -> None:
    """Give PVCs their kept files, all in one stop of their pods. It may be repeated at any point.

    Args:
        api: The API server.
        namespace: That of the PVCs.
        wanted: The files and the manifest of each PVC; a missing PVC is created from that.
        replace: Allows PVCs that exist. Their present files stay, as displaced.
        other_namespace: An administrator's consent to files from a namespace with another uid.
        say: Prints a line of progress.
        while_stopped: Called when all PVCs have their files, before any pod starts.

    Raises:
        WherryError: the message has the cause, and says which PVCs stay blocked.
    """
    targets = [
        _Target(
            kept, manifest, Hold(api, namespace, manifest["metadata"]["name"], kept.id, _REASON)
        )
        for kept, manifest in wanted
    ]
    if not len({t.name for t in targets}) == len({t.kept.id for t in targets}) == len(targets):
        raise RestoreError("name each PVC and each kept volume only once")
    restore = _Restore(api, namespace, say, other_namespace=other_namespace)
    await restore.run(targets, while_stopped, replace=replace)


def _new_claim(manifest: Json, kept: KeptVolume) -> Json:
    """Return a PVC that gets a new volume on the node of `kept`, and that no pod can use yet."""
    meta = manifest["metadata"]
    spec = manifest["spec"]
    annotations = {
        key: value
        for key, value in (meta.get("annotations") or {}).items()
        if key not in (backup.UID, *backup.NOTES) and not _OF_THE_BINDING.match(key)
    }
    hold = msgspec.json.encode(Record(kept.id, _REASON)).decode()
    annotations |= {HOLD: hold, RESTORING: kept.id, SELECTED_NODE: kept.node}
    copied = ("name", "labels", "ownerReferences", "finalizers", "managedFields")
    fields = ("accessModes", "resources", "storageClassName", "volumeMode")
    return {
        "metadata": {key: meta[key] for key in copied if key in meta}
        | {"annotations": annotations},
        "spec": {key: spec[key] for key in fields if key in spec},
    }


@dataclass(slots=True)
class _Target:
    """One PVC of a restore. Its hold has the kept volume's id, so a repetition takes it over.

    `uid` is "" while the PVC is missing, and `marked` tells whether it has `RESTORING`.
    `swap_has_begun` tells that an earlier request may have set the PVC's files aside.
    """

    kept: KeptVolume
    manifest: Json
    hold: Hold
    uid: str = ""
    held: bool = False
    marked: bool = False
    swap_has_begun: bool = False

    @property
    def name(self) -> str:
        return self.hold.claim


class _Restore:
    def __init__(
        self, api: RestApi, namespace: str, say: Callable[[str], None], *, other_namespace: bool
    ) -> None:
        self._api = api
        self._namespace = namespace
        self._say = say
        self._consent = {"otherNamespace": "true"} if other_namespace else {}
        self._targets: list[_Target] = []
        self._monotonic = asyncio.get_running_loop().time
        self._renewed_at = self._monotonic()

    async def run(
        self,
        targets: Sequence[_Target],
        while_stopped: Callable[[], Awaitable[None]] | None,
        *,
        replace: bool,
    ) -> None:
        self._targets = [each for each in targets if await self._check(each, replace=replace)]
        try:
            await self._wait(self._find_running_job)
            for each in sorted(self._targets, key=lambda each: not each.uid):
                await self._wait(partial(self._hold, each, replace=replace))
            for each in self._targets:
                await self._wait(partial(self._bind, each))
            await self._wait(self._stop_pods, STOP_S)
            for step in (self._mark, self._swap):
                for each in self._targets:
                    await self._wait(partial(step, each))
            if while_stopped is not None:
                await while_stopped()
            for each in self._targets:
                await self._wait(partial(self._finish, each))
        except WherryError as error:
            if not (blocked := [each.name for each in self._targets if each.marked]):
                raise
            raise RestoreError(
                f"{error}. No pod starts with PVC {', '.join(blocked)} until you repeat the "
                f"command, or give the restore up: kubectl annotate pvc {' '.join(blocked)} -n "
                f"{self._namespace} {RESTORING}-"
            ) from error
        finally:
            for each in self._targets:
                if each.held:
                    with suppress(WherryError):  # it expires
                        await each.hold.release()
        for each in self._targets:
            with suppress(WherryError):  # only a record is left, which expires
                await erase_kept(self._api, self._namespace, each.kept)

    async def _wait(self, step: Callable[[], Awaitable[str]], limit_s: float = 0.0) -> None:
        """Repeat `step` until it returns no obstacle, and renew the holds meanwhile."""
        began = self._monotonic()
        told = ""
        limit_s = limit_s or WAIT_S
        while True:
            try:
                await self._renew_holds()
                if not (obstacle := await step()):
                    return
            except (UnavailableError, TimeoutStatusError, ConflictError, HoldBusyError) as error:
                obstacle = str(error)
            waited_s = self._monotonic() - began
            if waited_s > limit_s:
                raise RestoreError(f"after {limit_s:g} s, {obstacle}")
            if waited_s > 2 and obstacle != told:
                self._say(f"waiting: {(told := obstacle)}")
            await asyncio.sleep(min(POLL_S, 0.02 + waited_s))

    async def _renew_holds(self) -> None:
        if self._monotonic() > self._renewed_at + _RENEW_S:
            for each in self._targets:
                if each.held:
                    await each.hold.renew()
            self._renewed_at = self._monotonic()

    async def _ask(self, action: str, target: _Target) -> KeptReply:
        query = {"node": target.kept.node, "id": target.kept.id, "pvc": target.name}
        return await send_action(self._api, self._namespace, action, **query, **self._consent)

    async def _check(self, target: _Target, *, replace: bool) -> bool:
        """Refuse what cannot work before anything changes; return False if the PVC is restored."""
        try:
            claim = await read_claim(self._api, self._namespace, target.name)
        except NotFoundError:
            await self._ask("reserve", target)
            return True
        try:
            await self._ask("reserve", target)
        except ExpiredError:
            if claim.metadata.annotations.get(RESTORED_FROM) == target.kept.claim_uid:
                return False
            raise
        self._adopt(target, claim, replace=replace)
        return True

    def _adopt(self, target: _Target, claim: PersistentVolumeClaim, *, replace: bool) -> None:
        meta = claim.metadata
        if meta.deleting:
            raise RestoreError(f"PVC {meta.name} is being deleted: restore it when it is gone")
        target.uid = meta.uid
        target.marked = meta.annotations.get(RESTORING) == target.kept.id
        target.swap_has_begun = target.marked
        if not (replace or target.marked):
            raise RestoreError(
                f"PVC {meta.name} exists: 'wherry volume restore --kept --replace' stops its pods "
                "and sets its present files aside"
            )

    async def _find_running_job(self) -> str:
        """An operator fills a new PVC by a Job, which must not be stopped and soon ends."""
        for each in self._targets:
            for pod in () if each.marked else await pods_of(self._api, self._namespace, each.name):
                owner = pod.metadata.controller
                if owner is not None and owner.kind == "Job" and pod.spec.node_name:
                    return f"Job {owner.name} still uses PVC {each.name}: let it end, or delete it"
                check_stoppable(pod)
        return ""

    async def _hold(self, target: _Target, *, replace: bool) -> str:
        if not target.uid:
            body = orjson.dumps(_new_claim(target.manifest, target.kept))
            with suppress(AlreadyExistsError):  # git or an operator was faster
                await self._api.create(PERSISTENT_VOLUME_CLAIM, body, self._namespace)
            claim = await read_claim(self._api, self._namespace, target.name)
            self._adopt(target, claim, replace=replace)
        await target.hold.take()
        target.held = True
        return ""

    async def _bind(self, target: _Target) -> str:
        claim = await self._read(target)
        if claim.bound:
            await self._ask("check", target)
            return ""
        if SELECTED_NODE not in claim.metadata.annotations:
            await provision(self._api, self._namespace, target.name, target.kept.node)
        why = f"wherry why pvc/{target.name} -n {self._namespace}"
        return f"PVC {target.name} has no volume: see '{why}'"

    async def _stop_pods(self) -> str:
        unmarked = [each for each in self._targets if not each.marked]
        left = {name for each in unmarked for name in await each.hold.stop_pods()}
        return f"pod {', '.join(sorted(left))} has not stopped" if left else ""

    async def _mark(self, target: _Target) -> str:
        if not target.marked:
            claim = await self._read(target)
            if (record_of(claim.metadata) or Record()).id != target.hold.id:
                raise RestoreError(f"the hold on PVC {target.name} has expired or was removed")
            await self._annotate(
                claim, {RESTORING: target.kept.id, RESTORED_FROM: None, FORMER_CLAIMS: None}
            )
            target.marked = True
        return ""

    async def _swap(self, target: _Target) -> str:
        is_repeated = target.swap_has_begun
        target.swap_has_begun = True
        reply = await self._ask("restore", target)
        displaced = reply.volumes
        if is_repeated and not displaced:
            displaced = await self._displaced_files(target)
        for each in displaced:
            self._say(
                f"the files that PVC {target.name} had stay on node {each.node} until you run: "
                f"wherry volume erase {each.id} -n {self._namespace}"
            )
        if reply.old_directory:
            self._say(f"the files that PVC {target.name} had stay in {reply.old_directory}")
        await target.hold.delete_misplaced_pods(target.kept.node)
        return ""

    async def _displaced_files(self, target: _Target) -> list[KeptVolume]:
        """Return the PVC's files that are set aside, on the nodes that answer."""
        found = []
        for node in await keeping_nodes(self._api, self._namespace):
            with suppress(UnavailableError):
                found += await list_kept(self._api, self._namespace, node)
        return [each for each in found if each.displaced and each.claim_uid == target.uid]

    async def _finish(self, target: _Target) -> str:
        # The patch may succeed without an answer.
        kept = target.kept
        target.held = False
        former = ",".join(key.rpartition("/")[2] for key in kept.former_owners) or None
        done = {RESTORED_FROM: kept.claim_uid, FORMER_CLAIMS: former, SELECTED_NODE: kept.node}
        await self._annotate(await self._read(target), {RESTORING: None, HOLD: None, **done})
        target.marked = False
        self._say(f"PVC {target.name} has its kept files on node {kept.node}")
        return ""

    async def _read(self, target: _Target) -> PersistentVolumeClaim:
        claim = await read_claim(self._api, self._namespace, target.name)
        if claim.metadata.uid != target.uid:
            target.marked = False
            raise RestoreError(f"PVC {target.name} was created again during the restore")
        return claim

    async def _annotate(self, claim: PersistentVolumeClaim, notes: dict[str, str | None]) -> None:
        meta = claim.metadata
        patch = {"metadata": {"resourceVersion": meta.resource_version, "annotations": notes}}
        await self._api.patch(
            PERSISTENT_VOLUME_CLAIM, meta.name, orjson.dumps(patch), meta.namespace
        )
