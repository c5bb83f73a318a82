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
from wherry.apiserver.access.authorization.rbac import Rbac
from wherry.apiserver.access.authorization.rule import Rule
from wherry.apiserver.access.gate import ALLOWED, NO_OPINION, Decision
from wherry.apiserver.cache.cache import WatchCache
from wherry.apiserver.cache.cursor import Cursor
from wherry.apiserver.cache.storage import Entry
from wherry.apiserver.verbs import Attributes, User
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.resource import Resource
from wherry.pki.node import BOOTSTRAPPERS, MASTERS

log = logging.getLogger(__name__)
RBAC_KINDS: Final = (kinds.CLUSTER_ROLE, kinds.CLUSTER_ROLE_BINDING, kinds.ROLE, kinds.ROLE_BINDING)


class Authorizer:
    """Runs the Node and RBAC authorizers on the roles, bindings and pods in the watch caches."""

    def __init__(self, caches: Mapping[Resource, WatchCache]) -> None:
        self._graph = NodeGraph(caches)
        self._rbac = Rbac()
        self._cursors = [_follow(caches[BUILT_IN[kind]], self._rbac) for kind in RBAC_KINDS]

    def decide(self, user: User, attributes: Attributes) -> Decision:
        """Decide whether `user` may make the request that `attributes` describes."""
        if MASTERS in user.groups or _is_own_token(user, attributes):
            return ALLOWED
        name = node.node_of(user)
        first = node.decide(name, attributes, self._graph.related) if name else NO_OPINION
        if first.allowed:
            return first
        second = self._current().decide(user, attributes)
        return second if second.allowed or not first.reason else first

    def rules(self, user: User, namespace: str) -> tuple[list[Any], list[Any]]:
        """Return resourceRules and nonResourceRules, as SelfSubjectRulesReview lists them."""
        return (
            [rule.to_dict() for rule in self.held(user, namespace) if not rule.paths],
            [rule.to_dict() for rule in self.held(user, "") if rule.paths],
        )

    def held(self, user: User, namespace: str) -> list[Rule]:
        """Return the user's RBAC rules in `namespace`; with "" only the cluster-wide rules."""
        return self._current().rules(user, namespace)

    def _current(self) -> Rbac:
        for cursor in self._cursors:
            cursor.advance()
        return self._rbac


def _follow(cache: WatchCache, rbac: Rbac) -> Cursor:
    """Return a cursor that copies changes of the roles or bindings in `cache` into `rbac`."""
    added: dict[bytes, Entry] = {}

    def apply(old: Entry | None, new: Entry | None) -> None:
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
            apply(entry, None)

    return Cursor(cache, apply, clear)


def _is_own_token(user: User, asked: Attributes) -> bool:
    if BOOTSTRAPPERS not in user.groups or not user.name.startswith("system:bootstrap:"):
        return False
    name = f"bootstrap-token-{user.name.rpartition(':')[2]}"
    return asked == Attributes("get", "", asked.version, "secrets", "", "kube-system", name)
