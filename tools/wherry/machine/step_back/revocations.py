"""Decides which access of a backup stays revoked after its restore. Pure.

Kubernetes revokes by deletion, and a restore is there to undo deletions. So only the objects that
Wherry's own commands make for access are held back, and the plan names the others:

    the backup has           the present has                   the restored store gets
    user bob                 no bob, or one who was added anew no account, token or binding of bob
    bob's token              no such Secret, or a new one      no token, or the present one
    bob as admin in blog     bob as view there                 view
    bob as admin in blog     blog without that binding         no binding
    bob as admin in blog     no blog                           the namespace with its binding
    a join token             none of that name                 none
    the node n1              its record says that it has left  that record, and no Node
    the node n1              a later machine has joined as n1  that record

Users need no record of removals, so this also holds for what earlier releases or kubectl deleted.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from wherry.machine.step_back.plan_inputs import (
    BINDINGS,
    JOIN_TOKENS,
    NAMESPACES,
    NODE_RECORDS,
    NODES,
    USER_TOKENS,
    USERS,
    StoredObject,
    StoreState,
)

Edits = Mapping[str, StoredObject | None]
"""By key, the present object that replaces the saved one; None deletes that."""
_RANKS: Final = {"view": 0, "edit": 1, "admin": 2}
_BINDING: Final = "/wherry-user-"


def revocations(present: StoreState | None, saved: StoreState, *, keeps_keys: bool) -> Edits:
    """Return the changes to `saved` that keep revoked what `present` has revoked.

    `keeps_keys` says that the present ServiceAccount key stays, so the present tokens are valid.
    """
    if present is None or not present.is_same_cluster(saved):
        return {}
    edits: dict[str, StoredObject | None] = {}
    gone = {k for k, each in saved.objects.items() if each.is_replaced_by(present.objects.get(k))}
    removed = {name for name in saved.users if USERS + name in gone}
    for name in saved.users:
        key = USER_TOKENS + name
        token = saved.objects.get(key)
        actual = present.objects.get(key)
        if name in removed:
            edits |= {USERS + name: None, key: None}
        elif keeps_keys and token and actual and actual.readable and actual.digest != token.digest:
            edits[key] = actual
        elif key in gone:
            edits[key] = None
    edits.update(_revoke_bindings(present, saved, removed))
    edits.update(_keep_node_records(present, saved))
    return edits | {key: None for key in gone if key.startswith(JOIN_TOKENS)}


def _keep_node_records(
    present: StoreState, saved: StoreState
) -> Iterator[tuple[str, StoredObject | None]]:
    """Yield the present records, except where the backup knows of a later join or removal."""
    before = saved.node_records
    for name, record in present.node_records.items():
        if name not in before or (
            record != before[name] and record.changed_s >= before[name].changed_s
        ):
            yield NODE_RECORDS + name, present.objects[NODE_RECORDS + name]
            if record.is_removed and NODES + name in saved.objects:
                yield NODES + name, None  # with it, its subnet lease would open the tunnel


def _revoke_bindings(
    present: StoreState, saved: StoreState, removed: set[str]
) -> Iterator[tuple[str, StoredObject | None]]:
    for name, binding in saved.objects_with_prefix(BINDINGS).items():
        namespace, _, user = name.partition(_BINDING)
        if not user:
            continue
        key = BINDINGS + name
        actual = present.objects.get(BINDINGS + name)
        if user in removed or (
            actual is None and _namespace_still_exists(present, saved, namespace)
        ):
            yield key, None
        elif actual is not None and _role_rank(actual) < _role_rank(binding):
            yield key, actual


def _namespace_still_exists(present: StoreState, saved: StoreState, namespace: str) -> bool:
    """Tell whether the saved namespace still exists, and is not being deleted."""
    then, now = (each.objects.get(NAMESPACES + namespace) for each in (saved, present))
    if then is None or now is None or then.is_replaced_by(now):
        return False
    return not now.body.get("metadata", {}).get("deletionTimestamp")


def _role_rank(binding: StoredObject) -> int:
    return _RANKS.get(binding.body.get("roleRef", {}).get("name", ""), len(_RANKS))


def keys_to_report(edits: Edits, saved: StoreState) -> list[str]:
    """Return the keys of `edits` that the plan shows.

    The key of a removed user's account stands for all other keys of that user, and that of a
    removed Node for its record.
    """

    def is_implied(key: str) -> bool:
        if (own := edits[key] or saved.objects.get(key)) and own.is_membership:
            return True
        if key.startswith(USER_TOKENS):
            return edits[key] is not None or USERS + key.removeprefix(USER_TOKENS) in edits
        return key.startswith(BINDINGS) and USERS + key.partition(_BINDING)[2] in edits

    return [key for key in edits if not is_implied(key)]
