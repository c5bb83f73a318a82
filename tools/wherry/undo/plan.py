"""Compares the objects of a past time with the present ones, and decides the steps. Pure.

    then      now                  step
    there     missing              create
    there     different            update
    missing   there                none: it is named, and stays

`pvc_plan.py` has the steps for the data of PVCs.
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
from wherry.api.volumes.kept import KeptVolume
from wherry.control.explanation import Ref, Write
from wherry.explain import fix
from wherry.explain.observe.change_history import change_author
from wherry.explain.reader import CachedReader
from wherry.undo import gitops, pvc_plan
from wherry.undo.report import describe_changes, undo_command_line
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
    RESTART_PODS,
    TOKEN,
    annotations_of,
    controller_of,
    has_finished,
    is_generated,
    is_terminating,
    may_hold_state,
    mutable_fields,
    uid_of,
)
from wherry.undo.volume_deletion import describe_deleted_volumes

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
    plan = UndoPlan(situation)
    desired = situation.desired
    for ref in sorted(desired, key=lambda r: (write_stage(r), r.kind.kind, r.namespace, r.name)):
        if step := _plan_object(plan, ref):
            plan.steps.append(step)
    if situation.target.kind in (k.NAMESPACE, k.CUSTOM_RESOURCE_DEFINITION):
        since = ((ref, obj) for ref, obj in situation.actual.items() if ref not in desired)
        plan.newer = sorted((ref for ref, obj in since if not is_generated(ref, obj)), key=str)
    pvc_plan.recreate_operator_objects(plan)
    pvc_plan.order_after_data(plan)
    returning = {uid_of(situation.claims[step.ref].claim) for step in plan.steps if step.data}
    used = {step.data.id for step in plan.steps if isinstance(step.data, KeptVolume)}
    plan.other_copies = [
        each
        for each in situation.other_copies
        if each.uid not in returning
        if not (isinstance(each.copy, KeptVolume) and each.copy.id in used)
    ]
    for ref, command in situation.deleted_too.items():
        plan.missing[ref] = f"it was deleted too, and takes an undo of its own: {command}"
    for ref, error in situation.unreadable.items():
        plan.missing[ref] = (
            f"its objects cannot be read. Run this command again when they can: {error}"
        )
    for home in situation.closed:
        plan.skipped[home] = (
            "it was deleted since; its objects are restored by an undo of the namespace"
        )
    if situation.successor and plan.steps:
        plan.risk = Risk(
            Consent.ACCESS,
            f"namespace/{situation.successor.name} was recreated by "
            f"{change_author(situation.successor)}: whoever has rights in it now gets the former "
            "objects, Secrets and data",
        )
    return plan


def _plan_object(plan: UndoPlan, ref: Ref) -> UndoStep | None:
    situation = plan.situation
    desired = situation.desired[ref]
    actual = situation.actual.get(ref)
    is_claim = ref.kind == k.PERSISTENT_VOLUME_CLAIM
    # A claim that waits for its pods to end still has its data.
    if is_terminating(desired) and not is_claim:
        return None
    if is_generated(ref, desired) and ref != situation.target:
        if ref.kind == k.CONFIG_MAP and may_hold_state(ref, desired) and _is_lost(desired, actual):
            command = undo_command_line(ref, situation.time)
            plan.skipped[ref] = f"its controller makes it again. If it held state: {command}"
        return None
    if claims := pvc_plan.claims_described_by(situation, ref):
        step = _build_step(situation, ref, desired, actual)
        return step and replace(step, describes=claims)
    if ref in situation.written_by_pods and situation.target.kind != k.NAMESPACE:
        return None  # its pods keep the files that it describes
    if changes := situation.by_controllers.get(ref):
        plan.skipped[ref] = "; ".join(describe_changes(changes))
    if actual and version_key(actual) == version_key(desired) and ref != situation.target:
        return None
    if reason := _reason_to_skip(situation, ref):
        plan.skipped[ref] = reason
        return None
    if actual and is_terminating(actual) and not pvc_plan.is_deleted_by_undo(situation, ref):
        plan.missing[ref] = "it is still being deleted: run this command again when it is gone"
        if is_claim:
            plan.missing[ref] += f". If a pod holds it, '{undo_command_line(ref)}' says what to do"
        return None
    if ref.kind in BINDINGS and (removed := _removed_subjects(situation, desired, actual)):
        plan.skipped[ref] = f"user {subject_user_name(removed[0])} was removed, and is not restored"
        desired = desired | {"subjects": [s for s in desired["subjects"] if s not in removed]}
        if not desired["subjects"]:
            return None
    if (whole := _with_secret_values(situation, ref, desired)) is None:
        plan.missing[ref] = f"its values of that time were not found: {situation.no_secrets}"
        return None
    if ref.kind == k.NAMESPACE:
        whole = _with_fields_from_git(situation, whole, actual)
    if is_claim:
        return _plan_claim(plan, ref)
    is_recreated = situation.cause and situation.rewritten.get(ref) == "created"
    if actual and is_recreated and not (lacks_secret_values(desired) and _is_lost(whole, actual)):
        plan.skipped[ref] = "it was created again, with the same values"
        return None
    if (step := _build_step(situation, ref, whole, actual)) is None:
        return None
    if ref.kind == k.SECRET:
        step = _with_secret_details(situation, step)
    if situation.target.kind == k.NODE and ref.kind == k.CONFIG_MAP:  # its record
        return replace(step, notes=("the machine's certificates are accepted again",))
    return _with_risk(situation, step)


def _is_lost(desired: Json, actual: Json | None) -> bool:
    """Tell whether a ConfigMap or Secret was deleted, and no later one has its data."""
    if actual is None:
        return True
    differs = any(actual.get(name) != desired.get(name) for name in ("data", "binaryData"))
    return differs and uid_of(actual) != uid_of(desired)


def _with_fields_from_git(situation: UndoState, desired: Json, actual: Json | None) -> Json:
    """Lay over a past Namespace or PVC what git has given its successor.

    Flux would take anything else back, and with `force` it would delete the PVC for that. What git
    lacks returns, such as a fence that was set by hand.
    """
    is_recreated = actual is not None and uid_of(actual) != uid_of(desired)
    if not (situation.cause and actual and is_recreated and gitops.deployer_of(actual)):
        return desired
    old = desired["metadata"]
    new = actual["metadata"]
    merged = {name: old.get(name, {}) | new.get(name, {}) for name in ("labels", "annotations")}
    managers = [e for e in new.get("managedFields", ()) if e.get("manager") != MANAGER]
    return desired | {
        "metadata": old | merged | {"managedFields": managers},
        "spec": actual["spec"],
    }


def _plan_claim(plan: UndoPlan, ref: Ref) -> UndoStep | None:
    situation = plan.situation
    desired = situation.desired[ref]
    actual = situation.actual.get(ref)
    data = pvc_plan.missing_data(situation, ref)
    wanted = _with_fields_from_git(situation, desired, actual)
    if data and (creation := _build_step(situation, ref, wanted, None)):
        return pvc_plan.plan_data(plan, creation, data)
    if actual and ref in situation.claims and (situation.cause or controller_of(desired)):
        # Its labels may say which instance is the primary now. Only an undo's last writes remain.
        meta = desired["metadata"]
        rest = {name: meta[name] for name in ("ownerReferences", "managedFields") if name in meta}
        desired = actual | {"metadata": actual["metadata"] | rest}
        if ref in situation.rewritten and actual["spec"].get("volumeName"):
            plan.skipped[ref] = f"its data is in place, in volume {actual['spec']['volumeName']}"
    if step := _build_step(situation, ref, desired, actual):
        plan.skipped.pop(ref, None)
    return step


def _with_secret_details(situation: UndoState, step: UndoStep) -> UndoStep:
    """Say where a Secret's values come from, and keep those that somebody has generated since."""
    then = situation.desired[step.ref]
    actual = step.actual
    if copy := situation.secrets.get(version_key(then)):
        step = replace(step, notes=(f"with its values from {copy.place}", *step.notes))
    if actual is None:
        return step
    has_values = lacks_secret_values(then) and then.get("type") != gitops.HELM_RECORD
    displaces = has_values and actual.get("data") != step.desired.get("data")
    is_regenerated = displaces and _is_lost(step.desired, actual) and step.ref != situation.target
    restarts = is_regenerated or RESTART_PODS in annotations_of(actual)
    return replace(step, displaces=displaces, restarts_pods=restarts)


def _describe_rewrite(situation: UndoState, ref: Ref) -> str:
    """Say why an object stays as others have made it since its deletion; "" if it does not stay.

    What git or an operator has made again is left to them, except for the content that they
    cannot make: the files of a PVC and the values of a Secret.
    """
    desired = situation.desired[ref]
    verb = situation.rewritten.get(ref)
    if ref.kind == k.SECRET and desired.get("type") == gitops.HELM_RECORD:
        release = ref.namespace, ref.name.rpartition(".v")[0]
        created = (each for each, how in situation.rewritten.items() if how == "created")
        if any((each.namespace, each.name.rpartition(".v")[0]) == release for each in created):
            return "its Helm release was installed again"
    if ref.kind == k.PERSISTENT_VOLUME_CLAIM:  # an undo deletes re-created PVCs itself
        was_back = ref in situation.claims and uid_of(situation.claims[ref].claim) != uid_of(
            desired
        )
        is_deleted = verb == "deleted" and was_back and ref not in situation.actual
        verb = "deleted" if is_deleted else None
    if verb is None:
        return ""
    if verb == "created":
        return "" if ref.kind == k.SECRET else "it was created again"
    return f"it was {verb} after it had come back"


def _reason_to_skip(situation: UndoState, ref: Ref) -> str:
    desired = situation.desired[ref]
    actual = situation.actual.get(ref)
    if ref.namespace == fence.USERS and ref.kind in (k.SERVICE_ACCOUNT, k.SECRET) and not actual:
        return "a removed user or token is never restored; 'wherry user add' creates a new one"
    if situation.cause and (reason := _describe_rewrite(situation, ref)):
        return reason
    if not actual and has_finished(ref.kind, situation.last.get(ref, desired)):
        return "it had finished, and would run again"
    if actual and ref.kind == k.SECRET and desired.get("type") == gitops.HELM_RECORD:
        then, now = (each["metadata"].get("labels", {}) for each in (desired, actual))
        if then.get("status") != now.get("status"):
            revision = [then.get("name", ""), then.get("version", "")]
            rollback = shlex.join(["helm", "rollback", *revision, "-n", ref.namespace])
            return f"Helm has moved on from this revision. To return the release to it: {rollback}"
    return ""


def _removed_subjects(situation: UndoState, desired: Json, actual: Json | None) -> list[Json]:
    present = (
        actual.get("subjects", ()) if actual and actual["roleRef"] == desired["roleRef"] else ()
    )
    added = (each for each in desired.get("subjects", ()) if each not in present)
    return [each for each in added if subject_user_name(each) in situation.removed_users]


def _with_secret_values(situation: UndoState, ref: Ref, obj: Json) -> Json | None:
    """Return a past Secret with the values that the history does not keep.

    The result has nothing that the history has emptied. Return None if the values are unknown. An
    object of another kind is returned unchanged.
    """
    if ref.kind != k.SECRET:
        return obj
    if (actual := situation.actual.get(ref)) and version_key(actual) == version_key(obj):
        return actual
    copy = situation.secrets.get(version_key(obj))
    if copy and not copy.is_older:
        found = copy.secret
        return found | {"metadata": found["metadata"] | {"resourceVersion": version_key(obj)[1]}}
    if copy:
        obj = obj | {"data": copy.secret["data"]}
    elif lacks_secret_values(obj):
        return None
    notes = obj["metadata"].get("annotations", {})
    kept = {name: text for name, text in notes.items() if text and not may_be_copy(name, text)}
    return obj | {"metadata": obj["metadata"] | {"annotations": kept}}


def _build_step(
    situation: UndoState, ref: Ref, desired: Json, actual: Json | None
) -> UndoStep | None:
    """Return the step that makes the object as `desired`; None if it is so."""
    meta = desired["metadata"]
    managers = pvc_plan.applied_managers(desired)
    references = [r for r in meta.get("ownerReferences", ()) if r["uid"] in situation.owners]
    owners = tuple((each, situation.owners[each["uid"]]) for each in references)
    present = actual["metadata"].get("ownerReferences", ()) if actual else ()
    has_owners = _reference_names(present) in (
        _reference_names(references),
        _reference_names(meta.get("ownerReferences", ())),
    )
    step = UndoStep(
        ref=ref,
        verb="update" if actual else "create",
        desired=desired,
        actual=actual,
        finalizers=tuple(situation.lost_finalizers) if ref == situation.target else (),
        owners=None if has_owners else owners,
        managers=managers,
    )
    if actual is None:
        is_plain = mutable_fields(ref.kind, desired).keys() == {"apiVersion", "kind", "metadata"}
        is_default = (ref.kind, ref.name) == (k.SERVICE_ACCOUNT, "default")
        if is_default and is_plain and not meta.keys() & {"labels", "annotations"}:
            return None  # it comes with the namespace
        cause = situation.cause
        is_pruned = cause and ref == situation.target and not cause.manager.startswith("kubectl")
        if is_pruned and not situation.pruned_by:  # which the plan names once
            return replace(step, notes=_manager_notes(ref, desired))
        return step
    if mutable_fields(ref.kind, actual) != mutable_fields(ref.kind, desired):
        is_adopted = ref.kind == k.SECRET and controller_of(actual) and ref != situation.target
        return step if is_adopted else replace(step, notes=_manager_notes(ref, actual))
    if lost_cluster_ip(step) or step.finalizers or RESTART_PODS in annotations_of(actual):
        return step
    lacks_managers = managers and is_written_by_undo(actual) and not is_written_by_undo(desired)
    return step if lacks_managers or not has_owners else None


def lost_cluster_ip(step: UndoStep) -> str:
    """Return the former cluster IP of a Service that exists with another one; else ""."""
    if step.ref.kind != k.SERVICE or step.actual is None:
        return ""
    then, now = (each["spec"].get("clusterIP", "None") for each in (step.desired, step.actual))
    return "" if "None" in (then, now) or then == now else str(then)


def _reference_names(references: Sequence[Json]) -> set[tuple[str, str]]:
    return {(each["kind"], each["name"]) for each in references}


def is_written_by_undo(obj: Json) -> bool:
    """Tell whether an undo is among the field managers of an object."""
    entries = obj["metadata"].get("managedFields", ())
    return any(each.get("manager", "").startswith(MANAGER) for each in entries)


def _with_risk(situation: UndoState, step: UndoStep) -> UndoStep:
    ref = step.ref
    former = situation.deleted_with.get(ref)
    if (risk := _find_risk(situation, step, former or step.actual)) is None:
        return step
    if risk.consent == Consent.DELETE_VOLUMES:
        return replace(step, risk=risk)  # a fallback could delete them too
    if former and ref.kind == k.SECRET and (step.displaces or _is_older_copy(situation, former)):
        return replace(step, risk=risk)
    whole = former and _with_secret_values(situation, ref, former)
    if whole and ref.kind in BINDINGS and _removed_subjects(situation, whole, step.actual):
        whole = None
    return replace(
        step, risk=risk, fallback=_build_step(situation, ref, whole, step.actual) if whole else None
    )


def _find_risk(situation: UndoState, step: UndoStep, baseline: Json | None) -> Risk | None:
    ref = step.ref
    desired = step.desired
    if reason := describe_deleted_volumes(situation, step):
        return Risk(Consent.DELETE_VOLUMES, reason)
    has_new_values = ref.kind == k.SECRET and (step.actual or {}).get("data") != desired.get("data")
    if has_new_values and _is_older_copy(situation, desired):
        return Risk(
            Consent.REPLACE_DATA,
            "only an earlier version was found, whose values may have been replaced since",
        )
    if step.displaces and _is_lost(desired, step.actual):
        return Risk(Consent.REPLACE_DATA, "it has got other values since its deletion")
    if ref.kind == k.SECRET and _restores_older_secret(situation, step):
        return Risk(Consent.REPLACE_DATA, "its values were replaced since, perhaps after a leak")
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
    if not lacks_secret_values(step.desired) or step.desired.get("type") == gitops.HELM_RECORD:
        return False
    if step.actual:
        return bool(step.actual.get("data") != step.desired["data"])
    last = situation.last.get(step.ref, step.desired)
    if version_key(last) == version_key(step.desired):
        return False
    copy = situation.secrets.get(version_key(last))
    return copy is None or copy.is_older or copy.secret.get("data") != step.desired["data"]


def _is_older_copy(situation: UndoState, secret: Json) -> bool:
    copy = situation.secrets.get(version_key(secret))
    return copy is not None and copy.is_older


@dataclass(frozen=True, slots=True)
class _SingleObjectReader:
    """A `ClusterReader` of `wherry why` that knows one object."""

    obj: Json
    now: float = 0.0

    def get(self, kind: Kind, name: str, namespace: str = "") -> bytes:  # noqa: ARG002
        if name != self.obj["metadata"]["name"]:
            raise NotFoundError(name)
        return orjson.dumps(self.obj)

    def list(self, kind: Kind, namespace: str = "", fields: str = "") -> Sequence[bytes]:  # noqa: ARG002
        return ()


def _manager_notes(ref: Ref, obj: Json) -> tuple[str, ...]:
    """Say what manages `obj`, and would take a change back: git, Helm, a stack or a file."""
    if gitops.deployer_of(obj):
        return tuple(filter(None, [gitops.describe_drift_correction(obj)]))
    found = fix.make_fix(CachedReader(_SingleObjectReader(obj)), Write("patch", ref))
    return (found.undone_by,) if found and found.undone_by else ()
