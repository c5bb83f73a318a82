"""Fills a ClusterRole that has an `aggregationRule` with the rules of the roles it selects.

Pure. Source: kubernetes `pkg/controller/clusterroleaggregation`.
"""

from collections.abc import Iterable
from typing import Any

import orjson

from wherry.api.kinds import CLUSTER_ROLE
from wherry.control.framework import NOTHING, Apply, Caches, Environment, Index, Result, Source
from wherry.controllers.views import ClusterRole

_AGGREGATED = "aggregated"


def _aggregated_role_index(role: ClusterRole) -> Iterable[str]:
    return () if role.aggregation_rule is None else (_AGGREGATED,)


def _aggregated_role_keys(caches: Caches, _old: Any, _new: Any) -> Iterable[str]:
    return [role.metadata.name for role in caches[CLUSTER_ROLE].by_index(_AGGREGATED, _AGGREGATED)]


def _canonical_rule_json(rule: dict[str, Any]) -> bytes:
    return orjson.dumps({k: v for k, v in rule.items() if v}, option=orjson.OPT_SORT_KEYS)


class ClusterRoleAggregationController:
    """Copies into an aggregated ClusterRole the rules of the ClusterRoles that it selects."""

    name = "clusterrole-aggregation-controller"
    indices = (Index(CLUSTER_ROLE, _AGGREGATED, _aggregated_role_index),)
    sources = (Source(CLUSTER_ROLE, _aggregated_role_keys),)

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Copy the selected roles' rules into the ClusterRole `key`, by selector, then name."""
        role: ClusterRole | None = env.caches[CLUSTER_ROLE].get(key)
        if role is None or role.aggregation_rule is None:
            return NOTHING
        others = sorted(env.caches[CLUSTER_ROLE].values(), key=lambda each: each.metadata.name)
        selectors = [each.compiled() for each in role.aggregation_rule.cluster_role_selectors]
        desired = {
            _canonical_rule_json(rule): rule
            for selector in selectors
            for other in others
            if other is not role and selector.matches(other.metadata.labels)
            for rule in other.rules or ()
        }
        # Compared as sets: two roles that select each other would reorder their rules for ever.
        if desired.keys() == {_canonical_rule_json(rule) for rule in role.rules or ()}:
            return NOTHING
        # Applied, because Argo CD and others know the rules by their field manager's name. The uid
        # keeps the apply from creating a role that was deleted meanwhile.
        meta = role.metadata
        body = {
            "apiVersion": CLUSTER_ROLE.api_version,
            "kind": CLUSTER_ROLE.kind,
            "metadata": {"name": key, "uid": meta.uid, "resourceVersion": meta.resource_version},
            "rules": list(desired.values()) or None,
        }
        return Result([Apply(CLUSTER_ROLE, "", key, body)])
