"""What `wherry undo` has read, and what it plans to write. Pure."""

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Literal

from wherry.api import Json
from wherry.api.history import Change
from wherry.control.explanation import Ref
from wherry.undo.pvc_data_source import BackupSource, LostData, RetainedVolume
from wherry.undo.risky_steps import Consent, Risk

Objects = dict[Ref, Json]
"""Whole objects, as the API serves them. The keys have no uid."""


@dataclass(slots=True, kw_only=True)
class UndoState:
    """The past and the present of the objects that an undo concerns.

    Attributes:
        target: The object that the user has named.
        time: The time to go back to, in epoch seconds.
        now: The server's time.
        cause: The change that is taken back; None with `--to`.
        desired: The objects of that time. The values of Secrets are empty.
        actual: The present objects.
        last: The last version of each deleted Secret, claim, Job and pod, if it is a later one.
        deleted_with: What was deleted with the namespace, unless a user has written it since.
        rewritten: What users have written since the namespace or definition came back.
        closed: The namespaces whose custom objects stay out, because they were deleted since.
        successor: The creation of another namespace of the target's name.
        burst: Deletions in the namespace that this undo does not cover.
        secrets: Secrets with their values, by uid and resourceVersion.
        no_secrets: Why the values of other Secrets were not found, with the remedy.
        volumes: Each deleted claim's PersistentVolume; {} if it is gone, None if it is forbidden.
        storage: The present PVCs and StatefulSets of the namespaces that the undo concerns.
        unread_storage: The namespaces whose PVCs the user may not list.
        restoring: The claims whose restore from a backup has begun, and not succeeded.
        has_backups: The add-on `backup` is on.
        owners: By the uid in an ownerReference, the owner; only if it exists or is desired.
        removed_users: The users in desired bindings who have been removed since.
    """

    target: Ref
    time: float
    now: float
    cause: Change | None = None
    desired: Objects = field(default_factory=dict)
    actual: Objects = field(default_factory=dict, repr=False)
    last: Objects = field(default_factory=dict)
    deleted_with: Objects = field(default_factory=dict)
    rewritten: set[Ref] = field(default_factory=set)
    closed: list[Ref] = field(default_factory=list)
    successor: Change | None = None
    burst: list[Change] = field(default_factory=list)
    secrets: dict[tuple[str, str], Json] = field(default_factory=dict, repr=False)
    no_secrets: str = (
        "the history has none, and no master's files were read. Run 'wherry undo' as root on a "
        "master, with --data-dir if its 'wherry up' has that flag"
    )
    volumes: dict[Ref, Json | None] = field(default_factory=dict)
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
        desired: The whole object of that time; a Secret has its values.
        actual: The present object that the plan was made for.
        owners: The ownerReferences to set, each with its owner; None leaves them.
        managers: The `managedFields` to set, if any.
        data: Of a claim, where its data comes from.
        needs: The claims that must be back first, or this object would make empty ones.
        risk: Why the step needs a consent.
        fallback: What is done instead without that consent.
        notes: For the plan.
    """

    ref: Ref
    verb: Literal["create", "update", "replace"]
    desired: Json = field(repr=False)
    actual: Json | None = field(default=None, repr=False)
    owners: tuple[tuple[Json, Ref], ...] | None = None
    managers: list[Json] | None = None
    data: RetainedVolume | BackupSource | LostData | None = None
    needs: tuple[Ref, ...] = ()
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
        risk: Why the whole plan needs a consent.
    """

    situation: UndoState
    steps: list[UndoStep] = field(default_factory=list)
    missing: dict[Ref, str] = field(default_factory=dict)
    skipped: dict[Ref, str] = field(default_factory=dict)
    newer: list[Ref] = field(default_factory=list)
    risk: Risk | None = None

    @property
    def required_consents(self) -> list[Consent]:
        """The consents that the whole plan would take."""
        risks = (self.risk, *(step.risk for step in self.steps))
        return [each for each in Consent if any(r and r.consent == each for r in risks)]

    def filter_by_consents(
        self, given: Collection[Consent]
    ) -> tuple[list[UndoStep], dict[Ref, str]]:
        """Return the steps to perform with these consents, and why each other one is left out."""
        steps, withheld = list[UndoStep](), dict[Ref, str]()
        for step in self.steps:
            risk = next((r for r in (self.risk, step.risk) if r and r.consent not in given), None)
            if risk:
                withheld[step.ref] = f"it needs --allow {risk.consent}"
                if step.fallback and risk is step.risk:
                    withheld[step.ref] += ", and has its last state instead"
                    steps.append(step.fallback)
            elif claim := next((c for c in step.needs if c in withheld or c in self.missing), None):
                withheld[step.ref] = f"it would start with an empty {claim}"
            else:
                steps.append(step)
        return steps, withheld
