"""Reads the history and the present objects for an undo, with the caller's own rights."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final, TypeVar
from urllib.parse import quote, urlencode

import orjson

from wherry.api import Json
from wherry.api import kinds as k
from wherry.api.errors import (
    ConfigError,
    ForbiddenError,
    MethodNotAllowedError,
    NotFoundError,
    WherryError,
)
from wherry.api.history import FORMER, Change, Span, parse_moment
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
from wherry.undo import pvc_data_source, target_change, volume_deletion
from wherry.undo.report import deletion_burst_hint, undo_command_line
from wherry.undo.risky_steps import BINDINGS, restricts_namespace, subject_user_name
from wherry.undo.state_plan_types import Objects, UndoState
from wherry.undo.user_written_fields import (
    TRANSIENT,
    UNDONE,
    controller_of,
    crd_kind,
    is_generated,
    is_terminating,
    mutable_fields,
    patch_between,
)

T = TypeVar("T")
_AT_ONCE: Final = 8
_TERMINATING_S: Final = 120
_BURST_SEARCH_S: Final = 3600.0
_WITH_CONTENT: Final = (k.NAMESPACE, k.CUSTOM_RESOURCE_DEFINITION)
_DEPENDENTS: Final = (k.SECRET, k.CONFIG_MAP, k.PERSISTENT_VOLUME_CLAIM)
_CHANGING: Final = (k.SECRET, k.PERSISTENT_VOLUME_CLAIM, k.JOB, k.POD)
"""Kinds whose last version decides: was the password replaced, is there a backup, has it run?"""


async def run_concurrently(items: Iterable[T], work: Callable[[T], Awaitable[object]]) -> None:
    """Run `work` for several items at a time, until the first `WherryError`, and raise that.

    Requests that are under way then may end: the outcome of a cancelled write would be unknown.
    """
    waiting, errors = iter(items), list[WherryError]()

    async def worker() -> None:
        for item in waiting:
            if errors:
                return
            try:
                await work(item)
            except WherryError as error:
                errors.append(error)

    async with asyncio.TaskGroup() as group:
        for _ in range(_AT_ONCE):
            group.create_task(worker())
    if errors:
        raise errors[0]


def rest_path(ref: Ref) -> str:
    """Return an object's REST path."""
    return ref.kind.path(quote(ref.namespace, safe=""), quote(ref.name, safe=""))


async def get_object(api: RestApi, ref: Ref, time: float | None = None) -> Json | None:
    """Return an object as it is, or as it was at `time`; None if there is none."""
    path = rest_path(ref) if time is None else history.past_path(rest_path(ref), time)
    with suppress(NotFoundError):
        obj: Json = orjson.loads(await api.request("GET", path))
        return obj
    return None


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
        if target.kind not in _WITH_CONTENT:
            raise
        raise ConfigError(
            f"undoing a {target.kind.kind} needs permission to list every kind in the whole "
            f"cluster. Undo its objects one by one, or ask an administrator: {error}"
        ) from error


class _UndoStateReader:
    def __init__(self, api: RestApi, target: Ref, say: Callable[[str], None]) -> None:
        self._api, self._target, self._say = api, target, say
        self._former = target.kind == k.NAMESPACE
        self._kinds: dict[str, Kind] = {}
        self._situation = UndoState(target=target, time=0, now=0)

    async def read(self, when: str) -> UndoState:
        api, target, situation = self._api, self._target, self._situation
        actual = await self._get_when_settled()
        changes = await self._list_changes(target)
        span = await history.required_span(api)
        target_change.check_history_current(span)
        situation.now = span.now
        if when:
            situation.time = parse_moment(when, span.now)
        else:
            situation.cause = await self._find_change_to_undo(changes, span)
            situation.time = target_change.time_just_before(situation.cause)
        situation.desired[target] = await self._get_desired(actual)
        if actual:
            situation.actual[target] = actual
        for each in await history.served(api):
            self._kinds.setdefault(each.kind.qualified, each.kind)
        if situation.cause is None or is_deletion(situation.cause):
            if target.kind == k.NAMESPACE:
                await self._read_namespace(changes)
            elif target.kind == k.CUSTOM_RESOURCE_DEFINITION:
                await self._read_custom_objects(changes, span)
        if target.kind not in _WITH_CONTENT and target.namespace:
            await self._read_dependents(target.namespace)
        if target.kind == k.NETWORK_POLICY:
            situation.actual |= await self._list(target.kind, target.namespace)
        await run_concurrently(list(situation.desired), self._read_details)
        objects = (situation.desired | situation.actual).items()
        namespaces = {volume_deletion.storage_namespace(*each) for each in objects} - {""}
        await run_concurrently(sorted(namespaces), self._read_storage)
        return situation

    async def _read_storage(self, namespace: str) -> None:
        situation = self._situation
        try:
            situation.storage.update(await self._list(k.PERSISTENT_VOLUME_CLAIM, namespace))
        except ForbiddenError:
            situation.unread_storage.add(namespace)
        with suppress(ForbiddenError):
            situation.storage.update(await self._list(k.STATEFUL_SET, namespace))

    async def _get_when_settled(self) -> Json | None:
        """Return the target; wait until a namespace or definition that is being deleted is gone."""
        target = self._target
        if target.namespace and target.kind.namespaced:
            with suppress(ForbiddenError):
                home = Ref(k.NAMESPACE, target.namespace)
                if (found := await get_object(self._api, home)) is None or is_terminating(found):
                    raise ConfigError(
                        f"there is no {home}. If it was deleted: {undo_command_line(home)}"
                    )
        waited_s = 0
        while (actual := await get_object(self._api, target)) and is_terminating(actual):
            if target.kind not in _WITH_CONTENT or waited_s == _TERMINATING_S:
                raise ConfigError(_terminating_message(target, actual))
            if not waited_s:
                self._say(f"waiting until the deletion of {target} has finished")
            await asyncio.sleep(1)
            waited_s += 1
        return actual

    async def _find_change_to_undo(self, changes: Sequence[Change], span: Span) -> Change:
        target, situation = self._target, self._situation
        cause = target_change.change_to_undo(target, changes)
        if target.kind == k.NAMESPACE:
            is_deleted = cause is not None and is_deletion(cause)
            end = target_change.time_just_before(cause) if cause and is_deleted else span.now
            begin = end - (5 * target_change.BURST_S if is_deleted else _BURST_SEARCH_S)
            namespace = "" if is_deleted else target.name  # a former one's list is closed
            found = history.all_changes(self._api, namespace, since=max(begin, 0), until=end)
            burst = target_change.last_deletion_burst([each async for each in found], target.name)
            if burst and (not is_deleted or end - burst[-1].time < target_change.BURST_S):
                situation.burst = burst
        if cause is not None:
            target_change.check_not_in_gap(target, cause, span)
            return cause
        begins = format_moment(span.trimmed.get(target.namespace, span.since), None)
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
        raise ConfigError(text)

    async def _get_desired(self, actual: Json | None) -> Json:
        target, cause, time = self._target, self._situation.cause, self._situation.time
        then = await get_object(self._api, target, time)
        if then is None or (is_terminating(then) and target.kind != k.PERSISTENT_VOLUME_CLAIM):
            state = "was being deleted" if then else "did not exist"
            where = f" -n {target.namespace}" if target.namespace else ""
            raise ConfigError(
                f"{target} {state} at {format_moment(time, None)}: choose a time from "
                f"'wherry history {target}{where}'"
            )
        if is_generated(target, then):
            owner = controller_of(then)
            maker = f"{owner['kind'].lower()}/{owner['name']}" if owner else "a controller"
            raise ConfigError(f"{maker} manages {target}, so undo the change there")
        if target.kind == k.PERSISTENT_VOLUME and not actual:
            # Its owner may have saved the data by setting Retain while it was being deleted.
            last = target_change.object_of_change((await self._list_changes(target))[-1])["spec"]
            if last.get("persistentVolumeReclaimPolicy") == "Retain":
                then["spec"]["persistentVolumeReclaimPolicy"] = "Retain"
        if not cause or not actual or is_deletion(cause) or target.kind == k.SECRET:
            return then
        # Only that change is taken back: what controllers have written since, stays.
        after = await get_object(self._api, target, cause.time) or actual
        back = patch_between(mutable_fields(target.kind, after), mutable_fields(target.kind, then))
        kept = {
            name: then["metadata"].get(name, []) for name in ("managedFields", "ownerReferences")
        }
        desired: Json = merge_patch(merge_patch(actual, back), {"metadata": kept})
        return desired

    async def _read_namespace(self, changes: Sequence[Change]) -> None:
        situation, name = self._situation, self._target.name
        definitions = await self._list(k.CUSTOM_RESOURCE_DEFINITION, "", situation.time)
        deleted = {
            crd_kind(crd): ref for ref, crd in definitions.items() if ref.name not in self._kinds
        }
        self._kinds |= {kind.qualified: kind for kind in deleted}
        kinds = [e for e in self._kinds.values() if e.namespaced and e.qualified not in TRANSIENT]

        async def read_kind(kind: Kind) -> None:
            with suppress(NotFoundError, MethodNotAllowedError):  # the history does not record it
                found = await self._list(kind, name, situation.time)
                situation.desired.update(found)
                if kind not in deleted:
                    situation.actual.update(await self._list(kind, name))
                elif found:
                    situation.desired[deleted[kind]] = definitions[deleted[kind]]

        await run_concurrently(kinds, read_kind)
        later = [each for each in changes if each.time > situation.time]
        if (deletion := last_deletion(later)) is None:
            return
        created = [each for each in later if each.type == "ADDED"]
        strangers = (each for each in created if not each.manager.startswith(target_change.MANAGER))
        situation.successor = next(strangers, None)
        await self._read_rewritten_objects(
            name, [each for each in created if each.time > deletion.time]
        )
        if not (situation.successor or deletion.found):
            await self._read_deletion_baseline(target_change.time_just_before(deletion), kinds)

    async def _read_deletion_baseline(self, time: float, kinds: Sequence[Kind]) -> None:
        """Read what the namespace had when its deletion began, as the baseline for consents."""
        situation, target = self._situation, self._target
        found = dict(situation.desired) if situation.cause else {}

        async def read_kind(kind: Kind) -> None:
            if restricts_namespace(Ref(kind, "")) or kind in (k.ROLE, k.ROLE_BINDING, k.SECRET):
                found.update(await self._list(kind, target.name, time))

        if situation.cause is None:
            found[target] = await get_object(self._api, target, time) or situation.desired[target]
            await run_concurrently(kinds, read_kind)
        for ref, obj in found.items():
            if ref not in situation.rewritten and not is_terminating(obj):
                situation.deleted_with[ref] = obj
                if restricts_namespace(ref):  # it was created since that time, so it stays
                    situation.desired.setdefault(ref, obj)
        # The Namespace itself is not in its own list of changes.
        if actual := situation.actual.get(target):
            changes = await self._list_changes(target)
            own = [each for each in changes if each.uid == actual["metadata"]["uid"]]
            if any(each.type == "MODIFIED" and target_change.is_by_user(each) for each in own):
                situation.deleted_with.pop(target, None)

    async def _read_custom_objects(self, changes: Sequence[Change], span: Span) -> None:
        situation, target = self._situation, self._target
        kind = self._kinds.get(target.name) or crd_kind(situation.desired[target])
        for namespace, begins in span.trimmed.items():
            if kind.namespaced and begins > situation.time:
                raise ConfigError(
                    f"the history of namespace {namespace} begins at {format_moment(begins, None)}, "
                    "so its objects of that time are unknown. Another master may have them"
                )
        found = await self._list(kind, "", situation.time)
        if target.name in self._kinds:
            situation.actual |= await self._list(kind, "")
        self._kinds[target.name] = kind
        situation.desired |= found
        for namespace in sorted({ref.namespace for ref in found} - {""}):
            home = Ref(k.NAMESPACE, namespace)
            then, now = (
                await get_object(self._api, home, situation.time),
                await get_object(self._api, home),
            )
            if then and now and then["metadata"]["uid"] == now["metadata"]["uid"]:
                await self._read_dependents(namespace)
            else:  # its next owner must not get them
                for ref in (each for each in found if each.namespace == namespace):
                    del situation.desired[ref]
                situation.closed.append(home)
        await self._read_rewritten_objects(
            "", [each for each in changes if each.time > situation.time and each.type == "ADDED"]
        )

    async def _read_rewritten_objects(self, namespace: str, creations: Sequence[Change]) -> None:
        if not creations:
            return
        since = creations[-1].time + 1e-6
        async for change in history.all_changes(self._api, namespace, since=since):
            group = change.api_version.rpartition("/")[0]
            kind = self._kinds.get(f"{change.resource}.{group}" if group else change.resource)
            is_removal = change.type == "DELETED" and change.manager != target_change.MANAGER
            if kind and (is_removal or target_change.is_by_user(change)):
                self._situation.rewritten.add(Ref(kind, change.name, change.namespace))
        self._situation.rewritten.discard(self._target)

    async def _read_dependents(self, namespace: str) -> None:
        """Add the Secrets, ConfigMaps and claims that have gone with the desired objects."""
        situation = self._situation
        owners = {r: obj for r, obj in situation.desired.items() if r.namespace == namespace}
        for kind in _DEPENDENTS:
            with suppress(ForbiddenError):
                then = await self._list(kind, namespace, situation.time)
                for ref, obj in then.items():
                    if not any(
                        pvc_data_source.would_recreate_claim(*owner, ref, obj)
                        for owner in owners.items()
                    ):
                        continue
                    actual = await get_object(self._api, ref)
                    if actual is None or actual["metadata"]["uid"] != obj["metadata"]["uid"]:
                        situation.desired[ref] = obj
                        situation.actual |= {ref: actual} if actual else {}

    async def _read_details(self, ref: Ref) -> None:
        situation = self._situation
        desired, actual = situation.desired[ref], situation.actual.get(ref)
        if is_generated(ref, desired):
            return
        if actual and ref != self._target and await self._is_changed_by_controllers(ref, actual):
            situation.desired[ref] = actual
            return
        is_claim = ref.kind == k.PERSISTENT_VOLUME_CLAIM
        if ref.kind in _CHANGING and (is_claim or not (actual or self._is_last_version(ref))):
            changes = await self._list_changes(ref, since=situation.time)
            own = [each for each in changes if each.uid == desired["metadata"]["uid"]]
            if ref.kind == k.SECRET:
                own = [each for each in changes if not is_deletion(each)]
            elif ref.kind == k.POD:  # a deletion makes a running pod fail
                own = [
                    each for each in own if not is_terminating(target_change.object_of_change(each))
                ]
            if own:
                situation.last[ref] = target_change.object_of_change(own[-1])
        if is_claim:
            await self._read_claim(ref)
        for reference in desired["metadata"].get("ownerReferences", ()):
            await self._read_owner(ref, reference)
        if ref.kind in BINDINGS:
            for obj in (desired, situation.deleted_with.get(ref, {})):
                for user in set(map(subject_user_name, obj.get("subjects", ()))) - {""}:
                    await self._check_user_removed(user)

    async def _is_changed_by_controllers(self, ref: Ref, actual: Json) -> bool:
        """Tell whether only controllers, such as an autoscaler, have changed an object since."""
        time, desired = self._situation.time, self._situation.desired[ref]
        old, new = desired["metadata"], actual["metadata"]
        if old["uid"] != new["uid"] or old["resourceVersion"] == new["resourceVersion"]:
            return False
        if mutable_fields(ref.kind, desired) == mutable_fields(ref.kind, actual) or is_terminating(
            actual
        ):
            return False
        later = (each for each in await self._list_changes(ref, since=time) if each.time > time)
        return not any(
            target_change.is_by_user(e) or e.manager == target_change.MANAGER for e in later
        )

    def _is_last_version(self, ref: Ref) -> bool:
        """Tell whether the desired version is known to be the last, which saves a request."""
        return bool(self._situation.cause) and ref in self._situation.deleted_with

    async def _read_claim(self, ref: Ref) -> None:
        situation = self._situation
        situation.has_backups = BACKUP_TASK.qualified in self._kinds
        claim, actual = situation.last.get(ref, situation.desired[ref]), situation.actual.get(ref)
        is_gone = actual is None or actual["metadata"]["uid"] != claim["metadata"]["uid"]
        if is_gone and (name := claim["spec"].get("volumeName")):
            try:
                situation.volumes[ref] = (
                    await get_object(self._api, Ref(k.PERSISTENT_VOLUME, name)) or {}
                )
            except ForbiddenError:
                situation.volumes[ref] = None
        if actual and UNDONE not in actual["metadata"].get("annotations", {}):
            with suppress(ForbiddenError):
                if await get_object(
                    self._api,
                    Ref(BACKUP_TASK, pvc_data_source.restore_task_name(claim), ref.namespace),
                ):
                    situation.restoring.add(ref)

    async def _read_owner(self, ref: Ref, reference: Json) -> None:
        situation = self._situation
        address = reference["apiVersion"].rpartition("/")[0], reference["kind"]
        kind = next((e for e in self._kinds.values() if (e.group, e.kind) == address), None)
        if kind is None or reference["uid"] in situation.owners:
            return
        owner = Ref(kind, reference["name"], ref.namespace if kind.namespaced else "")
        returns = owner in situation.desired and not is_generated(owner, situation.desired[owner])
        with suppress(ForbiddenError):
            found = situation.actual.get(owner) if returns else await get_object(self._api, owner)
            if found and is_terminating(found):
                return  # the garbage collector would delete the object with it
            if returns or found:
                situation.owners[reference["uid"]] = owner

    async def _check_user_removed(self, name: str) -> None:
        """Note a user as removed, unless the account of that time is known to exist still."""
        account = Ref(k.SERVICE_ACCOUNT, name, fence.USERS)
        with suppress(ForbiddenError):
            now = await get_object(self._api, account)
            then = await get_object(self._api, account, self._situation.time)
            if now and then and now["metadata"]["uid"] == then["metadata"]["uid"]:
                return
        self._situation.removed_users.add(name)

    async def _list_changes(self, ref: Ref, since: float = 0.0) -> list[Change]:
        found, token = list[Change](), ""
        while True:
            page = await history.changes(
                self._api,
                ref.kind,
                ref.name,
                ref.namespace,
                since=since,
                until=self._situation.now,
                continue_token=token,
                former=self._former,
            )
            found += page.items
            if not (token := page.continue_token):
                return found

    async def _list(self, kind: Kind, namespace: str, time: float | None = None) -> Objects:
        """List the present objects, or those of `time`."""
        path = kind.path(quote(namespace, safe=""))
        query = {"limit": "500"}
        if time is not None:
            path, query = history.past_path(path, time), {FORMER: str(self._former)}
        found: Objects = {}
        while True:
            page = orjson.loads(await self._api.request("GET", f"{path}?{urlencode(query)}"))
            for obj in page.get("items") or ():
                ref = Ref(kind, obj["metadata"]["name"], obj["metadata"].get("namespace", ""))
                found[ref] = {"apiVersion": kind.api_version, "kind": kind.kind} | obj
            if not (token := page["metadata"].get("continue")):
                return found
            query["continue"] = token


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
