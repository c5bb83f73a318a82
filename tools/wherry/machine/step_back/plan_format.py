"""Formats a plan and its refusals. Pure."""

from collections.abc import Sequence
from itertools import groupby
from typing import Final

from wherry.api.errors import ConfigError
from wherry.machine.step_back.consequences import (
    FORCIBLE,
    Consequence,
    PlanEffect,
    PlanTopic,
    Refusal,
    RefusalReason,
    StepBackPlan,
)

MAX_OBJECTS: Final = 10
"""How many lost, reverted, undeleted or unreadable objects are named without `--dry-run`."""
_SHORTENED: Final = (
    PlanEffect.LOST,
    PlanEffect.REVERTED,
    PlanEffect.UNDELETED,
    PlanEffect.UNREADABLE,
)
_SUBJECTS: Final = {
    PlanTopic.PRESENT: "the present state",
    PlanTopic.CLUSTER: "the cluster that is here now",
    PlanTopic.ETCD_QUOTA: "etcd's quota",
    PlanTopic.POD_SECURITY: "Pod Security level of",
    PlanTopic.REMOVED_NODES: "each node that was removed since",
    PlanTopic.ADDON: "add-on",
    PlanTopic.OBJECT: "",
    PlanTopic.STATUS: "status of",
    PlanTopic.LAST_WRITES: "any write that reached only",
}
_RESOURCES: Final = {"minions/": "nodes/", "services/specs/": "services/"}
_EXPLANATIONS: Final = {
    (
        PlanEffect.UNKNOWN,
        PlanTopic.PRESENT,
    ): "the store of the source's cluster is absent or unreadable, so later changes are not listed",
    (PlanEffect.LOST, PlanTopic.CLUSTER): "the source is of another one",
    (
        PlanEffect.UNKNOWN,
        PlanTopic.ETCD_QUOTA,
    ): "its /metrics does not answer, so free space is not checked",
    (PlanEffect.STAYS_REVOKED, PlanTopic.USER): "'wherry user add' gives access again",
    (PlanEffect.STAYS_REVOKED, PlanTopic.NODE): "its machine gets back in by joining again",
    (PlanEffect.HAS_ACCESS, PlanTopic.REMOVED_NODES): "delete its Node again",
    (PlanEffect.ACCESS_RETURNS, PlanTopic.NODE): "it was removed, and its certificates work again",
    (
        PlanEffect.ACCESS_RETURNS,
        PlanTopic.ENCRYPTION_KEY,
    ): "new objects are encrypted with it again",
    (PlanEffect.ACCESS_RETURNS, PlanTopic.CREDENTIAL): "the one from before a rotation works again",
    (PlanEffect.LOST, PlanTopic.CREDENTIAL): "the current one stops working",
    (PlanEffect.UNDELETED, PlanTopic.VOLUME): (
        "the PVC is restored, but its deleted files only while their node keeps them"
    ),
    (PlanEffect.UNREADABLE, PlanTopic.OBJECT): "add its key to the encryption configuration first",
    (PlanEffect.STAYS, PlanTopic.STATUS): "it describes volumes, whose files do not go back",
}
_NEWER: Final = "; the one created since"
_OLDER: Final = "; the deleted one of that name, with another uid"
_INCARNATIONS: Final = {
    PlanEffect.LOST: _NEWER,
    PlanEffect.PROTECTION_ENDS: _NEWER,
    PlanEffect.ACCESS_RETURNS: _OLDER,
    PlanEffect.UNDELETED: _OLDER,
}
"""Which of two objects with one name a line is about."""
_MESSAGES: Final = {
    RefusalReason.OLD_MAJORITY: (
        "{0}: this would create a second cluster without the newest writes; nothing was changed. "
        "To go back to older data, first run 'wherry join --again' on each other master, or stop "
        "it. If only this master is damaged, run that command here instead. --force continues "
        "anyway"
    ),
    RefusalReason.NEWER_SURVIVOR: (
        "{all} has later writes than this store; nothing was changed. Run this command there. "
        "--force continues here, and loses them"
    ),
    RefusalReason.OTHER_AUTHORITY: (
        "the master at {all} has a different CA than this backup, which would bring back the "
        "certificates that a 'wherry rotate ca' has revoked; nothing was changed. Restore on "
        "that master with --keep-credentials, or use a newer backup. --force continues anyway"
    ),
    RefusalReason.FOREIGN_ETCD: (
        "this etcd holds the keys of another cluster or program; nothing was changed. Use an "
        "empty one, or have --force delete them"
    ),
    RefusalReason.RETIRED_CREDENTIALS: (
        "this backup is from before {rotations}, and would make the revoked credentials work "
        "again; nothing was changed. On a master that has the new ones, add --keep-credentials. "
        "--force brings the old ones back"
    ),
    RefusalReason.ETCD_IN_USE: (
        "an API server ({all}) uses this etcd; nothing was changed. Stop the other masters "
        "first. For a drill, add --datastore-endpoint '' to use Wherry's own store"
    ),
    RefusalReason.NEWER_ETCD: (
        "etcd holds this cluster, and its objects have changed since the backup; nothing was "
        "changed. Add --etcd-objects keep to continue with them and restore only keys and "
        "settings, or --etcd-objects replace to go back to the backup's"
    ),
    RefusalReason.NOTHING_TO_KEEP: (
        "--etcd-objects keep needs an etcd that holds all of this cluster; nothing was changed. "
        "Name it with the --datastore flags, or restore the backup's objects without that flag"
    ),
    RefusalReason.MISSING_KEY: (
        "the backup lacks the encryption key of {0} in etcd; nothing was changed. Put the newest "
        "file of encryption-provider-config at {1}, or go back to the backup "
        "with --etcd-objects replace"
    ),
    RefusalReason.ETCD_ALARM: (
        "etcd has raised an alarm, and refuses writes; nothing was changed. Follow 'wherry docs "
        "etcd#when-etcd-is-full', and run this again"
    ),
    RefusalReason.ETCD_TOO_SMALL: (
        "the backup may need {0} bytes in etcd, whose quota is {1}; nothing was changed. Raise "
        "--quota-backend-bytes on every member of etcd, or restore into Wherry's own store with "
        "--datastore-endpoint ''"
    ),
    RefusalReason.UNSUPPORTED_SETTINGS: (
        "Wherry {0} would not start with this machine's settings. Remove them first: "
        "sudo wherry install {removals}"
    ),
}


def format_plan(plan: StepBackPlan, *, whole: bool = True) -> list[str]:
    """Return the lines of a plan; unless it is `whole`, long lists of objects are shortened."""
    lines = [f"Plan, compared with {plan.source}:" if plan.source else "Plan:"]
    recreated = _recreated_objects(plan)
    for (effect, topic), group in groupby(plan.consequences, lambda c: (c.effect, c.topic)):
        texts = [
            _format_subject(each, is_recreated=(topic, each.name) in recreated) for each in group
        ]
        more = len(texts) - MAX_OBJECTS
        may_shorten = topic in (PlanTopic.OBJECT, PlanTopic.STATUS) and effect in _SHORTENED
        if not whole and may_shorten and more > 0:
            texts[MAX_OBJECTS:] = [f"... and {more} more, which --dry-run lists"]
        lines += [f"  {_format_enum_name(effect)}: {text}" for text in texts]
    return (
        lines
        if plan.consequences
        else [*lines, "  nothing is lost, and no revoked access is restored"]
    )


def _format_enum_name(value: PlanEffect | PlanTopic) -> str:
    return value.name.lower().replace("_", " ")


def _recreated_objects(plan: StepBackPlan) -> set[tuple[PlanTopic, str]]:
    """Return the objects that were deleted and created again, which have two lines."""
    topics = (PlanTopic.OBJECT, PlanTopic.USER, PlanTopic.VOLUME)
    objects = [each for each in plan.consequences if each.topic in topics]
    newer, older = (
        {(each.topic, each.name) for each in objects if _INCARNATIONS.get(each.effect) == which}
        for which in (_NEWER, _OLDER)
    )
    return newer & older


def _format_subject(each: Consequence, *, is_recreated: bool) -> str:
    name = _escape(each.name)
    for stored, resource in _RESOURCES.items():
        if each.topic is PlanTopic.OBJECT and name.startswith(stored):
            name = resource + name.removeprefix(stored)
    subject = f"{_SUBJECTS.get(each.topic, _format_enum_name(each.topic))} {name}".strip()
    explanation = _EXPLANATIONS.get((each.effect, each.topic))
    if is_recreated:
        subject += _INCARNATIONS.get(each.effect, "")
    return f"{subject}; {explanation}" if explanation else subject


def _escape(name: str) -> str:
    """Escape control characters, which the name of a Role may have."""
    return name if name.isprintable() else ascii(name)[1:-1]


def format_rotations(names: Sequence[str]) -> str:
    """Return the commands that replace these credentials, for a message."""
    return " and ".join(f"'wherry rotate {name}'" for name in names)


def format_refusal(plan: StepBackPlan, refusal: Refusal) -> str:
    """Return the message of one of the plan's refusals, with its remedy."""
    details = [_escape(each) for each in refusal.details]
    removals = [
        f"--{name} ''" for name in plan.affected_names(PlanEffect.UNSUPPORTED, PlanTopic.SETTING)
    ]
    removals += [
        f"--disable {name}" for name in plan.affected_names(PlanEffect.UNSUPPORTED, PlanTopic.ADDON)
    ]
    return _MESSAGES[refusal.reason].format(
        *details,
        all=", ".join(details),
        rotations=format_rotations(details),
        removals=" ".join(removals),
    )


def raise_refusal(plan: StepBackPlan, *, force: bool = False) -> None:
    """Raise `ConfigError` for the plan's first refusal that `force` does not override."""
    for refusal in plan.refusals:
        if not (force and refusal.reason in FORCIBLE):
            raise ConfigError(format_refusal(plan, refusal))
