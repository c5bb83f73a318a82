"""Tries a plan as a dry run, and performs it through the API.

No write overwrites what the plan has not shown. A creation fails if the name is taken. An update
names the resourceVersion that was read, and is repeated after a conflict only if nothing but the
status or controllers' annotations have changed.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from itertools import groupby
from typing import Final
from urllib.parse import quote

import orjson

from wherry.api import Json, load_balancer
from wherry.api import kinds as k
from wherry.api.errors import (
    AlreadyExistsError,
    ConfigError,
    ConflictError,
    ForbiddenError,
    InvalidError,
    NotFoundError,
    StatusError,
    UnavailableError,
    WherryError,
)
from wherry.api.exchange import PatchType
from wherry.api.objects import fence
from wherry.api.times import format_time
from wherry.api.volumes import backup
from wherry.client.rest import RestApi
from wherry.control.explanation import Ref
from wherry.undo import pvc_data_source, target_change
from wherry.undo.plan import lost_cluster_ip, write_stage
from wherry.undo.pvc_restore import ClaimRestore
from wherry.undo.risky_steps import BINDINGS, restricts_namespace
from wherry.undo.state_plan_types import UndoPlan, UndoStep
from wherry.undo.state_reader import get_object, rest_path, run_concurrently
from wherry.undo.user_written_fields import (
    UNDONE,
    UNDONE_BACKUP,
    creation_manifest,
    is_terminating,
    mutable_fields,
    patch_between,
)
from wherry.undo.volume_deletion import owned_claims

_PATIENCE_S: Final = 45.0
"""Passing refusals are tried again until nothing has succeeded for this long."""
_PAUSE_S: Final = 0.2
_REPLACEABLE: Final = (
    *BINDINGS,
    *(k.CONFIG_MAP, k.SECRET, k.SERVICE, k.DEPLOYMENT, k.DAEMON_SET),
    *(k.STORAGE_CLASS, k.PRIORITY_CLASS),
)
"""Kinds whose deletion takes no data with it."""
_MADE_WITH_NAMESPACE: Final = (
    (k.SERVICE_ACCOUNT, "default"),
    (k.RESOURCE_QUOTA, fence.LIMITS),
    (k.LIMIT_RANGE, fence.LIMITS),
)
_MEANWHILE: Final = "somebody has changed it since the plan was made, and that change is kept"


class PlanWriter:
    """Checks and performs one plan; `say` prints a line of progress.

    Attributes:
        done: The objects that were written.
        failed: Those that were not, each with the reason.
    """

    def __init__(self, api: RestApi, plan: UndoPlan, say: Callable[[str], None]) -> None:
        self._api, self._plan, self._say = api, plan, say
        self._manager = (
            target_change.MANAGER if plan.situation.cause else target_change.MANAGER_WITH_TIME
        )
        self._failing_since: float | None = None
        self._is_dry = False
        self.done: dict[Ref, Json] = {}
        self.failed: dict[Ref, str] = {}

    async def dry_run_plan(self) -> None:
        """Try the plan's updates and its target as a dry run, and correct the plan in place.

        Other creations cannot be tried: their namespace, kind or ServiceAccount is not there yet.
        """
        plan = self._plan
        checked: dict[Ref, UndoStep | None] = {}

        async def check_step(step: UndoStep) -> None:
            try:
                checked[step.ref] = await self._dry_run_step(step)
            except StatusError as error:
                checked[step.ref] = None
                plan.missing[step.ref] = str(error)

        self._is_dry = True
        try:
            tried = (s for s in plan.steps if s.actual or s.ref == plan.situation.target)
            await run_concurrently(tried, check_step)
        finally:
            self._is_dry = False
        reason = plan.missing.get(plan.situation.target)
        if reason and not checked.get(plan.situation.target):
            raise ConfigError(f"{plan.situation.target} cannot be restored: {reason}")
        plan.steps = [kept for step in plan.steps if (kept := checked.get(step.ref, step))]

    async def _dry_run_step(self, step: UndoStep) -> UndoStep | None:
        kind = step.ref.kind
        if step.actual is None:
            await self._post(step.ref, creation_manifest(kind, step.desired))
            return step
        if address := lost_cluster_ip(step):
            if await self._is_cluster_ip_free(address):
                note = (
                    f"it gets its cluster IP {address} back, for {step.actual['spec']['clusterIP']}"
                )
                return await self._dry_run_replacement(
                    replace(step, notes=(note, *step.notes)), step.actual
                )
            self._plan.missing[step.ref] = (
                f"its cluster IP {address} is taken, or you may not check"
            )
        try:
            result = await self._update(step, step.actual)
        except InvalidError:
            if kind not in _REPLACEABLE:
                raise
            return await self._dry_run_replacement(step, step.actual)
        before = mutable_fields(kind, step.actual)
        has_no_effect = mutable_fields(kind, result) == before != mutable_fields(kind, step.desired)
        return None if has_no_effect and not step.data else step

    async def _dry_run_replacement(self, step: UndoStep, actual: Json) -> UndoStep:
        if claim := next(iter(owned_claims(self._plan.situation, step.ref, actual)), None):
            raise ConflictError(f"a field is immutable, and replacing it would delete its {claim}")
        with suppress(AlreadyExistsError):  # which the server checks last
            await self._post(
                step.ref, _without_addresses(creation_manifest(step.ref.kind, step.desired))
            )
        await self._delete(step.ref, actual)
        return replace(step, verb="replace")

    async def _is_cluster_ip_free(self, address: str) -> bool:
        """Tell whether a cluster IP is known to be free; a Service is not deleted on a guess."""
        with suppress(ForbiddenError):
            specs = (orjson.loads(raw)["spec"] for raw in (await self._api.list(k.SERVICE)).items)
            return not any(address in each.get("clusterIPs", ()) for each in specs)
        return False

    async def perform(self, steps: Sequence[UndoStep]) -> None:
        """Perform `steps`. One that is refused does not stop the others, unless it protects them.

        Raises:
            UnavailableError: the API server does not answer.
        """
        for _, group in groupby(steps, key=lambda step: write_stage(step.ref)):
            stage = list(group)
            async with self._inheriting_backups(stage):
                await run_concurrently(stage, self._perform_step)
            guards = (r for r in self.failed if r.kind == k.NAMESPACE or restricts_namespace(r))
            if guard := next(guards, None):
                rest = (s.ref for s in steps if s.ref not in self.done and s.ref not in self.failed)
                self.failed |= dict.fromkeys(list(rest), f"{guard} must be restored first")
                break
        await run_concurrently((s for s in steps if s.ref in self.done), self._set_ownership)

    async def _perform_step(self, step: UndoStep) -> None:
        if claim := next((each for each in step.needs if each not in self.done), None):
            self.failed[step.ref] = f"it would start with an empty {claim}"
            return
        try:
            self.done[step.ref] = await self._write(step)
        except (StatusError, ConfigError) as error:
            self.failed[step.ref] = str(error)

    async def _write(self, step: UndoStep) -> Json:
        if isinstance(step.data, pvc_data_source.BackupSource):
            return await self._restore_claim(step, step.data)
        if step.actual and step.verb == "update":
            return await self._update(step, step.actual)
        if step.actual:
            await self._delete(step.ref, step.actual)
        return await self._create(step)

    async def _create(self, step: UndoStep) -> Json:
        ref, body = step.ref, creation_manifest(step.ref.kind, step.desired)
        if ref.kind == k.PERSISTENT_VOLUME_CLAIM:
            body["metadata"].setdefault("annotations", {})[UNDONE] = step.desired["metadata"]["uid"]
            if isinstance(step.data, pvc_data_source.RetainedVolume):
                body["spec"]["volumeName"] = await self._reserve_volume(ref, step.data.volume)
            elif step.data is None and (volume := step.desired["spec"].get("volumeName")):
                body["spec"]["volumeName"] = volume  # it was waiting for that one
        try:
            created = await self._post(ref, body)
        except AlreadyExistsError:
            actual = await get_object(self._api, ref)
            if actual and (ref.kind, ref.name) in _MADE_WITH_NAMESPACE:
                return await self._update(step, actual)
            if actual and mutable_fields(ref.kind, actual) == mutable_fields(
                ref.kind, step.desired
            ):
                return actual  # an earlier try has succeeded without an answer
            raise ConfigError(_MEANWHILE) from None
        if ref.kind == k.SERVICE:
            await self._restore_pool_address(step)
        return created

    async def _update(self, step: UndoStep, actual: Json) -> Json:
        ref = step.ref
        seen, desired = mutable_fields(ref.kind, actual), mutable_fields(ref.kind, step.desired)
        uid = actual["metadata"]["uid"]
        while patch := patch_between(mutable_fields(ref.kind, actual), desired):
            pin = {"resourceVersion": actual["metadata"]["resourceVersion"]}
            patch["metadata"] = patch.get("metadata", {}) | pin
            with suppress(ConflictError):
                return await self._send_with_free_addresses("PATCH", rest_path(ref), ref, patch)
            now = await get_object(self._api, ref)
            if not now or now["metadata"]["uid"] != uid or now["metadata"].items() >= pin.items():
                raise ConflictError(_MEANWHILE)
            if ref.kind == k.PERSISTENT_VOLUME and now.get("status") != actual.get("status"):
                raise ConflictError(_MEANWHILE)  # it may be Released now, and would be erased
            if mutable_fields(ref.kind, actual := now) not in (seen, desired):
                raise ConflictError(_MEANWHILE)
        return actual

    async def _delete(self, ref: Ref, actual: Json) -> None:
        now = await get_object(self._api, ref)
        if now is None or mutable_fields(ref.kind, now) != mutable_fields(ref.kind, actual):
            raise ConflictError(_MEANWHILE)
        if now["metadata"].get("finalizers") or is_terminating(now):
            raise ConflictError("a field is immutable, and finalizers would delay its replacement")
        pins = {name: now["metadata"][name] for name in ("uid", "resourceVersion")}
        options = {"preconditions": pins, "dryRun": ["All"] if self._is_dry else []}
        await self._send("DELETE", rest_path(ref), options)

    async def _reserve_volume(self, claim: Ref, volume: Json) -> str:
        """Reserve a retained volume for the next claim of this name, and return its name."""
        meta = volume["metadata"]
        ref = Ref(k.PERSISTENT_VOLUME, meta["name"])
        now = await get_object(self._api, ref)
        if now is None or now["spec"].get("claimRef") != volume["spec"].get("claimRef"):
            raise ConflictError(f"somebody has changed {ref} since the plan was made")
        holder = {"namespace": claim.namespace, "name": claim.name}
        patch = {
            "metadata": {"resourceVersion": now["metadata"]["resourceVersion"]},
            "spec": {"claimRef": holder | {"uid": None, "resourceVersion": None}},
        }
        await self._send("PATCH", rest_path(ref), patch)
        return ref.name

    async def _restore_claim(self, step: UndoStep, source: pvc_data_source.BackupSource) -> Json:
        ref = step.ref
        post = partial(self._send, "POST", backup.BACKUP_TASK.path(ref.namespace))
        await ClaimRestore(self._api, ref, post, self._say).run(
            pvc_data_source.restore_task_name(step.desired), source
        )
        # The add-on has created the claim as it was at the backup.
        if (made := await get_object(self._api, ref)) is None:
            raise ConfigError(_MEANWHILE)
        patch = patch_between(
            mutable_fields(ref.kind, made), mutable_fields(ref.kind, step.desired)
        )
        patch.pop("spec", None)
        patch.setdefault("metadata", {}).setdefault("annotations", {}).update(
            {
                UNDONE: step.desired["metadata"]["uid"],
                UNDONE_BACKUP: f"{source.uid} {format_time(source.time)}",
            }
        )
        return await self._send("PATCH", rest_path(ref), patch)

    @asynccontextmanager
    async def _inheriting_backups(self, stage: Sequence[UndoStep]) -> AsyncIterator[None]:
        """Let a namespace that came back read its predecessors' backups, during the block."""
        target = self._plan.situation.target
        backups = [(s, s.data) for s in stage if isinstance(s.data, pvc_data_source.BackupSource)]
        actual = (
            await get_object(self._api, target) if backups and target.kind == k.NAMESPACE else None
        )
        then = self._plan.situation.desired[target]
        are_own = all(source.uid == step.desired["metadata"]["uid"] for step, source in backups)
        if actual is None or (are_own and actual["metadata"]["uid"] == then["metadata"]["uid"]):
            yield
            return
        notes = actual["metadata"].get("annotations", {})

        async def annotate(value: str | None) -> None:
            patch = {"metadata": {"annotations": {backup.INHERIT: value}}}
            await self._send("PATCH", rest_path(target), patch, manager=target_change.MANAGER)

        await annotate("true")
        yield  # after an interruption the tasks go on, and the next run removes the annotation
        await annotate(notes.get(backup.INHERIT))

    async def _restore_pool_address(self, step: UndoStep) -> None:
        """Give a LoadBalancer Service its former address; the controller keeps what a status has."""
        status = step.desired.get("status", {})
        own = [c for c in status.get("conditions", ()) if c["type"] == load_balancer.CONDITION]
        if not own or own[0].get("reason") != load_balancer.POOL_ADDRESS:
            return
        former = _balancer_addresses(step.desired)
        try:
            others = [orjson.loads(raw) for raw in (await self._api.list(k.SERVICE)).items]
            for other in others:
                meta = other["metadata"]
                is_own = (meta["namespace"], meta["name"]) == (step.ref.namespace, step.ref.name)
                if not is_own and former & _balancer_addresses(other):
                    self._say(f"{step.ref} may get another address: {min(former)} is in use")
                    return
            patch = {"status": {"loadBalancer": status["loadBalancer"], "conditions": own}}
            await self._send("PATCH", f"{rest_path(step.ref)}/status", patch)
        except ForbiddenError:
            self._say(f"{step.ref} may get another address: you may not ask for {min(former)}")

    async def _set_ownership(self, step: UndoStep) -> None:
        """Set ownerReferences, now that the owners have their new uids, and `managedFields`."""
        meta: Json = {"managedFields": step.managers} if step.managers else {}
        try:
            owners = step.owners
            if owners is None and step.verb == "replace" and step.actual:
                meta["ownerReferences"] = step.actual["metadata"].get("ownerReferences")
            elif owners is not None:
                meta["ownerReferences"] = [
                    reference | {"uid": owner["metadata"]["uid"]}
                    for reference, ref in owners
                    if (owner := self.done.get(ref) or await get_object(self._api, ref))
                ]
            if not meta:
                return
            uid = {"uid": self.done[step.ref]["metadata"]["uid"]}
            # A patch that changes a field would be entered in the `managedFields` that it sets.
            for name in sorted(meta, reverse=True):
                await self._send(
                    "PATCH", rest_path(step.ref), {"metadata": uid | {name: meta[name]}}
                )
        except StatusError as error:
            self.failed[step.ref] = f"it is restored, but without its owners: {error}"

    async def _post(self, ref: Ref, body: Json) -> Json:
        path = ref.kind.path(quote(ref.namespace, safe=""))
        return await self._send_with_free_addresses("POST", path, ref, body)

    async def _send_with_free_addresses(self, method: str, path: str, ref: Ref, body: Json) -> Json:
        """Send a write; a Service gives up each cluster IP and node port that is taken."""
        while True:
            try:
                return await self._send(method, path, body, may_be_new=ref.kind not in k.KINDS)
            except StatusError as error:
                if ref.kind != k.SERVICE or not (field := _drop_refused_address(body, error)):
                    raise
                if not self._is_dry:
                    self._say(f"{ref} gets another {field}: its own is taken")

    async def _send(
        self, method: str, path: str, body: Json, *, may_be_new: bool = False, manager: str = ""
    ) -> Json:
        """Send one write, and repeat it while the server is busy or not ready for it.

        `may_be_new` says that the kind may not be served yet.
        """
        headers = {"User-Agent": manager or self._manager}
        if method == "PATCH":
            headers["Content-Type"] = PatchType.MERGE
        path += "?dryRun=All" if self._is_dry else ""
        while True:
            try:
                raw = await self._api.request(method, path, orjson.dumps(body), headers=headers)
            except (StatusError, UnavailableError) as error:
                if self._is_dry or not _is_transient(
                    error, may_be_new=may_be_new and method == "POST"
                ):
                    raise
                now = asyncio.get_running_loop().time()
                self._failing_since = self._failing_since or now
                if now - self._failing_since > _PATIENCE_S:
                    raise
                await asyncio.sleep(_PAUSE_S)
            else:
                self._failing_since = None
                answer: Json = orjson.loads(raw)
                return answer


def _is_transient(error: WherryError, *, may_be_new: bool) -> bool:
    if not isinstance(error, StatusError):
        return True
    if isinstance(error, NotFoundError):
        return may_be_new and not error.name
    # A new ResourceQuota refuses everything until its controller has counted.
    return error.code in (429, 500, 503, 504) or "status unknown for quota" in error.message


def _balancer_addresses(service: Json) -> set[str]:
    ingress = service.get("status", {}).get("loadBalancer", {}).get("ingress", ())
    return {each["ip"] for each in ingress if "ip" in each}


def _without_addresses(obj: Json) -> Json:
    """Remove in place what a Service that is replaced still holds."""
    if obj["kind"] == k.SERVICE.kind:
        spec = obj["spec"]
        if spec.get("clusterIP") != "None":
            spec.pop("clusterIP", None)
            spec.pop("clusterIPs", None)
    return obj


def _drop_refused_address(service: Json, error: StatusError) -> str:
    """Remove in place the address or port that `error` refuses, and return its field; else ""."""
    spec = service.get("spec", {})
    if "failed to allocate IP" in error.message and spec.pop("clusterIPs", None):
        spec.pop("clusterIP", None)
        return "clusterIP"
    if "already allocated" not in error.message:
        return ""
    for index, port in enumerate(spec.get("ports", ())):
        if f"spec.ports[{index}].nodePort" in error.message and port.pop("nodePort", None):
            return f"nodePort for port {port['port']}"
    return "healthCheckNodePort" if spec.pop("healthCheckNodePort", None) else ""
