"""What `wherry undo` has read, and what it plans to write. Pure."""

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Literal

from wherry.api import Json
from wherry.api.history import Change
from wherry.control.explanation import Ref
from wherry.undo.gitops import Deployer
from wherry.undo.pvc_data_source import (
    DataCopy,
    DeletedClaim,
    LostData,
)
from wherry.undo.risky_steps import Consent, Risk
from wherry.undo.target_change import Rewrite

Objects = dict[Ref, Json]
"""Whole objects, as the API serves them. The keys have no uid."""


@dataclass(frozen=True, slots=True)
class OtherCopy:
    """The data of a PVC that was deleted at `time`, and the `command` that brings it back."""

    ref: Ref
    uid: str
    time: float
    copy: DataCopy
    command: str


@dataclass(frozen=True, slots=True)
class SecretCopy:
    """A past Secret with its values, and the `place` where they were found.

    `is_older`: it is an earlier version of the wanted one, whose values may have differed.
    """

    secret: Json = field(repr=False)
    place: str
    is_older: bool = False


@dataclass(slots=True, kw_only=True)
class UndoState:
    """The past and the present of the objects that an undo concerns.

    Attributes:
        target: The object that the user has named.
        time: The time to go back to, in epoch seconds.
        now: The server's time.
        cause: The change that is taken back; None with `--to`.
        passed_over: The target's later changes by controllers and operators.
        pruned_by: What has deleted the target because git no longer has it.
        lost_finalizers: The finalizers that the cause has removed, and the target still lacks.
        desired: The objects of that time. The values of Secrets are empty.
        actual: The present objects.
        last: The last version of each deleted Secret, Job and pod, if it is a later one.
        deleted_with: What was deleted with the namespace, unless a user has written it since.
        rewritten: What others have made of the deleted objects since.
        by_controllers: The objects that only built-in controllers have changed, with the changes.
        makers: By a Secret, ConfigMap or claim, the past objects that would make it again.
        operator_objects: By a deleted claim, the custom object that has its controller's name now.
        were_ready: The past objects that were ready, among the desired ones and their users.
        deleted_too: Namespaces and CRDs that went with the target, with the command for each.
        unreadable: The CRDs whose objects could not be read, with the error.
        closed: The namespaces whose custom objects stay out, because they were deleted since.
        successor: The creation of another namespace in the place of the target's.
        burst: Deletions in the namespace that this undo does not cover.
        later_burst: Deletions in the target, a namespace, after it has come back.
        secrets: Secrets with their values, by uid and resourceVersion.
        no_secrets: Why the values of other Secrets were not found, with the remedy.
        claims: What was found of each deleted claim's data.
        other_copies: The data of all deleted claims near the target, whenever they were deleted.
        nearby_claims: The PVCs that were deleted at about the same time as the target.
        nearby_secrets: The same for Secrets, with the command for each.
        written_by_pods: By a ConfigMap or Endpoints that pods have made anew, these pods' PVCs.
        is_new_namespace: The target's namespace was deleted since that time.
        storage: The present PVCs and StatefulSets of the namespaces that the undo concerns.
        unread_storage: The namespaces whose PVCs the user may not list.
        restoring: The claims whose restore has begun, and not succeeded.
        has_backups: The add-on `backup` is on.
        owners: By the uid in an ownerReference, the owner; only if it exists or is desired.
        removed_users: The users in desired bindings who have been removed since.
    """

    target: Ref
    time: float
    now: float
    cause: Change | None = None
    passed_over: list[Change] = field(default_factory=list)
    pruned_by: Deployer | None = None
    lost_finalizers: list[str] = field(default_factory=list)
    desired: Objects = field(default_factory=dict)
    actual: Objects = field(default_factory=dict, repr=False)
    last: Objects = field(default_factory=dict)
    deleted_with: Objects = field(default_factory=dict)
    rewritten: dict[Ref, Rewrite] = field(default_factory=dict)
    by_controllers: dict[Ref, list[Change]] = field(default_factory=dict)
    makers: dict[Ref, Objects] = field(default_factory=dict)
    operator_objects: dict[Ref, tuple[Ref, Json]] = field(default_factory=dict)
    were_ready: Objects = field(default_factory=dict)
    deleted_too: dict[Ref, str] = field(default_factory=dict)
    unreadable: dict[Ref, str] = field(default_factory=dict)
    closed: list[Ref] = field(default_factory=list)
    successor: Change | None = None
    burst: list[Change] = field(default_factory=list)
    later_burst: list[Change] = field(default_factory=list)
    secrets: dict[tuple[str, str], SecretCopy] = field(default_factory=dict, repr=False)
    no_secrets: str = (
        "the history has none, and no master's files were read. Run 'wherry undo' as root on a "
        "master, with --data-dir if its 'wherry up' has that flag"
    )
    claims: dict[Ref, DeletedClaim] = field(default_factory=dict)
    other_copies: list[OtherCopy] = field(default_factory=list)
    nearby_claims: set[Ref] = field(default_factory=set)
    nearby_secrets: dict[Ref, str] = field(default_factory=dict)
    written_by_pods: dict[Ref, tuple[Ref, ...]] = field(default_factory=dict)
    is_new_namespace: bool = False
    storage: Objects = field(default_factory=dict, repr=False)
    unread_storage: set[str] = field(default_factory=set)
    restoring: set[Ref] = field(default_factory=set)
    has_backups: bool = False
    owners: dict[str, Ref] = field(default_factory=dict)
    removed_users: set[str] = field(default_factory=set)


@dataclass(frozen=True, slots=True, kw_only=True)
class UndoStep:
    """The writes for one object.

    Attributes:
        verb: `replace` deletes the object and creates it again, for immutable fields.
            `refill` gives an existing claim the data of a deleted one. `recreate` deletes an
            operator's object before its claims are restored, and creates it after them.
        desired: The whole object of that time; a Secret has its values.
        actual: The present object that the plan was made for.
        owners: The ownerReferences to set, each with its owner; None leaves them.
        finalizers: Those to add to the present object.
        managers: The `managedFields` to set, if any.
        data: Of a claim, where its data comes from.
        needs: The claims that must be back first, or this object would make empty ones.
        describes: The claims whose files this object describes. It changes with them, while their
            pods are stopped.
        displaces: A Secret's present values are saved in another Secret.
        restarts_pods: The pods that have read a Secret's present values are deleted.
        risk: Why the step needs a consent.
        fallback: What is done instead without that consent.
        notes: For the plan.
    """

    ref: Ref
    verb: Literal["create", "update", "replace", "refill", "recreate"]
    desired: Json = field(repr=False)
    actual: Json | None = field(default=None, repr=False)
    owners: tuple[tuple[Json, Ref], ...] | None = None
    finalizers: tuple[str, ...] = ()
    managers: list[Json] | None = None
    data: DataCopy | LostData | None = None
    needs: tuple[Ref, ...] = ()
    describes: tuple[Ref, ...] = ()
    displaces: bool = False
    restarts_pods: bool = False
    risk: Risk | None = None
    fallback: "UndoStep | None" = None
    notes: tuple[str, ...] = ()


@dataclass(slots=True)
class UndoPlan:
    """The steps of an undo in their order, and what it leaves alone.

    Attributes:
        missing: What cannot come back, each with the reason.
        skipped: What is left alone on purpose, each with the reason.
        newer: The objects that were created since, and stay.
        other_copies: The data of deleted claims that no step brings back.
        risk: Why the whole plan needs a consent.
    """

    situation: UndoState
    steps: list[UndoStep] = field(default_factory=list)
    missing: dict[Ref, str] = field(default_factory=dict)
    skipped: dict[Ref, str] = field(default_factory=dict)
    newer: list[Ref] = field(default_factory=list)
    other_copies: list[OtherCopy] = field(default_factory=list)
    risk: Risk | None = None

    @property
    def required_consents(self) -> list[Consent]:
        """The consents that the whole plan would take, as they are asked for."""
        return self.missing_consents(())

    def missing_consents(self, given: Collection[Consent]) -> list[Consent]:
        """Return the consents that the whole plan takes besides `given`."""
        risks = filter(None, (self.risk, *(step.risk for step in self.steps)))
        asked = {each for risk in risks for each in risk.missing_consents(given)}
        return [each for each in Consent if each in asked]

    def filter_by_consents(
        self, given: Collection[Consent]
    ) -> tuple[list[UndoStep], dict[Ref, str]]:
        """Return the steps to perform with these consents, and why each other one is left out."""
        steps = list[UndoStep]()
        withheld = dict[Ref, str]()
        for step in self.steps:
            risk = next(
                (r for r in (self.risk, step.risk) if r and r.missing_consents(given)), None
            )
            if risk:
                flags = " ".join(f"--allow {each}" for each in risk.missing_consents(given))
                withheld[step.ref] = f"it needs {flags}"
                if step.fallback and risk is step.risk:
                    withheld[step.ref] += ", and has its last state instead"
                    steps.append(step.fallback)
            elif claim := next((c for c in step.needs if c in withheld or c in self.missing), None):
                withheld[step.ref] = f"it would start with an empty {claim}"
            else:
                steps.append(step)
        # A running operator must not find former data among the PVCs that it has made since.
        for step in self.steps:
            if step.verb == "recreate" and step.ref in withheld:
                waiting = (each.ref for each in steps if each.ref in step.needs)
                withheld |= dict.fromkeys(waiting, f"{step.ref} must be recreated for it")
        for step in steps:
            if claim := next((each for each in step.describes if each in withheld), None):
                withheld[step.ref] = f"it belongs to the former files of {claim}"
        is_tied = {step.ref for step in steps if step.data or step.describes}
        return [step for step in steps if step.ref not in is_tied & withheld.keys()], withheld
