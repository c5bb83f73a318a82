"""Compares a cluster's present with what a restore, a rollback or a purge would leave. Pure.

The comparison does not know the command. A restore leaves other objects, keys and flags, a
rollback another program, and a purge no volumes and perhaps no store. The result is taken as the
command would really write it, after `revocations.py`: so a user whom that misses is still reported.

Where the present objects cannot be read, or are another cluster's, nothing is known of what was
revoked. The plan then lists everybody who will have access.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Final

from wherry.api.objects import fence
from wherry.machine.settings.flag_merging import as_list, is_same_list
from wherry.machine.shared.encryption_key_mismatch import keys_for
from wherry.machine.shared.settings import IDENTITY
from wherry.machine.step_back import stateful_features
from wherry.machine.step_back.operator_status import changed_statuses
from wherry.machine.step_back.plan_inputs import (
    ACCOUNTS,
    BINDINGS,
    CLAIMS,
    JOIN_TOKENS,
    NAMESPACES,
    NODES,
    SECRETS,
    USERS,
    VOLUMES,
    ClusterState,
    RestoreEnvironment,
    StoredObject,
    StoreState,
    TargetEtcd,
)
from wherry.machine.step_back.stateful_features import RestoreEffect

ENFORCE: Final = "pod-security.kubernetes.io/enforce"
_STRICTNESS: Final = {"baseline": 1, "restricted": 2}
_RBAC: Final = (
    *(BINDINGS, "/registry/clusterrolebindings/"),
    *("/registry/roles/", "/registry/clusterroles/"),
)
_PROTECTIONS: Final = (
    *("/registry/networkpolicies/", "/registry/validatingwebhookconfigurations/"),
    *("/registry/validatingadmissionpolicies/", "/registry/validatingadmissionpolicybindings/"),
)
_NOTHING_AROUND: Final = RestoreEnvironment()


class PlanEffect(Enum):
    """What happens to a thing; a plan is in this order."""

    UNKNOWN = auto()
    HAS_ACCESS = auto()
    ACCESS_RETURNS = auto()
    STAYS_REVOKED = auto()
    STAYS = auto()
    PROTECTION_ENDS = auto()
    UNSUPPORTED = auto()
    UNREADABLE = auto()
    LOST = auto()
    REVERTED = auto()
    UNDELETED = auto()


class PlanTopic(Enum):
    """The kind of thing."""

    PRESENT = auto()
    CLUSTER = auto()
    ETCD_QUOTA = auto()
    LAST_WRITES = auto()
    USER = auto()
    NODE = auto()
    REMOVED_NODES = auto()
    STATIC_TOKEN = auto()
    CREDENTIAL = auto()
    ENCRYPTION = auto()
    ENCRYPTION_KEY = auto()
    FENCE = auto()
    POD_SECURITY = auto()
    VOLUME = auto()
    KEPT_VOLUME = auto()
    SETTING = auto()
    ADDON = auto()
    OBJECT = auto()
    STATUS = auto()


@dataclass(frozen=True, slots=True)
class Consequence:
    """One line of a plan. The name of an object is its key without `/registry/`."""

    effect: PlanEffect
    topic: PlanTopic
    name: str = ""


class RefusalReason(Enum):
    """Why a command refuses; `plan_format.py` has the messages."""

    OLD_MAJORITY = auto()
    NEWER_SURVIVOR = auto()
    OTHER_AUTHORITY = auto()
    FOREIGN_ETCD = auto()
    RETIRED_CREDENTIALS = auto()
    ETCD_IN_USE = auto()
    NEWER_ETCD = auto()
    NOTHING_TO_KEEP = auto()
    MISSING_KEY = auto()
    ETCD_ALARM = auto()
    ETCD_TOO_SMALL = auto()
    UNSUPPORTED_SETTINGS = auto()


FORCIBLE: Final = frozenset(
    {
        RefusalReason.OLD_MAJORITY,
        RefusalReason.NEWER_SURVIVOR,
        RefusalReason.OTHER_AUTHORITY,
        RefusalReason.FOREIGN_ETCD,
        RefusalReason.RETIRED_CREDENTIALS,
    }
)
"""The refusals that `--force` overrides."""


@dataclass(frozen=True, slots=True)
class Refusal:
    """A reason, and the names or numbers for its message."""

    reason: RefusalReason
    details: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class StepBackPlan:
    """What a step back would do; `source` is where the present objects were read."""

    consequences: tuple[Consequence, ...]
    refusals: tuple[Refusal, ...] = ()
    source: str = ""

    def affected_names(self, effect: PlanEffect, topic: PlanTopic) -> list[str]:
        """Return the names of the things of one kind to which `effect` happens."""
        return [c.name for c in self.consequences if (c.effect, c.topic) == (effect, topic)]

    def new_since(self, earlier: "StepBackPlan") -> "StepBackPlan":
        """Return the part of this plan that `earlier` did not have."""
        known = set(earlier.consequences)
        return replace(self, consequences=tuple(c for c in self.consequences if c not in known))

    @property
    def needs_consent(self) -> bool:
        """Tell whether data is lost, access returns or a protection ends, or that may be so."""
        harmless = (PlanEffect.STAYS_REVOKED, PlanEffect.STAYS, PlanEffect.UNDELETED)
        return any(each.effect not in harmless for each in self.consequences)


def plan_step_back(
    present: ClusterState, result: ClusterState, around: RestoreEnvironment = _NOTHING_AROUND
) -> StepBackPlan:
    """Return what is lost, returns or ends between `present` and `result`, and the refusals."""
    found = {
        *_compare_stores(present, result),
        *_compare_volumes(present, result),
        *_compare_credentials(present, result),
        *_compare_encryption(present, result),
        *_compare_settings(present, result),
        *_find_missing_features(result),
        *_find_readmitted_nodes(result),
        *(_object_consequence(PlanEffect.STAYS_REVOKED, key) for key in around.revoked),
        *(_status_consequence(PlanEffect.STAYS, key) for key in around.kept_statuses),
    }
    if around.lost_masters:
        found.add(
            Consequence(PlanEffect.LOST, PlanTopic.LAST_WRITES, ", ".join(around.lost_masters))
        )
    if around.etcd and around.etcd_objects != "keep" and around.etcd.room.quota_bytes is None:
        found.add(Consequence(PlanEffect.UNKNOWN, PlanTopic.ETCD_QUOTA))
    plan = StepBackPlan(tuple(sorted(found, key=lambda c: (c.effect.value, c.topic.value, c.name))))
    refusals = (*_restore_refusals(plan, result, around), *_release_refusals(plan, result))
    return StepBackPlan(plan.consequences, refusals, present.store.source if present.store else "")


def _consequences_for(
    effect: PlanEffect, topic: PlanTopic, names: Iterable[str]
) -> Iterator[Consequence]:
    return (Consequence(effect, topic, name) for name in names)


def _object_consequence(effect: PlanEffect, key: str) -> Consequence:
    if key.startswith(USERS) and key != f"{USERS}default" and effect is not PlanEffect.REVERTED:
        return Consequence(effect, PlanTopic.USER, key.removeprefix(USERS))
    if key.startswith(NODES) and effect is PlanEffect.STAYS_REVOKED:
        return Consequence(effect, PlanTopic.NODE, key.removeprefix(NODES))
    if key.startswith(CLAIMS) and effect in (PlanEffect.LOST, PlanEffect.UNDELETED):
        return Consequence(effect, PlanTopic.VOLUME, key.removeprefix(CLAIMS))
    return Consequence(effect, PlanTopic.OBJECT, key.removeprefix("/registry/"))


def _compare_stores(present: ClusterState, result: ClusterState) -> Iterator[Consequence]:
    now = present.store
    then = result.store or StoreState()
    if now is then:
        return
    is_other = now is not None and bool(then.objects) and not now.is_same_cluster(then)
    if is_other:
        yield Consequence(PlanEffect.LOST, PlanTopic.CLUSTER)
    if now is None or not now.is_current or is_other:
        yield Consequence(PlanEffect.UNKNOWN, PlanTopic.PRESENT)
        yield from _consequences_for(PlanEffect.HAS_ACCESS, PlanTopic.USER, then.users)
        if then.objects:
            yield Consequence(PlanEffect.HAS_ACCESS, PlanTopic.REMOVED_NODES)
    elif then.objects:
        returning = now.removed_nodes - then.removed_nodes
        yield from _consequences_for(PlanEffect.ACCESS_RETURNS, PlanTopic.NODE, returning)
    for key, restored in then.objects.items():
        if not restored.readable:
            yield _object_consequence(PlanEffect.UNREADABLE, key)
    if now is not None:
        yield from _compare_objects(now, StoreState() if is_other else then)
        for key in changed_statuses(now, then):
            yield _status_consequence(PlanEffect.REVERTED, key)


def _status_consequence(effect: PlanEffect, key: str) -> Consequence:
    return Consequence(effect, PlanTopic.STATUS, key.removeprefix("/registry/"))


def _compare_objects(now: StoreState, then: StoreState) -> Iterator[Consequence]:
    for key, actual in now.objects.items():
        restored = then.objects.get(key)
        if actual.is_membership:
            continue
        if restored is None or actual.is_replaced_by(restored):
            ends = key.startswith(_PROTECTIONS) and bool(then.objects)
            yield _object_consequence(PlanEffect.PROTECTION_ENDS if ends else PlanEffect.LOST, key)
        elif actual.digest != restored.digest:
            effect = PlanEffect.ACCESS_RETURNS if key.startswith(_RBAC) else PlanEffect.REVERTED
            yield _object_consequence(effect, key)
        if restored is not None and key.startswith(NAMESPACES):
            yield from _compare_namespace(key.removeprefix(NAMESPACES), actual, restored)
    for key, restored in then.objects.items():
        if restored.is_replaced_by(now.objects.get(key)) and not restored.is_membership:
            grants = restored.is_token or key.startswith((*_RBAC, ACCOUNTS, JOIN_TOKENS))
            yield _object_consequence(
                PlanEffect.ACCESS_RETURNS if grants else PlanEffect.UNDELETED, key
            )


def _compare_namespace(name: str, now: StoredObject, then: StoredObject) -> Iterator[Consequence]:
    if fence.is_fenced(now.labels) and not fence.is_fenced(then.labels):
        yield Consequence(PlanEffect.PROTECTION_ENDS, PlanTopic.FENCE, name)
    before, after = (_STRICTNESS.get(each.labels.get(ENFORCE, ""), 0) for each in (now, then))
    if after < before:
        yield Consequence(PlanEffect.PROTECTION_ENDS, PlanTopic.POD_SECURITY, name)


def _compare_volumes(present: ClusterState, result: ClusterState) -> Iterator[Consequence]:
    """Yield the directories that are removed, with the name of each one's PVC if it is known."""
    names = {}
    for volume in (present.store.objects_with_prefix(VOLUMES) if present.store else {}).values():
        spec = volume.body.get("spec", {})
        if claim := spec.get("claimRef"):
            path = (spec.get("local") or spec.get("hostPath") or {}).get("path")
            names[path] = f"{claim.get('namespace')}/{claim.get('name')}"
    for path in set(present.volumes) - set(result.volumes):
        yield Consequence(PlanEffect.LOST, PlanTopic.VOLUME, names.get(path, path))
    erased = set(present.kept_volumes) - set(result.kept_volumes)
    yield from _consequences_for(PlanEffect.LOST, PlanTopic.KEPT_VOLUME, erased)


def _compare_credentials(present: ClusterState, result: ClusterState) -> Iterator[Consequence]:
    revived = (name for key, name in result.credentials.items() if key in present.retired)
    yield from _consequences_for(PlanEffect.ACCESS_RETURNS, PlanTopic.CREDENTIAL, revived)
    lost = (name for key, name in present.credentials.items() if key not in result.credentials)
    yield from _consequences_for(PlanEffect.LOST, PlanTopic.CREDENTIAL, lost)
    now = present.static_tokens
    then = result.static_tokens or {}
    if now is None:
        yield from _consequences_for(PlanEffect.HAS_ACCESS, PlanTopic.STATIC_TOKEN, then.values())
        return
    returning = (then[k] for k in then.keys() - now)
    ending = (now[k] for k in now.keys() - then)
    yield from _consequences_for(PlanEffect.ACCESS_RETURNS, PlanTopic.STATIC_TOKEN, returning)
    yield from _consequences_for(PlanEffect.LOST, PlanTopic.STATIC_TOKEN, ending)


def _compare_encryption(present: ClusterState, result: ClusterState) -> Iterator[Consequence]:
    now = present.encryption
    then = result.encryption
    if then is None:
        return
    if now is None:  # the master's disk is lost; a value that `then` cannot read has a newer key
        secrets = present.store.objects_with_prefix(SECRETS) if present.store else {}
        changed = {"secrets" for each in secrets.values() if not each.readable}
    else:
        named = {name for entry in (*now, *then) for name in entry.resources}
        changed = {name for name in named if keys_for(then, name)[0] != keys_for(now, name)[0]}
    for resource in changed:
        if (writer := keys_for(then, resource)[0]) == IDENTITY:
            yield Consequence(PlanEffect.PROTECTION_ENDS, PlanTopic.ENCRYPTION, resource)
        else:
            yield Consequence(PlanEffect.ACCESS_RETURNS, PlanTopic.ENCRYPTION_KEY, writer.name)


def _compare_settings(present: ClusterState, result: ClusterState) -> Iterator[Consequence]:
    if present.flags is None or result.flags is None:
        return
    for name, feature in stateful_features.BY_SETTING.items():
        now = present.flags.get(name)
        then = result.flags.get(name)
        differs = not is_same_list(as_list(now), then) if isinstance(then, list) else now != then
        if differs and (now or then) and feature.on_restore is RestoreEffect.REVERTS:
            yield Consequence(PlanEffect.REVERTED, PlanTopic.SETTING, name)


def _find_missing_features(result: ClusterState) -> Iterator[Consequence]:
    flags = result.flags or {}
    release = result.release
    for topic, table, used in (
        (PlanTopic.SETTING, stateful_features.BY_SETTING, list(flags)),
        (PlanTopic.ADDON, stateful_features.BY_ADDON, as_list(flags.get("enable"))),
    ):
        missing = (name for name in used if name in table and table[name].is_missing_in(release))
        yield from _consequences_for(PlanEffect.UNSUPPORTED, topic, missing)


def _find_readmitted_nodes(result: ClusterState) -> Iterator[Consequence]:
    """Yield the removed nodes, if the release does not read their records."""
    if result.store and stateful_features.NODE_RECORDS.is_missing_in(result.release):
        removed = result.store.removed_nodes
        yield from _consequences_for(PlanEffect.ACCESS_RETURNS, PlanTopic.NODE, removed)


def _restore_refusals(
    plan: StepBackPlan, result: ClusterState, around: RestoreEnvironment
) -> Iterator[Refusal]:
    if around.majority:
        yield Refusal(RefusalReason.OLD_MAJORITY, (around.majority,))
    if around.newer_survivors:
        yield Refusal(RefusalReason.NEWER_SURVIVOR, tuple(around.newer_survivors))
    if around.other_authority:
        yield Refusal(RefusalReason.OTHER_AUTHORITY, tuple(around.other_authority))
    etcd = around.etcd or TargetEtcd()
    keeps = around.etcd_objects == "keep"
    if keeps and not etcd.is_same_cluster:
        yield Refusal(RefusalReason.NOTHING_TO_KEEP)
    if etcd.is_foreign:
        yield Refusal(RefusalReason.FOREIGN_ETCD)
    if etcd.serving:
        yield Refusal(RefusalReason.ETCD_IN_USE, tuple(etcd.serving))
    if revived := plan.affected_names(PlanEffect.ACCESS_RETURNS, PlanTopic.CREDENTIAL):
        yield Refusal(RefusalReason.RETIRED_CREDENTIALS, tuple(revived))
    if not keeps:
        yield from _etcd_overwrite_refusals(
            etcd, result, has_chosen=around.etcd_objects is not None
        )
    elif unreadable := plan.affected_names(PlanEffect.UNREADABLE, PlanTopic.OBJECT):
        yield Refusal(RefusalReason.MISSING_KEY, (unreadable[0], around.key_file))


def _etcd_overwrite_refusals(
    etcd: TargetEtcd, result: ClusterState, *, has_chosen: bool
) -> Iterator[Refusal]:
    now = etcd.store
    then = result.store
    room = etcd.room
    if now and then and not (has_chosen or etcd.is_foreign) and any(_compare_objects(now, then)):
        yield Refusal(RefusalReason.NEWER_ETCD)
    if room.quota_bytes is not None and room.needed_bytes > room.quota_bytes:
        yield Refusal(RefusalReason.ETCD_TOO_SMALL, (str(room.needed_bytes), str(room.quota_bytes)))
    if room.has_alarm:
        yield Refusal(RefusalReason.ETCD_ALARM)


def _release_refusals(plan: StepBackPlan, result: ClusterState) -> Iterator[Refusal]:
    if any(each.effect is PlanEffect.UNSUPPORTED for each in plan.consequences):
        yield Refusal(RefusalReason.UNSUPPORTED_SETTINGS, (str(result.release),))
