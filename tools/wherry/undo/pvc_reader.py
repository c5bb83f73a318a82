"""Looks for the data of deleted PVCs: in PersistentVolumes, on their nodes, and in the history."""

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import orjson

from wherry.api import Json, local_path
from wherry.api import kinds as k
from wherry.api.errors import ForbiddenError, WherryError
from wherry.api.history import Change
from wherry.api.objects.storage import SELECTED_NODE
from wherry.api.volumes.backup import BACKUP_TASK
from wherry.api.volumes.kept import ALL_NAMESPACES, DISPLACED, RESTORING, SUPPORTED, KeptVolume
from wherry.client.kept_volumes import list_kept
from wherry.control.explanation import Ref
from wherry.explain.observe.deleted_objects import last_deletion
from wherry.explain.references import find_references
from wherry.undo import pvc_data_source
from wherry.undo.object_reader import ObjectReader, poll, run_concurrently
from wherry.undo.pvc_data_source import DataCopy, DeletedClaim
from wherry.undo.readiness import is_ready
from wherry.undo.report import describe_other_copies, undo_command_line
from wherry.undo.state_plan_types import OtherCopy, UndoPlan, UndoState
from wherry.undo.target_change import has_name_part, object_of_change, time_just_before
from wherry.undo.user_written_fields import (
    UNDONE,
    annotations_of,
    controller_of,
    is_generated,
    is_terminating,
    uid_of,
)

_RECLAIM_S: Final = 15.0
"""How long the command waits for a node to move a released volume aside."""
_HIDDEN: Final = "an administrator may get its volume back, but you may not read PersistentVolumes"


class ClaimReader:
    """Adds to an `UndoState` where the data of its deleted PVCs is."""

    def __init__(self, reader: ObjectReader, state: UndoState) -> None:
        self._reader = reader
        self._state = state
        self._changes: dict[Ref, list[Change]] = {}
        self._silent_nodes: dict[str, str] = {}
        self._node_locks = defaultdict[str, asyncio.Lock](asyncio.Lock)

    async def read(self, ref: Ref) -> None:
        """Look for the data of a desired PVC, if that PVC was deleted."""
        state = self._state
        claim = state.desired[ref]
        actual = state.actual.get(ref)
        if actual and uid_of(actual) == uid_of(claim):
            return
        # An earlier undo may have passed the data on to a PVC that was deleted in its turn.
        for later in await self._deleted_versions(ref, state.time):
            is_heir = pvc_data_source.has_files_of(later, claim)
            is_same = uid_of(later) in (uid_of(claim), uid_of(state.desired[ref]))
            if is_same or (is_heir and pvc_data_source.had_volume(later)):
                claim = later
        if actual and pvc_data_source.has_files_of(actual, claim):
            state.claims[ref] = DeletedClaim(claim)
            if not pvc_data_source.had_volume(actual):  # git names a volume that it cannot bind
                await self._read_volume(state.claims[ref])
            return
        state.claims[ref] = await self._find_data(ref, claim)
        if actual and await self._is_being_restored(ref, claim, actual):
            state.restoring.add(ref)

    async def _claim_changes(self, ref: Ref) -> list[Change]:
        if ref not in self._changes:
            self._changes[ref] = await self._reader.changes(ref)
        return self._changes[ref]

    async def _deleted_versions(self, ref: Ref, since: float = 0.0) -> list[Json]:
        """Return the last version of each deleted PVC of this name, the oldest first."""
        ends = (each for each in await self._claim_changes(ref) if each.type == "DELETED")
        return [object_of_change(each) for each in ends if each.time >= since]

    async def _find_data(self, ref: Ref, claim: Json) -> DeletedClaim:
        found = DeletedClaim(claim)
        if not pvc_data_source.had_volume(claim):
            return found
        await self._read_volume(found)
        if volume := found.volume or found.deleted_volume:
            node = local_path.owner(annotations_of(volume))
        else:
            node = annotations_of(claim).get(SELECTED_NODE, "")
        if node:
            await self._read_kept(ref, found, node)
        return found

    async def _read_kept(self, ref: Ref, found: DeletedClaim, node: str) -> None:
        listed = await self._list_kept(ref.namespace, node)
        found.kept = pvc_data_source.last_files(found, listed)
        if found.kept is None and found.deleted_volume and node not in self._silent_nodes:
            with suppress(WherryError):  # an old directory may have no record of its namespace
                everything = await list_kept(self._reader.api, ALL_NAMESPACES, node)
                found.kept = pvc_data_source.last_files(found, everything)
        if found.kept is not None:
            return
        await self._read_other_files(ref, found, node)
        if node in self._silent_nodes:
            found.unchecked = (
                f"node {node} may have its files, but cannot be asked ({self._silent_nodes[node]}; "
                "run this command again when it answers)"
            )
        elif found.deleted_volume:
            with suppress(ForbiddenError):
                await self._read_why_not_kept(found, found.deleted_volume, node)

    async def _read_other_files(self, ref: Ref, found: DeletedClaim, home: str) -> None:
        """Ask all nodes, since a move has left older files on another one."""
        nodes = {home}
        with suppress(ForbiddenError):
            nodes.update(await self._keeping_nodes())
        listed = [e for node in sorted(nodes) for e in await self._list_kept(ref.namespace, node)]
        found.other_files = [e for e in listed if e.claim == ref.name and not e.restored_into]
        with suppress(ForbiddenError):
            namespace = await self._reader.get(Ref(k.NAMESPACE, ref.namespace))
            found.namespace_uid = uid_of(namespace) if namespace else ""

    async def _keeping_nodes(self) -> list[str]:
        nodes = (await self._reader.objects(k.NODE, "")).items()
        keeping = ((ref, obj) for ref, obj in nodes if SUPPORTED in annotations_of(obj))
        return [ref.name for ref, obj in keeping if is_ready(ref.kind, obj)]

    async def _read_why_not_kept(self, found: DeletedClaim, volume: Json, node: str) -> None:
        if await self._reader.get(Ref(k.NODE, node)) is None:
            path = volume["spec"].get("local", {}).get("path")
            found.unchecked = (
                f"its files may be in {path} on node {node}, which has left the cluster (run this "
                "command again when it is back)"
            )
            return
        about = f"reason=KeptVolumeErased,involvedObject.name={volume['metadata']['name']}"
        for raw in (await self._reader.api.list(k.EVENT, "default", fields=about)).items:
            found.erasure = orjson.loads(raw).get("message", "")

    async def _read_volume(self, found: DeletedClaim) -> None:
        ref = Ref(k.PERSISTENT_VOLUME, found.claim["spec"]["volumeName"])

        async def is_settled() -> bool:
            volume = found.volume = await self._reader.get(ref)
            if not volume or volume["spec"].get("claimRef", {}).get("uid") != uid_of(found.claim):
                return True
            stays = volume["spec"].get("persistentVolumeReclaimPolicy") == "Retain"
            has_failed = volume.get("status", {}).get("phase") == "Failed"
            return (stays or has_failed) and not is_terminating(volume)

        try:
            await poll(is_settled, _RECLAIM_S)
            if found.volume is None and (changes := await self._reader.changes(ref)):
                found.deleted_volume = object_of_change(changes[-1])
        except ForbiddenError:
            found.unchecked = _HIDDEN

    async def _list_kept(self, namespace: str, node: str) -> Sequence[KeptVolume]:
        """List a node's kept volumes; a node that does not answer is asked only once."""
        async with self._node_locks[node]:
            if node in self._silent_nodes:
                return ()
            try:
                return await list_kept(self._reader.api, namespace, node)
            except WherryError as error:
                self._silent_nodes[node] = str(error)
                return ()

    async def _is_being_restored(self, ref: Ref, claim: Json, actual: Json) -> bool:
        """Tell whether an interrupted undo has made `actual`, or has begun to fill it."""
        if kept := self._state.claims[ref].kept:
            return annotations_of(actual).get(RESTORING) == kept.id
        task = None
        if annotations_of(actual).get(UNDONE) != uid_of(claim) and self._state.has_backups:
            with suppress(ForbiddenError):
                name = pvc_data_source.restore_task_name(claim)
                task = await self._reader.get(Ref(BACKUP_TASK, name, ref.namespace))
        if task is None:
            return False
        status = task.get("status", {})
        if status.get("phase") == "Failed":
            created = [each for each in await self._claim_changes(ref) if each.type == "ADDED"]
            return bool(created) and created[-1].user.startswith("system:addon:")
        finished = status.get("finished")
        return not finished or actual["metadata"]["creationTimestamp"] <= finished

    async def read_other_copies(self) -> None:
        """Find the data of deleted PVCs near the target that this undo does not bring back.

        That is the case after two prunes in a row, or when a later change hides the deletion.
        """
        state = self._state
        refs = {*state.desired, *state.actual, *state.makers, *state.nearby_claims}
        for each in find_references(state.target.kind, state.desired[state.target]):
            refs.add(Ref(each.kind, each.name, each.namespace))
        if state.target.kind == k.NAMESPACE:
            with suppress(ForbiddenError):
                refs |= await self._claims_with_copies(state.target.name)
        elif state.target.kind not in k.KINDS and state.target.namespace:
            with suppress(ForbiddenError):
                found = await self._claims_with_copies(state.target.namespace)
                refs |= {ref for ref in found if has_name_part(ref.name, state.target.name)}
        claims = sorted((ref for ref in refs if ref.kind == k.PERSISTENT_VOLUME_CLAIM), key=str)
        with suppress(ForbiddenError):
            await run_concurrently(claims, self._read_other_copies)

    async def describe_copies_in(self, namespace: str) -> str:
        """Return a sentence for each deleted PVC of a namespace whose data still exists."""
        with suppress(ForbiddenError):
            await run_concurrently(
                await self._claims_with_copies(namespace), self._read_other_copies
            )
        plan = UndoPlan(self._state, other_copies=self._state.other_copies)
        return "".join(f"\n{each}" for each in describe_other_copies(plan))

    async def _claims_with_copies(self, namespace: str) -> set[Ref]:
        names = {r.name for r in await self._reader.objects(k.PERSISTENT_VOLUME_CLAIM, namespace)}
        for volume in (await self._reader.objects(k.PERSISTENT_VOLUME, "")).values():
            if (holder := volume["spec"].get("claimRef", {})).get("namespace") == namespace:
                names.add(holder["name"])

        async def ask(node: str) -> None:
            listed = await self._list_kept(namespace, node)
            names.update([each.claim for each in listed if each.may_return])

        await run_concurrently(await self._keeping_nodes(), ask)
        return {Ref(k.PERSISTENT_VOLUME_CLAIM, name, namespace) for name in names}

    async def _read_other_copies(self, ref: Ref) -> None:
        state = self._state
        if not (deleted := await self._deleted_versions(ref)):
            return
        actual = await self._reader.get(ref)
        for index, claim in enumerate(deleted):
            later = [*deleted[index + 1 :], *([actual] if actual else [])]
            heirs = (each for each in later if pvc_data_source.has_files_of(each, claim))
            is_passed_on = any(map(pvc_data_source.had_volume, heirs))
            if is_passed_on or DISPLACED in annotations_of(claim) or is_generated(ref, claim):
                continue
            found = state.claims.get(ref)
            if found is None or uid_of(found.claim) != uid_of(claim):
                found = await self._find_data(ref, claim)
            if found.volume and DISPLACED in annotations_of(found.volume):
                continue
            copy = pvc_data_source.data_source(ref, found, has_backups=True)
            if isinstance(copy, pvc_data_source.BackupSource) and any(
                pvc_data_source.has_backup_of(each, claim) for each in later
            ):
                continue
            if isinstance(copy, DataCopy):
                first, time = await self._first_deletion(ref, claim)
                command = undo_command_line(first, time)
                state.other_copies.append(OtherCopy(ref, uid_of(claim), time, copy, command))

    async def _first_deletion(self, ref: Ref, claim: Json) -> tuple[Ref, float]:
        """Return the object whose undo brings a deleted PVC back, and the time to go back to."""
        own = [each for each in await self._claim_changes(ref) if each.uid == uid_of(claim)]
        first = ref
        time = time_just_before(last_deletion(own) or own[-1])
        reference = controller_of(claim)
        owner = self._reader.owner_ref(ref, reference) if reference else None
        for parent in filter(None, (owner, Ref(k.NAMESPACE, ref.namespace))):
            with suppress(ForbiddenError):
                changes = [e for e in await self._reader.changes(parent) if e.time < own[-1].time]
                deletion = last_deletion(changes)
                if deletion and deletion.time > own[0].time and not deletion.owner:
                    first, time = parent, min(time, time_just_before(deletion))
        return first, time
