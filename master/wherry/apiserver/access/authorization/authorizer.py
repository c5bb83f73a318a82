"""Authorization: asks each authorizer in turn, as `kube-apiserver --authorization-mode=Node,RBAC`.

    system:masters      may do everything, whatever the roles say
    a bootstrap token   may read its own Secret, where a joining master finds the shared files
    Node                `node.py`
    RBAC                `rbac.py`

The first authorizer that allows a request decides. All authorizers read the watch caches and never
wait.
"""

import logging
from collections.abc import Mapping
from typing import Any, Final

import msgspec
import orjson

from wherry.api import kinds
from wherry.apiserver.access.authorization import node
from wherry.apiserver.access.authorization.node_graph import NodeGraph
from wherry.apiserver.access.authorization.rbac import RbacAuthorizer
from wherry.apiserver.access.authorization.rule import PolicyRule
from wherry.apiserver.access.gate import ALLOWED, NO_OPINION, AuthorizationDecision
from wherry.apiserver.cache.cache import WatchCache
from wherry.apiserver.cache.cursor import ChangeCursor
from wherry.apiserver.cache.entry_codec import CacheEntry
from wherry.apiserver.verbs import RequestAttributes, User
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.resource import Resource
from wherry.pki.node_subjects import BOOTSTRAPPERS, MASTERS

log = logging.getLogger(__name__)
RBAC_KINDS: Final = (kinds.CLUSTER_ROLE, kinds.CLUSTER_ROLE_BINDING, kinds.ROLE, kinds.ROLE_BINDING)


class Authorizer:
    """Runs the Node and RBAC authorizers on the roles, bindings and pods in the watch caches."""

    def __init__(self, caches: Mapping[Resource, WatchCache]) -> None:
        self._graph = NodeGraph(caches)
        self._rbac = RbacAuthorizer()
        self._cursors = [
            _rbac_sync_cursor(caches[BUILT_IN[kind]], self._rbac) for kind in RBAC_KINDS
        ]

    def authorize(self, user: User, attributes: RequestAttributes) -> AuthorizationDecision:
        """Decide whether `user` may make the request that `attributes` describes."""
        if MASTERS in user.groups or _is_own_bootstrap_token(user, attributes):
            return ALLOWED
        name = node.node_name_of_user(user)
        first = (
            node.authorize_node(name, attributes, self._graph.belongs_to_node)
            if name
            else NO_OPINION
        )
        if first.allowed:
            return first
        second = self._up_to_date_rbac().authorize(user, attributes)
        return second if second.allowed or not first.reason else first

    def rules_for_user(self, user: User, namespace: str) -> tuple[list[Any], list[Any]]:
        """Return resourceRules and nonResourceRules, as SelfSubjectRulesReview lists them."""
        return (
            [rule.to_dict() for rule in self.rbac_rules_held(user, namespace) if not rule.paths],
            [rule.to_dict() for rule in self.rbac_rules_held(user, "") if rule.paths],
        )

    def rbac_rules_held(self, user: User, namespace: str) -> list[PolicyRule]:
        """Return the user's RBAC rules in `namespace`; with "" only the cluster-wide rules."""
        return self._up_to_date_rbac().rules_for_user(user, namespace)

    def _up_to_date_rbac(self) -> RbacAuthorizer:
        for cursor in self._cursors:
            cursor.advance()
        return self._rbac


def _rbac_sync_cursor(cache: WatchCache, rbac: RbacAuthorizer) -> ChangeCursor:
    """Return a cursor that copies changes of the roles or bindings in `cache` into `rbac`."""
    added: dict[bytes, CacheEntry] = {}

    def apply_change(old: CacheEntry | None, new: CacheEntry | None) -> None:
        if old is not None and added.pop(old.key, None) is not None:
            rbac.remove(orjson.loads(old.object))
        if new is None:
            return
        try:
            rbac.add(orjson.loads(new.object))
        except (KeyError, TypeError, msgspec.ValidationError) as error:
            # It was stored without validation, and must not take other users' rights away.
            log.warning("%r is malformed and grants nothing: %r", new.key, error)
        else:
            added[new.key] = new

    def clear() -> None:
        for entry in list(added.values()):
            apply_change(entry, None)

    return ChangeCursor(cache, apply_change, clear)


def _is_own_bootstrap_token(user: User, attributes: RequestAttributes) -> bool:
    if BOOTSTRAPPERS not in user.groups or not user.name.startswith("system:bootstrap:"):
        return False
    name = f"bootstrap-token-{user.name.rpartition(':')[2]}"
    return attributes == RequestAttributes(
        "get", "", attributes.version, "secrets", "", "kube-system", name
    )
