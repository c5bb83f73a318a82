"""Explains nodes, namespaces, budgets, quotas, and objects of any other kind. Pure."""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final

from wherry.api.errors import ForbiddenError, NotFoundError
from wherry.api.kinds import (
    CUSTOM_RESOURCE_DEFINITION,
    KINDS,
    NAMESPACE,
    NODE,
    POD_DISRUPTION_BUDGET,
    RESOURCE_QUOTA,
    Kind,
)
from wherry.api.objects import Condition, Meta, Node
from wherry.api.quantity import parse_quantity
from wherry.control.explanation import BROKEN, FINE, HINT, WAITING, Ref, State, worst
from wherry.controllers.views import DisruptionBudget, Namespace, ResourceQuota
from wherry.explain.answer import Answer, Table, event_table
from wherry.explain.deletion import held_by
from wherry.explain.reader import CachedReader
from wherry.explain.views import AnyObject

UNREPORTED: Final = "exists, and no component reports anything about it"
_GOOD_WHEN_TRUE: Final = (
    "Accepted",
    "Active",
    "Available",
    "Connected",
    "Deployed",
    "Established",
    "Healthy",
    "Programmed",
    "Ready",
    "ResolvedRefs",
    "Succeeded",
    "Synced",
    "Valid",
)
_GOOD_WHEN_FALSE: Final = (
    "Conflicted",
    "Degraded",
    "Failed",
    "Failure",
    "Invalid",
    "Limited",
    "Pressure",
    "Remaining",
    "Suspended",
    "Terminating",
    "Unavailable",
)
"""Endings of conditions that are good when they are False, by Kubernetes' custom."""


def explain_any(kind: Kind, obj: AnyObject, reader: CachedReader) -> Answer:
    """Explain an object of any kind from its conditions, finalizers and Warning Events.

    A Warning Event alone yields only a hint.
    """
    meta = obj.metadata
    about = Ref.of(kind, meta)
    if meta.deleting:
        return held_by(kind, meta, reader)
    conditions = obj.conditions
    events = tuple(reader.events(meta))
    # A warning from before the object became Ready is history.
    ready = [c.last_transition_time or "" for c in conditions if c.type == "Ready"]
    warnings = [e for e in events if e.type == "Warning" and not (ready and e.date <= ready[0])]
    phase = f"is {obj.phase}" if obj.phase else ""
    told = complaints(conditions)
    state = worst(*map(_severity, filter(_is_bad, conditions)))
    if not told and warnings:
        state = HINT
        told = [f"{warnings[-1].reason}: {warnings[-1].message}"]
    cause = "; ".join([*([phase] if phase else []), *told]) if told or phase else ""
    if told and not phase:
        cause = f"is not as it should be: {cause}"
    well = "is as it should be, by all its conditions" if conditions else UNREPORTED
    return Answer(
        about,
        state,
        "ConditionFailed" if told else "Ready" if conditions else "Exists",
        cause or well,
        so_far="is complete, by all its conditions" if conditions and not cause else "",
        details=(*condition_table(conditions), *event_table(events)),
    )


def complaints(conditions: Sequence[Condition]) -> list[str]:
    """Return a sentence for each unhealthy status condition, such as `Ready is False: ...`."""
    return [f"{c.type} is {c.status}: {c.message or c.reason}" for c in conditions if _is_bad(c)]


def _severity(condition: Condition) -> State:
    """Rate an unhealthy condition: `waiting` if Unknown, `broken` if its type is a known one.

    Other types yield a hint, since it is not certain whether True or False is the good value.
    """
    if condition.status == "Unknown":
        return WAITING
    return BROKEN if condition.type.endswith((*_GOOD_WHEN_TRUE, *_GOOD_WHEN_FALSE)) else HINT


def _is_bad(condition: Condition) -> bool:
    good = "False" if condition.type.endswith(_GOOD_WHEN_FALSE) else "True"
    return condition.status != good


def condition_table(conditions: list[Condition]) -> tuple[Table, ...]:
    """Return a tuple with the CONDITIONS table for `-v`; empty if there are no conditions."""
    rows = [
        (c.type, c.status, c.last_transition_time or "", f"{c.reason} {c.message}".strip())
        for c in conditions
    ]
    return (Table("CONDITIONS", ("TYPE", "STATUS", "SINCE", "REASON"), rows),) if rows else ()


def explain_node(node: Node, reader: CachedReader) -> Answer:
    """Explain whether a node takes new pods, or is not ready, cordoned or under pressure."""
    meta, spec = node.metadata, node.spec
    about, conditions = Ref.of(NODE, meta), node.status.conditions
    details = (*condition_table(conditions), *event_table(tuple(reader.events(meta))))
    ready = next((c for c in conditions if c.type == "Ready"), None)
    if ready is None:
        helps = f"run 'wherry status' on {meta.name}, and look at logs/agent.log"
        return Answer(about, BROKEN, "NodeNotReady", "has never reported", helps, details=details)
    if ready.status == "Unknown":
        return Answer(
            about,
            BROKEN,
            "NodeNotReady",
            f"has not answered since {ready.last_transition_time}",
            f"look on {meta.name} whether it has power and network, what 'wherry status' says, and "
            "what logs/agent.log says",
            "the node lifecycle controller evicts its pods when their tolerations have ended, 5 "
            "minutes after the silence began by default; it is Ready again as soon as it reports",
            details=details,
        )
    if ready.status != "True":
        helps = f"look at containerd and logs/agent.log on {meta.name}"
        cause = f"is not ready: {ready.message or ready.reason}"
        return Answer(about, BROKEN, "NodeNotReady", cause, helps, details=details)
    pressure = [c for c in conditions if c.type != "Ready" and _is_bad(c)]
    if spec.unschedulable and not pressure:
        helps = f"kubectl uncordon {meta.name}"
        return Answer(
            about,
            WAITING,
            "Cordoned",
            "is ready, and takes no new pods: it is cordoned",
            helps,
            details=details,
        )
    if pressure:
        told = "; ".join(f"{c.type}: {c.message or c.reason}" for c in pressure)
        return Answer(
            about,
            BROKEN,
            "NodePressure",
            f"is ready, and takes no new pods: {told}",
            f"free disk space or memory on {meta.name}; wherry status there shows its disks",
            details=details,
        )
    return Answer(about, FINE, "Ready", "is ready and takes new pods", details=details)


def explain_namespace(namespace: Namespace, reader: CachedReader) -> Answer:
    """Explain why a terminating namespace is not deleted yet."""
    meta = namespace.metadata
    about, conditions = Ref.of(NAMESPACE, meta), namespace.status.conditions
    details = condition_table(conditions)
    if not meta.deleting:
        return Answer(about, FINE, "Ready", "is active", details=details)
    told = [c.message.strip(" .") for c in conditions if c.status == "True" and c.message]
    cause = f"is being deleted since {meta.deletion_timestamp}"
    if told:
        cause = f"{cause}, and not empty yet: {'; '.join(told)}"
    if stale := re.findall(r"stale GroupVersion discovery: ([^/\s]+)/([^,;\s]+)", cause):
        names = " ".join(f"{version}.{group}" for group, version in stale)
        remedy = (
            f"start the API's server, or give up its objects: kubectl delete apiservice {names}"
        )
        return Answer(about, BROKEN, "DiscoveryFailed", cause, remedy, details=details)
    then = "the namespace controller deletes pods first, then all else, and the namespace at last"
    return Answer(
        about, WAITING, "Terminating", cause, "", then, _left(told, meta.name, reader), details
    )


def _left(told: Sequence[str], namespace: str, reader: CachedReader) -> tuple[Answer, ...]:
    """Explain the finalizers of one object that keeps a terminating namespace from going.

    `told` are the namespace's condition messages, which name the remaining resources.
    """
    named = {name for message in told for name in re.findall(r"(\S+) has \d+ resource", message)}
    for kind in _kinds(named, reader):
        with suppress(ForbiddenError, NotFoundError):
            for obj in reader.all(kind, Meta, namespace):
                if obj.metadata.deleting:
                    return (held_by(kind, obj.metadata, reader),)
    return ()


def _kinds(names: set[str], reader: CachedReader) -> Iterator[Kind]:
    """Resolve resource names such as `pods.` or `widgets.example.com` to kinds, built-in first."""
    yield from (kind for kind in KINDS if {kind.qualified, f"{kind.plural}."} & names)
    for name in sorted(names):
        with suppress(ForbiddenError):
            spec = (reader.json(CUSTOM_RESOURCE_DEFINITION, name) or {}).get("spec", {})
            for version in [each["name"] for each in spec.get("versions", ()) if each["served"]][
                :1
            ]:
                yield Kind(spec["group"], version, spec["names"]["kind"], spec["names"]["plural"])


def explain_budget(budget: DisruptionBudget, reader: CachedReader) -> Answer:
    """Say whether a PodDisruptionBudget lets pods be evicted, as `kubectl drain` does."""
    meta, status = budget.metadata, budget.status
    about = Ref.of(POD_DISRUPTION_BUDGET, meta)
    details = event_table(tuple(reader.events(meta)))
    healthy = f"{status.current_healthy} of {status.expected_pods} pods are ready"
    needed = f"{status.desired_healthy} have to be"
    if status.disruptions_allowed:
        cause = f"lets {status.disruptions_allowed} more be evicted: {healthy}, {needed}"
        return Answer(about, FINE, "Ready", cause, details=details)
    if not status.expected_pods:
        return Answer(
            about,
            HINT,
            "SelectorMatchesNoPod",
            "selects no pods",
            "correct spec.selector",
            details=details,
        )
    return Answer(
        about,
        WAITING if _may_drain(reader) else HINT,
        "NoDisruptionsAllowed",
        f"lets no pod be evicted, so that kubectl drain waits: {healthy}, {needed}",
        "run more pods, let those that are there become ready, or lower minAvailable or raise "
        "maxUnavailable in the budget",
        "the disruption controller counts again when a pod changes",
        details=details,
    )


def _may_drain(reader: CachedReader) -> bool:
    with suppress(ForbiddenError):
        return any(node.spec.unschedulable for node in reader.all(NODE, Node))
    return True


def explain_quota(quota: ResourceQuota, _reader: CachedReader) -> Answer:
    """Say how much of a ResourceQuota is left."""
    hard: Mapping[str, str] = quota.status.get("hard") or quota.spec.get("hard") or {}
    used: Mapping[str, str] = quota.status.get("used") or {}
    rows = [(name, used.get(name, "0"), most) for name, most in sorted(hard.items())]
    full = [name for name, has, most in rows if parse_quantity(has) >= parse_quantity(most) > 0]
    cause = f"is used up for {', '.join(full)}" if full else "has room for more"
    helps = "delete what is not needed, or raise spec.hard" if full else ""
    details = (Table("USED", ("RESOURCE", "USED", "HARD"), rows),)
    return Answer(
        Ref.of(RESOURCE_QUOTA, quota.metadata),
        WAITING if full else FINE,
        "QuotaUsedUp" if full else "Ready",
        cause,
        helps,
        details=details,
    )
