"""Compares the objects of a past time with the present ones, and decides the steps. Pure.

    then      now                  step
    there     missing              create
    there     different            update
    missing   there                none: it is named, and stays

The order of the steps is that of `write_stage`.
"""

import shlex
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

import orjson

from wherry.api import Json
from wherry.api import kinds as k
from wherry.api.errors import NotFoundError
from wherry.api.kinds import Kind
from wherry.api.objects import fence
from wherry.api.objects.secret_copy import may_be_copy
from wherry.api.times import format_time
from wherry.control.explanation import Ref, Write
from wherry.explain import fix
from wherry.explain.observe.change_history import change_author
from wherry.explain.reader import CachedReader
from wherry.undo import pvc_data_source
from wherry.undo.report import undo_command_line
from wherry.undo.risky_steps import (
    BINDINGS,
    Consent,
    Risk,
    describe_widened_access,
    restricts_namespace,
    subject_user_name,
)
from wherry.undo.state_plan_types import UndoPlan, UndoState, UndoStep
from wherry.undo.target_change import MANAGER
from wherry.undo.user_written_fields import (
    TOKEN,
    UNDONE,
    has_finished,
    is_generated,
    is_terminating,
    mutable_fields,
)
from wherry.undo.volume_deletion import describe_deleted_volumes

_HELM_RELEASE: Final = "helm.sh/release.v1"
_ORDER: Final[Sequence[Sequence[Kind]]] = (
    (k.SERVICE_ACCOUNT, k.ROLE, k.CLUSTER_ROLE),
    (k.SECRET, k.CONFIG_MAP),
    (k.PERSISTENT_VOLUME_CLAIM,),
    BINDINGS,
    (k.SERVICE,),
)


def write_stage(ref: Ref) -> int:
    """Return an object's place in the order of the writes; one stage's writes run side by side.

    Protections precede all that they restrict. Secrets come early, because the store forgets their
    values within minutes. Bindings follow the claims: while those are restored, the namespace can
    read the backups of all its predecessors. Custom objects come last, since their webhooks may run
    in the namespace.
    """
    if ref.kind in (k.NAMESPACE, k.CUSTOM_RESOURCE_DEFINITION):
        return 0
    if restricts_namespace(ref):
        return 1
    listed = (index for index, kinds in enumerate(_ORDER) if ref.kind in kinds)
    return 2 + next(listed, len(_ORDER) + (ref.kind not in k.KINDS))


def version_key(obj: Json) -> tuple[str, str]:
    """Return what identifies one version of one object: its uid and resourceVersion."""
    return obj["metadata"]["uid"], obj["metadata"]["resourceVersion"]


def lacks_secret_values(secret: Json) -> bool:
    """Tell whether a Secret from the history lacks values; a token controller makes new ones."""
    return bool(secret.get("data")) and secret.get("type") != TOKEN


def wanted_secrets(situation: UndoState) -> dict[tuple[str, str], Ref]:
    """Return the past versions of Secrets whose values the plan can use."""
    present = {version_key(obj) for ref, obj in situation.actual.items() if ref.kind == k.SECRET}
    return {
        version_key(obj): ref
        for objects in (situation.desired, situation.deleted_with, situation.last)
        for ref, obj in objects.items()
        if ref.kind == k.SECRET and ref in situation.desired
        if lacks_secret_values(obj) and version_key(obj) not in present
    }


def make_plan(situation: UndoState) -> UndoPlan:
    """Return the steps that give the objects their state of `situation.time`."""
    plan, desired = UndoPlan(situation), situation.desired
    for ref in sorted(desired, key=lambda r: (write_stage(r), r.kind.kind, r.namespace, r.name)):
        if step := _plan_object(plan, ref):
            plan.steps.append(step)
    lost = {s.ref: desired[s.ref] for s in plan.steps if s.data}
    for index, step in enumerate(plan.steps if lost else ()):
        needs = (
            r
            for r in lost
            if pvc_data_source.would_recreate_claim(step.ref, step.desired, r, lost[r])
        )
        plan.steps[index] = replace(step, needs=tuple(needs))
    if situation.target.kind in (k.NAMESPACE, k.CUSTOM_RESOURCE_DEFINITION):
        since = ((ref, obj) for ref, obj in situation.actual.items() if ref not in desired)
        plan.newer = sorted((ref for ref, obj in since if not is_generated(ref, obj)), key=str)
    for home in situation.closed:
        plan.skipped[home] = (
            "it was deleted since; its objects are restored by an undo of the namespace"
        )
    if situation.successor and plan.steps:
        plan.risk = Risk(
            Consent.ACCESS,
            f"{situation.target} was recreated by {change_author(situation.successor)}: whoever has "
            "rights in it now gets the former objects, Secrets and data",
        )
    return plan


def _plan_object(plan: UndoPlan, ref: Ref) -> UndoStep | None:
    situation = plan.situation
    desired, actual = situation.desired[ref], situation.actual.get(ref)
    is_claim = ref.kind == k.PERSISTENT_VOLUME_CLAIM
    # A claim that waits for its pods to end still has its data.
    if is_generated(ref, desired) or (is_terminating(desired) and not is_claim):
        return None
    if actual and version_key(actual) == version_key(desired) and ref != situation.target:
        return None
    if reason := _reason_to_skip(situation, ref):
        plan.skipped[ref] = reason
        return None
    if reason := _blocking_reason(situation, ref):
        plan.missing[ref] = reason
        return None
    if ref.kind in BINDINGS and (removed := _removed_subjects(situation, desired, actual)):
        plan.skipped[ref] = f"user {subject_user_name(removed[0])} was removed, and is not restored"
        desired = desired | {"subjects": [s for s in desired["subjects"] if s not in removed]}
        if not desired["subjects"]:
            return None
    if (whole := _with_secret_values(situation, ref, desired)) is None:
        plan.missing[ref] = f"its values of that time were not found: {situation.no_secrets}"
        return None
    if (step := _build_step(situation, ref, whole)) is None:
        return None
    if is_claim and (actual is None or ref in situation.restoring):
        return _with_data_source(situation, step)
    return _with_risk(situation, step)


def _reason_to_skip(situation: UndoState, ref: Ref) -> str:
    desired, actual = situation.desired[ref], situation.actual.get(ref)
    if ref.namespace == fence.USERS and ref.kind in (k.SERVICE_ACCOUNT, k.SECRET) and not actual:
        return "a removed user or token is never restored; 'wherry user add' creates a new one"
    if situation.cause and ref in situation.rewritten:
        return (
            f"it was {('changed' if actual else 'deleted')} since {situation.target} was restored"
        )
    if not actual and has_finished(ref.kind, situation.last.get(ref, desired)):
        return "it had finished, and would run again"
    if actual and ref.kind == k.SECRET and desired.get("type") == _HELM_RELEASE:
        then, now = (each["metadata"].get("labels", {}) for each in (desired, actual))
        if then.get("status") != now.get("status"):
            revision = [then.get("name", ""), then.get("version", "")]
            rollback = shlex.join(["helm", "rollback", *revision, "-n", ref.namespace])
            return f"Helm has moved on from this revision. To return the release to it: {rollback}"
    return ""


def _blocking_reason(situation: UndoState, ref: Ref) -> str:
    desired, actual = situation.desired[ref], situation.actual.get(ref)
    if actual is None:
        return ""
    if is_terminating(actual):
        return "it is still being deleted: run this command again when it is gone"
    if ref.kind != k.PERSISTENT_VOLUME_CLAIM or ref in situation.restoring:
        return ""
    meta, volume = actual["metadata"], desired["spec"].get("volumeName")
    is_same = desired["metadata"]["uid"] in (meta["uid"], meta.get("annotations", {}).get(UNDONE))
    if is_same or volume in (None, actual["spec"].get("volumeName")):
        return ""
    data = _claim_data_source(situation, ref)
    if isinstance(data, pvc_data_source.RetainedVolume):
        source = f"its retained volume {data.volume['metadata']['name']}"
    elif isinstance(data, pvc_data_source.BackupSource):
        source = f"its backup of {format_time(data.time)}"
    else:
        return (
            f"it was recreated, and is kept. As for the former PVC, {data.reason}" if data else ""
        )
    return (
        f"it was recreated, and the former data is in {source}. If you do not need what it has "
        f"now, scale its pods to 0, delete it, and run: {undo_command_line(ref, situation.time)}"
    )


def _claim_data_source(
    situation: UndoState, ref: Ref
) -> (
    pvc_data_source.RetainedVolume | pvc_data_source.BackupSource | pvc_data_source.LostData | None
):
    claim, volume = situation.last.get(ref, situation.desired[ref]), situation.volumes.get(ref, {})
    return pvc_data_source.data_source(ref, claim, volume, has_backups=situation.has_backups)


def _removed_subjects(situation: UndoState, desired: Json, actual: Json | None) -> list[Json]:
    present = (
        actual.get("subjects", ()) if actual and actual["roleRef"] == desired["roleRef"] else ()
    )
    added = (each for each in desired.get("subjects", ()) if each not in present)
    return [each for each in added if subject_user_name(each) in situation.removed_users]


def _with_secret_values(situation: UndoState, ref: Ref, obj: Json) -> Json | None:
    """Return `obj` without anything that the history has emptied; None if its values are unknown."""
    if ref.kind != k.SECRET:
        return obj
    if (actual := situation.actual.get(ref)) and version_key(actual) == version_key(obj):
        return actual
    if found := situation.secrets.get(version_key(obj)):
        return found | {"metadata": found["metadata"] | {"resourceVersion": version_key(obj)[1]}}
    if lacks_secret_values(obj):
        return None
    notes = obj["metadata"].get("annotations", {})
    kept = {name: text for name, text in notes.items() if text and not may_be_copy(name, text)}
    return obj | {"metadata": obj["metadata"] | {"annotations": kept}}


def _build_step(situation: UndoState, ref: Ref, desired: Json) -> UndoStep | None:
    """Return the step that makes the object as `desired`; None if it is so."""
    actual, meta = situation.actual.get(ref), desired["metadata"]
    references = [r for r in meta.get("ownerReferences", ()) if r["uid"] in situation.owners]
    owners = tuple((each, situation.owners[each["uid"]]) for each in references)
    present = actual["metadata"].get("ownerReferences", ()) if actual else ()
    has_owners = _reference_names(present) in (
        _reference_names(references),
        _reference_names(meta.get("ownerReferences", ())),
    )
    # Helm 4 and `kubectl apply --server-side` would conflict with the fields that an undo owns.
    applied = any(each["operation"] == "Apply" for each in meta.get("managedFields", ()))
    step = UndoStep(
        ref=ref,
        verb="update" if actual else "create",
        desired=desired,
        actual=actual,
        owners=None if has_owners else owners,
        managers=meta["managedFields"] if applied else None,
    )
    if actual is None:
        is_plain = mutable_fields(ref.kind, desired).keys() == {"apiVersion", "kind", "metadata"}
        is_default = (ref.kind, ref.name) == (k.SERVICE_ACCOUNT, "default")
        if is_default and is_plain and not meta.keys() & {"labels", "annotations"}:
            return None  # it comes with the namespace
        cause = situation.cause
        is_pruned = cause and ref == situation.target and not cause.manager.startswith("kubectl")
        return replace(step, notes=_manager_notes(ref, desired)) if is_pruned else step
    if mutable_fields(ref.kind, actual) != mutable_fields(ref.kind, desired):
        return replace(step, notes=_manager_notes(ref, actual))
    if lost_cluster_ip(step):
        return step
    lacks_managers = applied and _is_owned_by_undo(actual) and not _is_owned_by_undo(desired)
    return step if lacks_managers or not has_owners or ref in situation.restoring else None


def lost_cluster_ip(step: UndoStep) -> str:
    """Return the former cluster IP of a Service that exists with another one; else ""."""
    if step.ref.kind != k.SERVICE or step.actual is None:
        return ""
    then, now = (each["spec"].get("clusterIP", "None") for each in (step.desired, step.actual))
    return "" if "None" in (then, now) or then == now else str(then)


def _reference_names(references: Sequence[Json]) -> set[tuple[str, str]]:
    return {(each["kind"], each["name"]) for each in references}


def _is_owned_by_undo(obj: Json) -> bool:
    entries = obj["metadata"].get("managedFields", ())
    return any(each.get("manager", "").startswith(MANAGER) for each in entries)


def _with_data_source(situation: UndoState, step: UndoStep) -> UndoStep:
    ref = step.ref
    data = _claim_data_source(situation, ref)
    if isinstance(data, pvc_data_source.LostData):
        return replace(step, data=data, risk=Risk(Consent.EMPTY_VOLUMES, data.reason))
    if isinstance(data, pvc_data_source.BackupSource) and situation.volumes.get(ref, {}) is None:
        note = "if its volume was retained, an administrator's undo gets newer data from there"
        return replace(step, data=data, notes=(*step.notes, note))
    return replace(step, data=data)


def _with_risk(situation: UndoState, step: UndoStep) -> UndoStep:
    ref = step.ref
    former = situation.deleted_with.get(ref)
    if (risk := _find_risk(situation, step, former or step.actual)) is None:
        return step
    if risk.consent == Consent.DELETE_VOLUMES:
        return replace(step, risk=risk)  # a fallback could delete them too
    whole = former and _with_secret_values(situation, ref, former)
    if whole and ref.kind in BINDINGS and _removed_subjects(situation, whole, step.actual):
        whole = None
    return replace(step, risk=risk, fallback=_build_step(situation, ref, whole) if whole else None)


def _find_risk(situation: UndoState, step: UndoStep, baseline: Json | None) -> Risk | None:
    ref, desired = step.ref, step.desired
    if reason := describe_deleted_volumes(situation, step):
        return Risk(Consent.DELETE_VOLUMES, reason)
    if ref.kind == k.SECRET and _restores_older_secret(situation, step):
        return Risk(Consent.OLD_SECRETS, "its values were replaced since, perhaps after a leak")
    if ref.kind == k.PERSISTENT_VOLUME and step.actual is None:
        if desired["spec"].get("persistentVolumeReclaimPolicy") != "Retain":
            return Risk(Consent.EMPTY_VOLUMES, "its reclaim policy may have deleted its data")
        return None
    is_isolated = ref.kind == k.NETWORK_POLICY and any(
        each.kind == ref.kind and each != ref
        for each in (*situation.actual, *situation.deleted_with)
    )
    reason = describe_widened_access(ref, baseline, desired, is_isolated=is_isolated)
    return Risk(Consent.ACCESS, f"it {reason}") if reason else None


def _restores_older_secret(situation: UndoState, step: UndoStep) -> bool:
    """Tell whether a Secret gets other values than the last ones that it had."""
    if not lacks_secret_values(step.desired) or step.desired.get("type") == _HELM_RELEASE:
        return False
    if step.actual:
        return bool(step.actual.get("data") != step.desired["data"])
    last = situation.last.get(step.ref, step.desired)
    if version_key(last) == version_key(step.desired):
        return False
    return bool(situation.secrets.get(version_key(last), {}).get("data") != step.desired["data"])


@dataclass(frozen=True, slots=True)
class _SingleObjectReader:
    """A `Reader` of `wherry why` that knows one object."""

    obj: Json
    now: float = 0.0

    def get(self, kind: Kind, name: str, namespace: str = "") -> bytes:  # noqa: ARG002
        if name != self.obj["metadata"]["name"]:
            raise NotFoundError(name)
        return orjson.dumps(self.obj)

    def list(self, kind: Kind, namespace: str = "", fields: str = "") -> Sequence[bytes]:  # noqa: ARG002
        return ()


def _manager_notes(ref: Ref, obj: Json) -> tuple[str, ...]:
    """Return what `wherry why` says about the Helm release, stack or file that manages `obj`."""
    found = fix.make_fix(CachedReader(_SingleObjectReader(obj)), Write("patch", ref))
    return (found.undone_by,) if found and found.undone_by else ()
