"""Decides how the data of deleted PVCs returns, and what has to wait for it. Pure.

    the PVC now               step
    missing                   create, with the data
    there, with that data     none
    made again by somebody    refill, with a consent; what it has now is kept

An operator that owns PVCs directly has noted in its object's status what they hold: which one is
the primary, of which database. Other files under that status do not start, or are overwritten
from a peer. Operators do know one way to take over data, the one of backup tools: PVCs without an
owner, and then an object without a status. So if git has made the object again, it is recreated:

    1. it is deleted, and a finalizer keeps git from creating it once more
    2. its present PVCs are deleted, and their volumes retained
    3. the former PVCs are restored
    4. the finalizer is removed, and the object is created
"""

from dataclasses import replace

from wherry.api import Json
from wherry.api import kinds as k
from wherry.api.objects.storage import BOUND_BY_CONTROLLER
from wherry.api.volumes import backup
from wherry.control.explanation import Ref
from wherry.undo import pvc_data_source
from wherry.undo.pvc_data_source import BackupSource, DataCopy, LostData, describe_copy
from wherry.undo.report import undo_command_line
from wherry.undo.risky_steps import Consent, Risk
from wherry.undo.state_plan_types import UndoPlan, UndoState, UndoStep
from wherry.undo.user_written_fields import (
    UNDONE,
    annotations_of,
    is_being_replaced,
    is_terminating,
    uid_of,
)
from wherry.undo.volume_deletion import owned_claims


def missing_data(state: UndoState, ref: Ref) -> DataCopy | LostData | None:
    """Return where the data is that a desired PVC lacks; None if it lacks none."""
    found = state.claims.get(ref)
    actual = state.actual.get(ref)
    if found is None:
        return None
    source = pvc_data_source.data_source(ref, found, has_backups=state.has_backups)
    if actual is None or is_terminating(actual):
        static = pvc_data_source.static_volume_name(found.claim)
        if static and isinstance(source, BackupSource):
            return LostData(
                f"{found.unchecked or f'its volume {static} is not free for it'}, and no other "
                f"volume is written to. For {describe_copy(source)}, create the PVC with a "
                "volumeName, and run this command again"
            )
        return source
    if pvc_data_source.has_files_of(actual, found.claim):
        return source if isinstance(source, pvc_data_source.RetainedVolume) else None
    if isinstance(source, BackupSource):
        if pvc_data_source.has_backup_of(actual, found.claim):
            return None
        static = pvc_data_source.static_volume_name(actual)
        if static and BOUND_BY_CONTROLLER in annotations_of(actual):
            return LostData(
                f"{describe_copy(source)} is not written to volume {static}, which merely was "
                "free and may hold other data. Create the PVC with a volumeName"
            )
        return source
    is_given_up = annotations_of(actual).get(UNDONE) == uid_of(found.claim)
    return None if is_given_up and isinstance(source, LostData) else source


def plan_data(plan: UndoPlan, step: UndoStep, data: DataCopy | LostData) -> UndoStep | None:
    """Complete the step that would create a deleted PVC; None if the data cannot return."""
    state = plan.situation
    ref = step.ref
    found = state.claims[ref]
    actual = state.actual.get(ref)
    operator = state.operator_objects.get(ref)
    if isinstance(data, LostData):
        peers = (r for r, each in state.operator_objects.items() if each == operator)
        goes = any(isinstance(missing_data(state, each), DataCopy) for each in peers)
        if actual and not (goes or is_deleted_by_undo(state, ref)):
            plan.missing[ref] = (
                f"it was recreated, and is kept. As for the former PVC, {data.reason}"
            )
            return None
        return replace(step, data=data, risk=Risk(Consent.EMPTY_VOLUMES, data.reason))
    if operator and ref == state.target:
        plan.missing[ref] = (
            f"its data is in {describe_copy(data)}, but {operator[0]} was recreated too, and "
            f"needs all its PVCs at once: {undo_command_line(operator[0])}"
        )
        return None
    step = replace(step, data=data)
    if isinstance(data, BackupSource) and found.unchecked:
        step = replace(step, notes=(*step.notes, f"newer data may exist: {found.unchecked}"))
    if actual is None:
        return step
    step = replace(step, verb="refill", actual=actual)
    if ref in state.restoring or pvc_data_source.has_files_of(actual, found.claim):
        return step
    reason = (
        "it was created again: its pods are stopped, and the files that it has now are set aside"
    )
    return replace(step, risk=Risk(Consent.REPLACE_DATA, reason))


def recreate_operator_objects(plan: UndoPlan) -> None:
    """Add a `recreate` step for each operator's object that is newer than its PVCs' data."""
    state = plan.situation
    returning = {step.ref for step in plan.steps if isinstance(step.data, DataCopy)}
    objects = {
        owner: obj
        for claim, (owner, obj) in state.operator_objects.items()
        if claim in returning or is_being_replaced(obj)
    }
    for ref, actual in objects.items():
        displaced = [r for r in owned_claims(state, ref, actual) if not is_restored(state, r)]
        reason = "it was created again: it is deleted with its pods, and returns after its data"
        if displaced:
            reason += f". The present volumes of {', '.join(map(str, displaced))} are set aside"
        # What git has made of it since stays, unless a time was asked for.
        desired = actual if state.cause else state.desired.get(ref, actual)
        plan.skipped.pop(ref, None)
        plan.newer = [each for each in plan.newer if each not in displaced]
        plan.steps = [each for each in plan.steps if each.ref != ref]
        plan.steps.append(
            UndoStep(
                ref=ref,
                verb="recreate",
                desired=desired,
                actual=actual,
                managers=applied_managers(desired),
                risk=Risk(Consent.REPLACE_DATA, reason),
            )
        )


def is_deleted_by_undo(state: UndoState, ref: Ref) -> bool:
    """Tell whether an interrupted undo has deleted a present object, or the owner of that PVC."""
    operator = state.operator_objects.get(ref)
    return is_being_replaced(state.actual[ref]) or bool(operator and is_being_replaced(operator[1]))


def applied_managers(obj: Json) -> list[Json] | None:
    """Return the `managedFields` that a restored object needs, if any.

    Helm 4, Flux and `kubectl apply --server-side` would conflict with the fields that an undo owns.
    """
    entries: list[Json] = obj["metadata"].get("managedFields", [])
    return entries if any(each["operation"] == "Apply" for each in entries) else None


def is_restored(state: UndoState, ref: Ref) -> bool:
    """Tell whether a present PVC is a desired one with its data."""
    if ref not in state.desired or ref not in state.actual:
        return False
    had_data = ref not in state.claims or pvc_data_source.had_volume(state.claims[ref].claim)
    return had_data and missing_data(state, ref) is None


def claims_described_by(state: UndoState, ref: Ref) -> tuple[Ref, ...]:
    """Return the PVCs whose files the object `ref` describes.

    Those are the PVCs of the pods that have made `ref` anew. A PVC counts only if it has got its
    former files back, or will get them.
    """

    def returns(claim: Ref) -> bool:
        actual = state.actual.get(claim)
        is_back = actual and pvc_data_source.has_files_of(actual, state.claims[claim].claim)
        return bool(is_back) or isinstance(missing_data(state, claim), DataCopy)

    return tuple(filter(returns, state.written_by_pods.get(ref, ())))


def order_after_data(plan: UndoPlan) -> None:
    """Make each step wait for the PVCs that its object would otherwise create empty."""
    state = plan.situation
    absent = [step.ref for step in plan.steps if step.data]
    for ref in plan.missing:
        actual = state.actual.get(ref)
        if ref.kind == k.PERSISTENT_VOLUME_CLAIM and (actual is None or is_terminating(actual)):
            absent.append(ref)
    for index, step in enumerate(plan.steps if absent else ()):
        needs = tuple(ref for ref in absent if step.ref in state.makers.get(ref, {}))
        notes = _set_notes(plan, step)
        if notes and _set_members(plan, step):
            whole = f"wherry volume restore {step.ref.name} -n {step.ref.namespace}"
            risk = Risk(Consent.PARTIAL_SETS, f"{notes[0]}. For the whole set: {whole}")
            if other := step.risk:
                reason = f"{other.reason} (only with --allow {other.consent}); {risk.reason}"
                risk = replace(risk, reason=reason, also=other.consent)
            plan.steps[index] = replace(step, needs=needs, risk=risk)
        else:
            plan.steps[index] = replace(step, needs=needs, notes=(*step.notes, *notes))


def _set_members(plan: UndoPlan, step: UndoStep) -> set[str]:
    """Return the PVCs that were saved together with a step's PVC, and get no backup."""
    claim = plan.situation.claims[step.ref].claim
    names = set(annotations_of(claim).get(backup.SET, "").split(",")) - {""}
    near = (each for each in plan.steps if each.ref.namespace == step.ref.namespace)
    return names - {each.ref.name for each in near if isinstance(each.data, BackupSource)}


def _set_notes(plan: UndoPlan, step: UndoStep) -> tuple[str, ...]:
    """Warn if a PVC gets a backup, and the others of its pod or its operator get newer data."""
    state = plan.situation
    ref = step.ref
    if not isinstance(step.data, BackupSource):
        return ()
    names = _set_members(plan, step)
    for each in plan.steps:
        is_newer = each.data and not isinstance(each.data, BackupSource)
        is_near = is_newer and each.ref.namespace == ref.namespace
        if is_near and state.makers[each.ref].keys() & state.makers[ref].keys():
            names.add(each.ref.name)
    if not names:
        return ()
    return (
        f"it belongs together with {', '.join(sorted(names))}, whose files are of another time: "
        "a database may not start on them, or may overwrite the newer ones",
    )
