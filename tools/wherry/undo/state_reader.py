"""Reads the history and the present objects for an undo, with the caller's own rights."""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from wherry.api import Json
from wherry.api import kinds as k
from wherry.api.errors import (
    ConfigError,
    ForbiddenError,
    InternalError,
    MethodNotAllowedError,
    NotFoundError,
)
from wherry.api.history import Change, Span, parse_moment
from wherry.api.kinds import Kind
from wherry.api.objects import fence
from wherry.api.volumes.backup import BACKUP_TASK
from wherry.apiserver.bodies.patch import merge_patch
from wherry.client import history
from wherry.client.rest import RestApi
from wherry.control.explanation import Ref
from wherry.explain.history_format import format_moment
from wherry.explain.observe.change_history import is_deletion
from wherry.explain.observe.deleted_objects import last_deletion
from wherry.undo import target_change, volume_deletion
from wherry.undo.companions import CompanionReader
from wherry.undo.indirect_deletions import TERMINATING_S, IndirectDeletionReader
from wherry.undo.object_reader import ObjectReader, run_concurrently
from wherry.undo.pvc_reader import ClaimReader
from wherry.undo.readiness import WORKLOADS, uses_any, was_ready
from wherry.undo.report import deletion_burst_hint, undo_command_line
from wherry.undo.risky_steps import BINDINGS, restricts_namespace, subject_user_name
from wherry.undo.state_plan_types import Objects, UndoState
from wherry.undo.user_written_fields import (
    TRANSIENT,
    WITH_CONTENT,
    controller_of,
    crd_kind,
    is_being_replaced,
    is_generated,
    is_terminating,
    lasting_finalizers,
    may_hold_state,
    mutable_fields,
    patch_between,
    uid_of,
)

_BURST_SEARCH_S: Final = 3600.0
_CHANGING: Final = (k.SECRET, k.JOB, k.POD)
"""Kinds whose last version decides: was the password replaced, has it run?"""


async def read_undo_state(
    api: RestApi, target: Ref, when: str, say: Callable[[str], None]
) -> UndoState:
    """Read all that a plan needs, except the values of Secrets.

    Args:
        api: The cluster.
        target: The object to undo.
        when: The text of `--to`; "" takes back the last change.
        say: Prints a line of progress.

    Raises:
        WherryError: the history does not have what is needed, or the user may not read it.
    """
    if target.kind.qualified in TRANSIENT:
        raise ConfigError(f"{target.kind.qualified} are records or requests, and cannot be undone")
    await history.required_span(api)
    try:
        return await _UndoStateReader(api, target, say).read(when)
    except ForbiddenError as error:
        if target.kind not in WITH_CONTENT:
            raise
        raise ConfigError(
            f"undoing a {target.kind.kind} needs permission to list every kind in the whole "
            f"cluster. Undo its objects one by one, or ask an administrator: {error}"
        ) from error


class _UndoStateReader:
    def __init__(self, api: RestApi, target: Ref, say: Callable[[str], None]) -> None:
        self._api = api
        self._target = target
        self._say = say
        self._reader = ObjectReader(api, say)
        self._situation = UndoState(target=target, time=0, now=0)
        self._indirect = IndirectDeletionReader(self._reader, self._situation)
        self._companions = CompanionReader(self._reader, self._indirect, self._situation)
        self._claims = ClaimReader(self._reader, self._situation)

    async def read(self, when: str) -> UndoState:
        api = self._api
        target = self._target
        situation = self._situation
        actual = await self._get_when_settled()
        home_changes = await self._read_namespace_changes()
        changes = home_changes if target.kind == k.NAMESPACE else await self._reader.changes(target)
        span = await history.required_span(api)
        target_change.check_history_current(span)
        situation.now = span.now
        self._reader.kinds[target.kind.qualified] = target.kind
        for each in await history.served(api):
            self._reader.kinds.setdefault(each.kind.qualified, each.kind)
        situation.has_backups = BACKUP_TASK.qualified in self._reader.kinds
        pruned: list[Ref] = []
        if when:
            situation.time = parse_moment(when, span.now)
        else:
            cause = situation.cause = await self._find_change_to_undo(changes, span)
            situation.time = target_change.time_just_before(cause)
            situation.passed_over = target_change.passed_over(target, changes, cause)
            if is_deletion(cause):
                pruned = await self._indirect.read_prune(cause)
        situation.desired[target] = await self._get_desired(actual)
        if actual:
            situation.actual[target] = actual
        self._note_successor(home_changes)
        await self._read_scope(changes, span, pruned)
        situation.burst = [
            each
            for each in situation.burst
            if self._reader.changed_ref(each) not in situation.desired
        ]
        await run_concurrently(list(situation.desired), self._read_details)
        await self._companions.read_written_by_pods()
        await self._companions.read_revocation()
        await self._claims.read_other_copies()
        objects = (situation.desired | situation.actual).items()
        namespaces = {volume_deletion.storage_namespace(*each) for each in objects} - {""}
        await run_concurrently(sorted(namespaces), self._read_storage)
        return situation

    async def _read_namespace_changes(self) -> list[Change]:
        """Return the changes of the target's namespace, and open the past of its predecessors.

        A user who may not see that the namespace is a new one does not get their objects.
        """
        target = self._target
        if target.kind == k.NAMESPACE:
            self._reader.former = "yes"
            return await self._reader.changes(target)
        changes: list[Change] = []
        if target.namespace:
            with suppress(ForbiddenError):
                changes = await self._reader.changes(Ref(k.NAMESPACE, target.namespace))
        if last_deletion(changes):
            self._reader.former = "if allowed"
        return changes

    def _note_successor(self, home_changes: Sequence[Change]) -> None:
        situation = self._situation
        later = [each for each in home_changes if each.time > situation.time]
        situation.is_new_namespace = last_deletion(later) is not None
        created = (each for each in later if each.type == "ADDED" and situation.is_new_namespace)
        strangers = (each for each in created if not each.manager.startswith(target_change.MANAGER))
        situation.successor = next(strangers, None)

    async def _read_scope(self, changes: Sequence[Change], span: Span, pruned: list[Ref]) -> None:
        """Add the other objects that the undo concerns, and note which of them were ready."""
        target = self._target
        situation = self._situation
        if situation.cause is None or is_deletion(situation.cause):
            if target.kind == k.NAMESPACE:
                await self._read_namespace(changes)
            elif target.kind == k.CUSTOM_RESOURCE_DEFINITION:
                await self._read_custom_objects(changes, span)
            await self._indirect.add(pruned)
            await self._indirect.add(await self._indirect.read_finalized([target, *pruned]))
        await self._companions.read_deleted_with()
        namespaces = {ref.namespace for ref in situation.desired if ref.namespace}
        if target.kind == k.NAMESPACE:
            namespaces.discard(target.name)
        elif target.kind not in k.KINDS and not target.namespace:
            namespaces.add("")
        for namespace in sorted(namespaces):
            await self._indirect.read_dependents(namespace)
        if target.kind == k.NETWORK_POLICY:
            situation.actual |= await self._reader.objects(target.kind, target.namespace)
        past = situation.desired | await self._read_workloads()
        past[target] = await self._reader.get(target, situation.time) or past[target]
        for ref, obj in past.items():
            # Pods and ReplicaSets come back under other names.
            has_own_name = ref.kind in WORKLOADS or not is_generated(ref, obj)
            if has_own_name and was_ready(ref.kind, obj):
                situation.were_ready[ref] = obj

    async def _read_workloads(self) -> Objects:
        """Return the past versions of the workloads that the undo concerns.

        Those are the workloads that the target has made, and those that still exist and use a
        desired object.
        """
        situation = self._situation
        namespace = self._target.namespace
        found = Objects()
        for kind in WORKLOADS if namespace else ():
            with suppress(ForbiddenError):
                listed = await self._reader.objects(kind, namespace, situation.time)
                for ref, obj in listed.items():
                    is_made = self._target in await self._indirect.makers(ref, obj)
                    uses = uses_any(ref, obj, situation.desired)
                    if is_made or (uses and await self._reader.get(ref)):
                        found[ref] = obj
        return found

    async def _read_storage(self, namespace: str) -> None:
        situation = self._situation
        try:
            situation.storage.update(
                await self._reader.objects(k.PERSISTENT_VOLUME_CLAIM, namespace)
            )
        except ForbiddenError:
            situation.unread_storage.add(namespace)
        with suppress(ForbiddenError):
            situation.storage.update(await self._reader.objects(k.STATEFUL_SET, namespace))

    async def _get_when_settled(self) -> Json | None:
        """Return the target; wait until a namespace or definition that is being deleted is gone."""
        target = self._target
        if target.namespace and target.kind.namespaced:
            with suppress(ForbiddenError):
                home = Ref(k.NAMESPACE, target.namespace)
                if (found := await self._reader.get(home)) is None or is_terminating(found):
                    raise ConfigError(
                        f"there is no {home}. If it was deleted: {undo_command_line(home)}"
                    )
        waited_s = 0
        while (actual := await self._reader.get(target)) and is_terminating(actual):
            if is_being_replaced(actual):
                break
            if target.kind not in WITH_CONTENT or waited_s == TERMINATING_S:
                raise ConfigError(_terminating_message(target, actual))
            if not waited_s:
                self._say(f"waiting until the deletion of {target} has finished")
            await asyncio.sleep(1)
            waited_s += 1
        return actual

    async def _find_change_to_undo(self, changes: Sequence[Change], span: Span) -> Change:
        target = self._target
        situation = self._situation
        cause = target_change.change_to_undo(target, changes)
        if target.kind == k.NAMESPACE:
            is_deleted = cause is not None and is_deletion(cause)
            end = target_change.time_just_before(cause) if cause and is_deleted else span.now
            begin = end - (5 * target_change.BURST_S if is_deleted else _BURST_SEARCH_S)
            namespace = "" if is_deleted else target.name  # a former one's list is closed
            found = await self._reader.timeline(namespace, begin, end)
            burst = target_change.last_deletion_burst(found, target.name)
            if burst and (not is_deleted or end - burst[-1].time < target_change.BURST_S):
                situation.burst = burst
        if cause is not None:
            cause = await self._companions.find_costly_edit(changes, cause) or cause
            target_change.check_not_in_gap(target, cause, span)
            return cause
        begins = format_moment(span.trimmed.get(target.namespace, span.since), None)
        begins += ", or when you got the right to list that kind"
        if not changes:
            place = f" in namespace {target.namespace}" if target.namespace else ""
            raise NotFoundError(f"{target}{place} is not in the history, which begins at {begins}")
        text = f"no user has changed or deleted {target} in the history, which begins at {begins}"
        if situation.burst:
            text += f". {deletion_burst_hint(target, situation.burst)}"
        elif target.kind == k.NAMESPACE:
            text += f". For its objects, give --to a time from 'wherry history -n {target.name}'"
        elif not changes[-1].found:
            text += ". An undo deletes nothing: 'kubectl delete' reverts a creation"
        if namespace := target.name if target.kind == k.NAMESPACE else target.namespace:
            text += await self._claims.describe_copies_in(namespace)
        raise ConfigError(text)

    async def _get_desired(self, actual: Json | None) -> Json:
        target = self._target
        cause = self._situation.cause
        time = self._situation.time
        then = await self._reader.get(target, time)
        if then is None or (is_terminating(then) and target.kind != k.PERSISTENT_VOLUME_CLAIM):
            state = "was being deleted" if then else "did not exist"
            where = f" -n {target.namespace}" if target.namespace else ""
            raise ConfigError(
                f"{target} {state} at {format_moment(time, None)}: choose a time from "
                f"'wherry history {target}{where}'"
            )
        is_lost = actual is None or uid_of(actual) != uid_of(then)
        if is_generated(target, then) and not (is_lost and may_hold_state(target, then)):
            owner = controller_of(then)
            maker = f"{owner['kind'].lower()}/{owner['name']}" if owner else "a controller"
            raise ConfigError(f"{maker} manages {target}, so undo the change there")
        if target.kind == k.PERSISTENT_VOLUME and not actual:
            # Its owner may have saved the data by setting Retain while it was being deleted.
            last = target_change.object_of_change((await self._reader.changes(target))[-1])["spec"]
            if last.get("persistentVolumeReclaimPolicy") == "Retain":
                then["spec"]["persistentVolumeReclaimPolicy"] = "Retain"
        if not cause or not actual or is_deletion(cause):
            return then
        present = lasting_finalizers(actual)
        left = lasting_finalizers(target_change.object_of_change(cause))
        self._situation.lost_finalizers = [
            each for each in lasting_finalizers(then) if each not in (*present, *left)
        ]
        if target.kind == k.SECRET:
            return then
        # Only that change is taken back: what controllers have written since, stays.
        after = await self._reader.get(target, cause.time) or actual
        back = patch_between(mutable_fields(target.kind, after), mutable_fields(target.kind, then))
        kept = {
            name: then["metadata"].get(name, []) for name in ("managedFields", "ownerReferences")
        }
        desired: Json = merge_patch(merge_patch(actual, back), {"metadata": kept})
        return desired

    async def _read_namespace(self, changes: Sequence[Change]) -> None:
        situation = self._situation
        name = self._target.name
        definitions = await self._reader.objects(k.CUSTOM_RESOURCE_DEFINITION, "", situation.time)
        deleted = {
            crd_kind(crd): ref
            for ref, crd in definitions.items()
            if ref.name not in self._reader.kinds
        }
        self._reader.kinds |= {kind.qualified: kind for kind in deleted}
        kinds = [
            e for e in self._reader.kinds.values() if e.namespaced and e.qualified not in TRANSIENT
        ]

        async def read_kind(kind: Kind) -> None:
            with suppress(NotFoundError, MethodNotAllowedError):  # the history does not record it
                found = await self._reader.objects(kind, name, situation.time)
                if kind not in deleted:
                    situation.actual.update(await self._reader.objects(kind, name))
                elif found:
                    situation.desired[deleted[kind]] = definitions[deleted[kind]]
                situation.desired.update(found)

        stored = {ref.name: (ref, crd_kind(crd)) for ref, crd in definitions.items()}

        async def read_any_version(kind: Kind) -> None:
            """A conversion webhook may be down, and the stored version needs none."""
            if kind.qualified not in stored:
                return await read_kind(kind)
            definition, fallback = stored[kind.qualified]
            for version in dict.fromkeys((kind, fallback)):
                try:
                    await read_kind(version)
                except InternalError as error:
                    situation.unreadable[definition] = str(error)
                else:
                    situation.unreadable.pop(definition, None)
                    self._reader.kinds[kind.qualified] = version
                    break
            return None

        await run_concurrently(kinds, read_any_version)
        later = [each for each in changes if each.time > situation.time]
        if (deletion := last_deletion(later)) is None:
            return
        created = [each for each in later if each.type == "ADDED"]
        await self._read_rewritten_objects(
            name, [each for each in created if each.time > deletion.time]
        )
        if not (situation.successor or deletion.found):
            await self._read_deletion_baseline(target_change.time_just_before(deletion), kinds)

    async def _read_deletion_baseline(self, time: float, kinds: Sequence[Kind]) -> None:
        """Read what the namespace had when its deletion began, as the baseline for consents."""
        situation = self._situation
        target = self._target
        found = dict(situation.desired) if situation.cause else {}

        async def read_kind(kind: Kind) -> None:
            if restricts_namespace(Ref(kind, "")) or kind in (k.ROLE, k.ROLE_BINDING, k.SECRET):
                found.update(await self._reader.objects(kind, target.name, time))

        if situation.cause is None:
            found[target] = await self._reader.get(target, time) or situation.desired[target]
            await run_concurrently(kinds, read_kind)
        for ref, obj in found.items():
            if ref not in situation.rewritten and not is_terminating(obj):
                situation.deleted_with[ref] = obj
                if restricts_namespace(ref):  # it was created since that time, so it stays
                    situation.desired.setdefault(ref, obj)
        # The Namespace itself is not in its own list of changes.
        if actual := situation.actual.get(target):
            changes = await self._reader.changes(target)
            own = [each for each in changes if each.uid == actual["metadata"]["uid"]]
            if any(each.type == "MODIFIED" and target_change.is_by_user(each) for each in own):
                situation.deleted_with.pop(target, None)

    async def _read_custom_objects(self, changes: Sequence[Change], span: Span) -> None:
        situation = self._situation
        target = self._target
        kind = self._reader.kinds.get(target.name) or crd_kind(situation.desired[target])
        for namespace, begins in span.trimmed.items():
            if kind.namespaced and begins > situation.time:
                raise ConfigError(
                    f"the history of namespace {namespace} begins at "
                    f"{format_moment(begins, None)}, so its objects of that time are unknown. "
                    "Another master may have them"
                )
        found = await self._reader.objects(kind, "", situation.time)
        if target.name in self._reader.kinds:
            situation.actual |= await self._reader.objects(kind, "")
        self._reader.kinds[target.name] = kind
        situation.desired |= found
        for namespace in sorted({ref.namespace for ref in found} - {""}):
            if not await self._indirect.is_same_namespace(namespace):  # it has another owner
                for ref in (each for each in found if each.namespace == namespace):
                    del situation.desired[ref]
                situation.closed.append(Ref(k.NAMESPACE, namespace))
        await self._read_rewritten_objects(
            "", [each for each in changes if each.time > situation.time and each.type == "ADDED"]
        )

    async def _read_rewritten_objects(self, namespace: str, creations: Sequence[Change]) -> None:
        if not creations:
            return
        by_object = defaultdict[Ref, list[Change]](list)
        timeline = await self._reader.timeline(namespace, creations[-1].time + 1e-6)
        if self._target.kind == k.NAMESPACE:
            self._situation.later_burst = target_change.deletions_after_undo(timeline, namespace)
        for change in timeline:
            if (ref := self._reader.changed_ref(change)) and ref != self._target:
                by_object[ref].append(change)
        for ref, changes in by_object.items():
            if verb := target_change.rewritten_how(changes):
                self._situation.rewritten[ref] = verb

    async def _read_details(self, ref: Ref) -> None:
        situation = self._situation
        desired = situation.desired[ref]
        actual = situation.actual.get(ref)
        if is_generated(ref, desired) and ref != self._target:
            return
        if actual and ref != self._target and await self._is_changed_by_controllers(ref, actual):
            situation.desired[ref] = actual
            return
        if ref.kind in _CHANGING and not (actual or self._is_last_version(ref)):
            changes = await self._reader.changes(ref, since=situation.time)
            own = [each for each in changes if each.uid == desired["metadata"]["uid"]]
            if ref.kind == k.SECRET:
                own = [each for each in changes if not is_deletion(each)]
            elif ref.kind == k.POD:  # a deletion makes a running pod fail
                own = [
                    each for each in own if not is_terminating(target_change.object_of_change(each))
                ]
            if own:
                situation.last[ref] = target_change.object_of_change(own[-1])
        if ref.kind == k.PERSISTENT_VOLUME_CLAIM:
            await self._read_claim(ref)
        for reference in desired["metadata"].get("ownerReferences", ()):
            await self._read_owner(ref, reference)
        if ref.kind in BINDINGS:
            for obj in (desired, situation.deleted_with.get(ref, {})):
                for user in set(map(subject_user_name, obj.get("subjects", ()))) - {""}:
                    await self._check_user_removed(user)

    async def _is_changed_by_controllers(self, ref: Ref, actual: Json) -> bool:
        """Tell whether only controllers, such as an autoscaler, have changed an object since."""
        time = self._situation.time
        desired = self._situation.desired[ref]
        old = desired["metadata"]
        new = actual["metadata"]
        if old["uid"] != new["uid"] or old["resourceVersion"] == new["resourceVersion"]:
            return False
        if mutable_fields(ref.kind, desired) == mutable_fields(ref.kind, actual) or is_terminating(
            actual
        ):
            return False
        later = [each for each in await self._reader.changes(ref, since=time) if each.time > time]
        if any(target_change.is_by_user(e) or e.manager == target_change.MANAGER for e in later):
            return False
        self._situation.by_controllers[ref] = [e for e in later if e.subresource != "status"]
        return True

    def _is_last_version(self, ref: Ref) -> bool:
        """Tell whether the desired version is known to be the last, which saves a request."""
        return bool(self._situation.cause) and ref in self._situation.deleted_with

    async def _read_claim(self, ref: Ref) -> None:
        situation = self._situation
        desired = self._situation.desired[ref]
        situation.makers[ref] = await self._indirect.makers(ref, desired)
        await self._claims.read(ref)
        reference = controller_of(desired)
        owner = self._reader.owner_ref(ref, reference) if reference else None
        if reference and owner and owner.kind not in k.KINDS:
            with suppress(ForbiddenError, InternalError):
                if (now := await self._reader.get(owner)) and uid_of(now) != reference["uid"]:
                    situation.operator_objects[ref] = owner, now

    async def _read_owner(self, ref: Ref, reference: Json) -> None:
        situation = self._situation
        owner = self._reader.owner_ref(ref, reference)
        if owner is None or reference["uid"] in situation.owners:
            return
        if (ref.kind, owner.kind) == (k.PERSISTENT_VOLUME_CLAIM, k.POD):
            return  # the next pod of that name would take the PVC with it
        returns = owner in situation.desired and not is_generated(owner, situation.desired[owner])
        with suppress(ForbiddenError, InternalError):
            found = situation.actual.get(owner) if returns else await self._reader.get(owner)
            if found and is_terminating(found) and not is_being_replaced(found):
                return  # the garbage collector would delete the object with it
            if returns or found:
                situation.owners[reference["uid"]] = owner

    async def _check_user_removed(self, name: str) -> None:
        """Note a user as removed, unless the account of that time is known to exist still."""
        account = Ref(k.SERVICE_ACCOUNT, name, fence.USERS)
        with suppress(ForbiddenError):
            now = await self._reader.get(account)
            then = await self._reader.get(account, self._situation.time)
            if now and then and now["metadata"]["uid"] == then["metadata"]["uid"]:
                return
        self._situation.removed_users.add(name)


def _terminating_message(target: Ref, actual: Json) -> str:
    text = f"{target} is still being deleted, and a deletion cannot be stopped"
    spec = actual.get("spec", {})
    keep = """kubectl patch pv {} -p '{{"spec":{{"persistentVolumeReclaimPolicy":"Retain"}}}}'"""
    if target.kind == k.PERSISTENT_VOLUME_CLAIM and (volume := spec.get("volumeName")):
        return (
            f"{text}. Its data is there while its pods run. To keep it, first run: "
            f"{keep.format(volume)}. Then scale its pods to 0, and run this command again"
        )
    if target.kind == k.PERSISTENT_VOLUME and (holder := spec.get("claimRef")):
        claim = Ref(k.PERSISTENT_VOLUME_CLAIM, holder["name"], holder["namespace"])
        policy = "Its reclaim policy is Retain, so the data stays"
        if spec.get("persistentVolumeReclaimPolicy") != "Retain":
            policy = (
                f"The data would be deleted with the PVC, so first run: {keep.format(target.name)}"
            )
        return (
            f"{text}. It works as before while {claim} in {claim.namespace} exists. {policy}. "
            "Then scale the PVC's pods to 0, delete the PVC, and run this command again, "
            f"followed by: {undo_command_line(claim)}"
        )
    where = f" -n {target.namespace}" if target.namespace else ""
    return f"{text}. 'wherry why {target}{where}' says what holds it; then run this command again"
