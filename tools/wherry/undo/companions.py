"""Finds the state that belongs to an object although no ownerReference or finalizer says so.

    an operator's object   its StatefulSets, PVCs and Secrets carry its name, and were written by
                           its operator or deleted soon after it
    any deleted object     the PVCs and Secrets that it uses, if they were deleted with it
    a PVC                  the ConfigMaps and Endpoints that its pods have made anew, in which
                           Patroni for one notes the identity of its database
    a Node                 the record that has revoked its certificates

Other PVCs and Secrets that were deleted around that time are only named, with their commands.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from wherry.api import Json
from wherry.api import kinds as k
from wherry.api.errors import ForbiddenError
from wherry.api.history import Change
from wherry.control.explanation import Ref
from wherry.pki import node_record
from wherry.undo import target_change
from wherry.undo.indirect_deletions import IndirectDeletionReader
from wherry.undo.object_reader import ObjectReader
from wherry.undo.readiness import uses_any
from wherry.undo.report import undo_command_line
from wherry.undo.state_plan_types import Objects, UndoState
from wherry.undo.target_change import BURST_S, is_by_user
from wherry.undo.user_written_fields import WITH_CONTENT, controller_of, is_generated, uid_of

_WITH_DATA: Final = (k.PERSISTENT_VOLUME_CLAIM, k.SECRET)
_OF_OPERATORS: Final = (k.STATEFUL_SET, *_WITH_DATA, k.CONFIG_MAP)
_AFTER_S: Final = 5 * BURST_S
"""An operator may wait for its pods to end before it deletes their PVCs."""


def carries_name(ref: Ref, obj: Json, name: str) -> bool:
    """Tell whether a label of an object is `name`, or its own name has that between `-` or `.`."""
    return (
        target_change.has_name_part(ref.name, name)
        or name in obj["metadata"].get("labels", {}).values()
    )


def likeliest_parent(ref: Ref, obj: Json, parents: Sequence[Ref]) -> Ref | None:
    """Return the one of `parents` whose name an object carries, or None.

    If several names fit, one that is also the value of a label wins, and then the longest. So
    `data-pg-2-0` belongs to `pg` if a label says so, and otherwise to `pg-2`.
    """
    labels = obj["metadata"].get("labels", {}).values()
    named = [each for each in parents if carries_name(ref, obj, each.name)]
    return max(named, key=lambda each: (each.name in labels, len(each.name)), default=None)


def is_written_by_operator(obj: Json, parent: Json) -> bool:
    """Tell whether a program that has written the status of `parent` has written `obj` too."""
    entries = parent["metadata"].get("managedFields", ())
    operators = {e.get("manager") for e in entries if "f:status" in e.get("fieldsV1", {})}
    return any(e.get("manager") in operators for e in obj["metadata"].get("managedFields", ()))


class CompanionReader:
    """Adds to an `UndoState` the objects that belong to the desired ones."""

    def __init__(
        self, reader: ObjectReader, indirect: IndirectDeletionReader, state: UndoState
    ) -> None:
        self._reader = reader
        self._indirect = indirect
        self._state = state
        self._deletions: dict[Ref, Change] = {}

    async def find_costly_edit(self, changes: Sequence[Change], last: Change) -> Change | None:
        """Return the target's edit that has cost a PVC, if `last` has only reverted that edit.

        To take back `last` would repeat the mistake, and leave the PVC's files where they are.
        """
        target = self._state.target
        if target.kind in k.KINDS or not (
            edit := target_change.reverted_edit(target, changes, last)
        ):
            return None
        with suppress(ForbiddenError):
            end = min(edit.time + _AFTER_S, self._state.now)
            since = await self._reader.timeline(target.namespace, edit.time, end)
            if any(target_change.deletes_claim_of(each, target.name) for each in since):
                return edit
        return None

    async def read_deleted_with(self) -> None:
        """Add what has gone with the target or its custom objects, and name the rest."""
        state = self._state
        target = self._state.target
        gone = {
            ref: obj
            for ref, obj in state.desired.items()
            if ref == target or ref.kind not in k.KINDS
            if ref not in state.actual or uid_of(state.actual[ref]) != uid_of(obj)
        }
        parents = {ref: obj for ref, obj in gone.items() if ref.kind not in k.KINDS}
        if target.kind not in k.KINDS:  # an operator also deletes PVCs for an edit
            parents[target] = state.desired[target]
        is_single = target in gone and target.namespace and target.kind not in WITH_CONTENT
        if not (parents or is_single):
            return
        await self._read_deletions()
        for namespace in sorted({ref.namespace for ref in parents} - {""}):
            own = {ref: obj for ref, obj in parents.items() if ref.namespace == namespace}
            await self._read_operators_state(namespace, own)
        if is_single:
            used = [r for r in self._deletions if uses_any(target, gone[target], [r])]
            await self._indirect.add([ref for ref in used if ref.kind in _WITH_DATA])
            await self._name_the_rest()

    async def _read_deletions(self) -> None:
        """Read who has begun to delete what, shortly before and after the state's time."""
        state = self._state
        begin = state.time - BURST_S
        end = min(state.time + _AFTER_S, state.now)
        namespace = "" if state.is_new_namespace else state.target.namespace
        with suppress(ForbiddenError):
            for change in await self._reader.timeline(namespace, begin, end):
                ref = self._reader.changed_ref(change)
                is_deletion = target_change.begins_deletion(change)
                if ref and ref.kind in _OF_OPERATORS and is_deletion and is_by_user(change):
                    self._deletions[ref] = change

    async def _read_operators_state(self, namespace: str, parents: Objects) -> None:
        time = self._state.time
        peers = list(parents)
        for kind in {ref.kind for ref in parents}:
            with suppress(ForbiddenError):
                peers += await self._reader.objects(kind, namespace, time)
        for kind in _OF_OPERATORS:
            with suppress(ForbiddenError):
                for ref, obj in (await self._reader.objects(kind, namespace, time)).items():
                    parent = None if controller_of(obj) else likeliest_parent(ref, obj, peers)
                    if parent is None or parent not in parents:
                        continue
                    deletion = self._deletions.get(ref)
                    went_too = deletion is not None and deletion.time >= time
                    if went_too or is_written_by_operator(obj, parents[parent]):
                        self._indirect.unowned[ref] = {parent: parents[parent]}
                        if ref not in self._state.desired and await self._indirect.is_deleted(
                            ref, obj
                        ):
                            await self._indirect.add([ref])

    async def _name_the_rest(self) -> None:
        state = self._state
        for ref, deletion in self._deletions.items():
            if ref.namespace != state.target.namespace or ref in state.desired:
                continue
            if ref.kind == k.PERSISTENT_VOLUME_CLAIM:
                state.nearby_claims.add(ref)
            elif ref.kind == k.SECRET and not deletion.owner:
                with suppress(ForbiddenError):
                    changes = await self._reader.changes(ref, deletion.time)
                    if not any(e.manager.startswith(target_change.MANAGER) for e in changes):
                        state.nearby_secrets[ref] = undo_command_line(ref)

    async def read_revocation(self) -> None:
        """Add the record of a deleted Node, without the mark that keeps its machine out."""
        state = self._state
        if state.target.kind != k.NODE or not state.desired.get(state.target):
            return
        ref = Ref(k.CONFIG_MAP, node_record.record_name(state.target.name), node_record.NAMESPACE)
        record = await self._reader.get(ref)
        if record and node_record.REMOVED in record.get("data", {}):
            data = {key: text for key, text in record["data"].items() if key != node_record.REMOVED}
            meta = record["metadata"] | {"resourceVersion": "0"}  # it is no stored version
            state.actual[ref] = record
            state.desired[ref] = record | {"metadata": meta, "data": data}

    async def read_written_by_pods(self) -> None:
        """Add the ConfigMaps and Endpoints that the pods of a deleted PVC have made anew."""
        state = self._state
        claims = list(state.claims)
        for namespace in sorted({ref.namespace for ref in claims}):
            with suppress(ForbiddenError):
                accounts = await self._accounts_of(namespace, claims)
                for kind in (k.CONFIG_MAP, k.ENDPOINTS) if accounts else ():
                    present = await self._reader.objects(kind, namespace)
                    for ref, obj in (
                        await self._reader.objects(kind, namespace, state.time)
                    ).items():
                        is_new = ref in present and uid_of(present[ref]) != uid_of(obj)
                        if is_new and not is_generated(ref, obj):
                            await self._add_if_made_by(ref, present[ref], accounts)

    async def _accounts_of(self, namespace: str, claims: Sequence[Ref]) -> dict[str, set[Ref]]:
        """Return the PVCs by the users that their pods are, now or at the state's time."""
        found: dict[str, set[Ref]] = {}
        for time in (self._state.time, None):
            for ref, pod in (await self._reader.objects(k.POD, namespace, time)).items():
                account = pod["spec"].get("serviceAccountName", "default")
                for claim in (each for each in claims if uses_any(ref, pod, [each])):
                    found.setdefault(f"system:serviceaccount:{namespace}:{account}", set()).add(
                        claim
                    )
        return found

    async def _add_if_made_by(self, ref: Ref, actual: Json, accounts: dict[str, set[Ref]]) -> None:
        state = self._state
        changes = await self._reader.changes(ref, state.time)
        own = [each for each in changes if each.uid == uid_of(actual)]
        if not own or any(each.manager.startswith(target_change.MANAGER) for each in own):
            return
        if ref != state.target and (claims := accounts.get(own[0].impersonated or own[0].user)):
            state.written_by_pods[ref] = tuple(sorted(claims, key=str))
            state.desired[ref] = await self._reader.get(ref, state.time) or actual
            state.actual[ref] = actual
