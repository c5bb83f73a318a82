"""Decides whether a delete request removes an object or only marks it for deletion.

    finalizers, or a grace period still to run   ->  marked: deletionTimestamp is set
    nothing holds it                             ->  removed

A marked object is removed by the update that takes its last finalizer away (for a pod: by
the agent's delete with grace 0, once the containers are gone).
"""

from dataclasses import dataclass

from wherry.api import Object, kinds
from wherry.api.errors import BadRequestError
from wherry.api.kinds import Kind
from wherry.api.times import format_time, parse_time
from wherry.apiserver.verbs import DeleteOptions
from wherry.kinds.custom.status import CLEANUP

ORPHAN = "orphan"
FOREGROUND = "foregroundDeletion"
_FINALIZER_OF = {"Orphan": ORPHAN, "Foreground": FOREGROUND}
_PROPAGATIONS = ("", "Background", "Foreground", "Orphan")
DEFAULT_GRACE_S = 30
_ORPHANING = (kinds.REPLICATION_CONTROLLER, kinds.JOB)
"""Kinds whose deletion orphans their dependents by default, as their `v1` always has.

Source: `DefaultGarbageCollectionPolicy` in kubernetes `pkg/registry/*/*/strategy.go`.
"""
_ORPHANS_PODS = (
    "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background "
    "to remove them or set propagationPolicy=Orphan to suppress this warning"
)
_PENDING = {
    "type": "Terminating",
    "status": "True",
    "reason": "InstanceDeletionPending",
    "message": (
        "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon"
    ),
}
_LAST_GENERATION = 2**63 - 1
_LONGEST_GRACE_S = 100 * 365 * 86400
"""The deadline must be a date, because a later request counts back from it."""
"""The largest generation that Go can read; a client may have set it, and deletion must not
increment it."""


@dataclass(frozen=True, slots=True)
class MarkForDeletion:
    """The decision to keep an object and store it as `object`, with a `deletionTimestamp`.

    `object` may be unchanged, if it was already marked.
    """

    object: Object


@dataclass(frozen=True, slots=True)
class RemoveNow:
    """The decision to remove an object from the store at once."""


def decide_deletion(
    kind: Kind, old: Object, options: DeleteOptions, *, now: float
) -> MarkForDeletion | RemoveNow:
    """Decide what a delete request does to `old`.

    Raises:
        BadRequestError: `propagationPolicy` has an unknown value.
    """
    if options.propagation not in _PROPAGATIONS:
        raise BadRequestError(
            f'invalid propagation policy "{options.propagation}": must be one of '
            "Background, Foreground, Orphan"
        )
    meta = dict(old["metadata"])
    marked = "deletionTimestamp" in meta
    if kind == kinds.CUSTOM_RESOURCE_DEFINITION and not marked:
        return MarkForDeletion(_mark_crd_terminating(old, format_time(now)))
    if kind == kinds.NAMESPACE and marked and old.get("spec", {}).get("finalizers"):
        return MarkForDeletion(old)  # its content is being deleted
    waits = kind == kinds.NAMESPACE and options.cascading and not marked  # as upstream's storage
    propagation = "Foreground" if waits else options.propagation
    finalizers = _finalizers_for_propagation(kind, meta.get("finalizers", []), propagation)
    if finalizers:
        meta["finalizers"] = finalizers
    else:
        meta.pop("finalizers", None)
    grace_s = grace_period_s(kind, old, options)
    if marked and options.grace_s is None and grace_s:
        return MarkForDeletion({**old, "metadata": meta})  # nobody asks to hurry
    new = {**old, "metadata": meta}
    if kind == kinds.NAMESPACE:
        new["status"] = {**old.get("status", {}), "phase": "Terminating"}
    if not has_finalizers(kind, new) and grace_s == 0:
        return RemoveNow()
    if kind == kinds.NAMESPACE and not marked:
        meta["deletionTimestamp"] = format_time(now)
    else:
        set_deletion_timestamp(meta, grace_s, now)
    return MarkForDeletion(new)


def _mark_crd_terminating(old: Object, now: str) -> Object:
    """Return a CRD marked for deletion, with the finalizer that holds it until its objects go."""
    finalizers = list(dict.fromkeys([*old["metadata"].get("finalizers", ()), CLEANUP]))
    meta = {**old["metadata"], "deletionTimestamp": now, "finalizers": finalizers}
    status = old.get("status", {})
    others = [each for each in status.get("conditions", ()) if each.get("type") != "Terminating"]
    conditions = [*others, {**_PENDING, "lastTransitionTime": now}]
    return {**old, "metadata": meta, "status": {**status, "conditions": conditions}}


def set_deletion_timestamp(meta: Object, grace_s: int, now: float) -> None:
    """Set `deletionTimestamp` and `deletionGracePeriodSeconds` in the metadata `meta`.

    A later request may shorten the grace period, but never lengthen it.
    """
    grace_s = min(grace_s, _LONGEST_GRACE_S)
    marked = meta.get("deletionTimestamp")
    if marked is None:
        meta["deletionTimestamp"] = format_time(now + grace_s)
        meta["deletionGracePeriodSeconds"] = grace_s
        if 0 < meta.get("generation", 0) < _LAST_GENERATION:
            meta["generation"] += 1
        return
    before = meta.setdefault("deletionGracePeriodSeconds", 0)
    if grace_s < before:
        began = parse_time(marked) - before
        meta["deletionTimestamp"] = format_time(began + grace_s)
        meta["deletionGracePeriodSeconds"] = grace_s


def deletion_warnings(kind: Kind, options: DeleteOptions) -> tuple[str, ...]:
    """Return the warning for deleting a Job without `propagationPolicy`, which orphans its pods.

    For other deletions the result is empty.
    """
    return (_ORPHANS_PODS,) if kind == kinds.JOB and not options.propagation else ()


def _finalizers_for_propagation(kind: Kind, finalizers: list[str], propagation: str) -> list[str]:
    """Return `finalizers` with `orphan` or `foregroundDeletion` as `propagation` requires.

    Without a policy, an existing choice stays; if there is none, Jobs and ReplicationControllers
    get `orphan`.
    """
    if kind == kinds.EVENT:  # nothing depends on one, and the garbage collector does not watch them
        return finalizers
    if not propagation:
        undecided = ORPHAN not in finalizers and FOREGROUND not in finalizers
        return [*finalizers, ORPHAN] if undecided and kind in _ORPHANING else finalizers
    kept = [f for f in finalizers if f not in (ORPHAN, FOREGROUND)]
    wanted = _FINALIZER_OF.get(propagation)
    return [*kept, wanted] if wanted else kept


def grace_period_s(kind: Kind, old: Object, options: DeleteOptions) -> int:
    """Return a deletion's grace period in seconds; 0 except for unfinished pods on a node."""
    if kind != kinds.POD:
        return 0
    spec = old.get("spec", {})
    status = old.get("status", {})
    if not spec.get("nodeName") or status.get("phase") in ("Succeeded", "Failed"):
        return 0
    grace_s = options.grace_s
    if grace_s is None:
        grace_s = spec.get("terminationGracePeriodSeconds", DEFAULT_GRACE_S)
    return 1 if grace_s < 0 else int(grace_s)


def pod_may_be_running(kind: Kind, old: Object) -> bool:
    """Tell whether `old` is an unfinished pod on a node whose grace period was not set to 0."""
    unhurried = old["metadata"].get("deletionGracePeriodSeconds") != 0
    return unhurried and grace_period_s(kind, old, DeleteOptions(grace_s=1)) > 0


def has_finalizers(kind: Kind, obj: Object) -> bool:
    """Tell whether an object still has finalizers, including a Namespace's `spec.finalizers`."""
    if obj["metadata"].get("finalizers"):
        return True
    return kind == kinds.NAMESPACE and bool(obj.get("spec", {}).get("finalizers"))


def last_finalizer_removed(kind: Kind, new: Object) -> bool:
    """Tell whether an update has removed the last finalizer of a terminating object."""
    meta = new["metadata"]
    if not meta.get("deletionTimestamp") or has_finalizers(kind, new):
        return False
    return not meta.get("deletionGracePeriodSeconds")
