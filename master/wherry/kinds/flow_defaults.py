"""The FlowSchemas and PriorityLevelConfigurations that every cluster has. Pure.

Source of names and numbers: apiserver `apis/flowcontrol/bootstrap`.
"""

from typing import Final

from wherry.api import Object

CATCH_ALL: Final = "catch-all"
_ALL = ["*"]


def _priority_level_spec(
    shares: int, lendable_percent: int, queues: int = 0, hand: int = 6
) -> Object:
    queuing = {"queues": queues, "handSize": hand, "queueLengthLimit": 50}
    limited = {
        "nominalConcurrencyShares": shares,
        "lendablePercent": lendable_percent,
        "limitResponse": {"type": "Queue", "queuing": queuing} if queues else {"type": "Reject"},
    }
    return {"type": "Limited", "limited": limited}


LEVELS: Final[dict[str, Object]] = {
    "exempt": {"type": "Exempt", "exempt": {}},
    "leader-election": _priority_level_spec(10, 0, 16, hand=4),
    "node-high": _priority_level_spec(40, 25, 64),
    "system": _priority_level_spec(30, 33, 64),
    "workload-high": _priority_level_spec(40, 50, 128),
    "workload-low": _priority_level_spec(100, 90, 128),
    "global-default": _priority_level_spec(20, 50, 128),
    CATCH_ALL: _priority_level_spec(5, 0),
}
"""The specs of the default PriorityLevelConfigurations, by name."""


def _system_subjects(kind: str, name: str) -> list[Object]:
    return [{"kind": kind, kind.lower(): {"name": f"system:{name}"}}]


def _resource_rule(verbs: list[str], group: str, *plurals: str, cluster: bool = True) -> Object:
    rule = {"verbs": verbs, "apiGroups": [group], "resources": list(plurals), "namespaces": _ALL}
    return {**rule, "clusterScope": True} if cluster else rule


def _lease_rule(*verbs: str) -> Object:
    return _resource_rule(list(verbs), "coordination.k8s.io", "leases", cluster=False)


def _flow_schema_spec(
    precedence: int, level: str, method: str, subjects: list[Object], **rules: list[Object]
) -> Object:
    rules = rules or {
        "resourceRules": [_resource_rule(_ALL, "*", "*")],
        "nonResourceRules": [{"verbs": _ALL, "nonResourceURLs": _ALL}],
    }
    return {
        "matchingPrecedence": precedence,
        "priorityLevelConfiguration": {"name": level},
        **({"distinguisherMethod": {"type": method}} if method else {}),
        "rules": [{"subjects": subjects, **rules}],
    }


_EVERYBODY = _system_subjects("Group", "unauthenticated") + _system_subjects(
    "Group", "authenticated"
)
_NODES = _system_subjects("Group", "nodes")
_MANAGER = _system_subjects("User", "kube-controller-manager")
_SCHEDULER = _system_subjects("User", "kube-scheduler")
_KUBE_SYSTEM: list[Object] = [
    {"kind": "ServiceAccount", "serviceAccount": {"namespace": "kube-system", "name": "*"}}
]
_PROBES = {"verbs": ["get"], "nonResourceURLs": ["/healthz", "/readyz", "/livez"]}

SCHEMAS: Final = {
    "exempt": _flow_schema_spec(1, "exempt", "", _system_subjects("Group", "masters")),
    "probes": _flow_schema_spec(2, "exempt", "", _EVERYBODY, nonResourceRules=[_PROBES]),
    "system-leader-election": _flow_schema_spec(
        100,
        "leader-election",
        "ByUser",
        _MANAGER + _SCHEDULER + _KUBE_SYSTEM,
        resourceRules=[_lease_rule("get", "create", "update")],
    ),
    "system-node-high": _flow_schema_spec(
        400,
        "node-high",
        "ByUser",
        _NODES,
        resourceRules=[_resource_rule(_ALL, "", "nodes", "nodes/status"), _lease_rule("*")],
    ),
    "system-nodes": _flow_schema_spec(500, "system", "ByUser", _NODES),
    "kube-controller-manager": _flow_schema_spec(800, "workload-high", "ByNamespace", _MANAGER),
    "kube-scheduler": _flow_schema_spec(800, "workload-high", "ByNamespace", _SCHEDULER),
    "kube-system-service-accounts": _flow_schema_spec(
        900, "workload-high", "ByNamespace", _KUBE_SYSTEM
    ),
    "service-accounts": _flow_schema_spec(
        9000, "workload-low", "ByUser", _system_subjects("Group", "serviceaccounts")
    ),
    "global-default": _flow_schema_spec(9900, "global-default", "ByUser", _EVERYBODY),
    CATCH_ALL: _flow_schema_spec(10000, CATCH_ALL, "ByUser", _EVERYBODY),
}
"""The specs of the default FlowSchemas, by name."""

FIELD_MANAGER: Final = "api-priority-and-fairness-config-producer-v1"
"""Under this name kube-apiserver writes the default objects."""
