"""The FlowSchemas and PriorityLevelConfigurations that every cluster has. Pure.

Source of names and numbers: apiserver `apis/flowcontrol/bootstrap`.
"""

from typing import Final

from wherry.api import Object

CATCH_ALL: Final = "catch-all"
_ALL = ["*"]


def _level(shares: int, lendable_percent: int, queues: int = 0, hand: int = 6) -> Object:
    queuing = {"queues": queues, "handSize": hand, "queueLengthLimit": 50}
    limited = {
        "nominalConcurrencyShares": shares,
        "lendablePercent": lendable_percent,
        "limitResponse": {"type": "Queue", "queuing": queuing} if queues else {"type": "Reject"},
    }
    return {"type": "Limited", "limited": limited}


LEVELS: Final[dict[str, Object]] = {
    "exempt": {"type": "Exempt", "exempt": {}},
    "leader-election": _level(10, 0, 16, hand=4),
    "node-high": _level(40, 25, 64),
    "system": _level(30, 33, 64),
    "workload-high": _level(40, 50, 128),
    "workload-low": _level(100, 90, 128),
    "global-default": _level(20, 50, 128),
    CATCH_ALL: _level(5, 0),
}
"""The specs of the default PriorityLevelConfigurations, by name."""


def _subject(kind: str, name: str) -> list[Object]:
    return [{"kind": kind, kind.lower(): {"name": f"system:{name}"}}]


def _resources(verbs: list[str], group: str, *plurals: str, cluster: bool = True) -> Object:
    rule = {"verbs": verbs, "apiGroups": [group], "resources": list(plurals), "namespaces": _ALL}
    return {**rule, "clusterScope": True} if cluster else rule


def _leases(*verbs: str) -> Object:
    return _resources(list(verbs), "coordination.k8s.io", "leases", cluster=False)


def _schema(
    precedence: int, level: str, method: str, subjects: list[Object], **rules: list[Object]
) -> Object:
    rules = rules or {
        "resourceRules": [_resources(_ALL, "*", "*")],
        "nonResourceRules": [{"verbs": _ALL, "nonResourceURLs": _ALL}],
    }
    return {
        "matchingPrecedence": precedence,
        "priorityLevelConfiguration": {"name": level},
        **({"distinguisherMethod": {"type": method}} if method else {}),
        "rules": [{"subjects": subjects, **rules}],
    }


_EVERYBODY = _subject("Group", "unauthenticated") + _subject("Group", "authenticated")
_NODES = _subject("Group", "nodes")
_MANAGER = _subject("User", "kube-controller-manager")
_SCHEDULER = _subject("User", "kube-scheduler")
_KUBE_SYSTEM: list[Object] = [
    {"kind": "ServiceAccount", "serviceAccount": {"namespace": "kube-system", "name": "*"}}
]
_PROBES = {"verbs": ["get"], "nonResourceURLs": ["/healthz", "/readyz", "/livez"]}

SCHEMAS: Final = {
    "exempt": _schema(1, "exempt", "", _subject("Group", "masters")),
    "probes": _schema(2, "exempt", "", _EVERYBODY, nonResourceRules=[_PROBES]),
    "system-leader-election": _schema(
        100,
        "leader-election",
        "ByUser",
        _MANAGER + _SCHEDULER + _KUBE_SYSTEM,
        resourceRules=[_leases("get", "create", "update")],
    ),
    "system-node-high": _schema(
        400,
        "node-high",
        "ByUser",
        _NODES,
        resourceRules=[_resources(_ALL, "", "nodes", "nodes/status"), _leases("*")],
    ),
    "system-nodes": _schema(500, "system", "ByUser", _NODES),
    "kube-controller-manager": _schema(800, "workload-high", "ByNamespace", _MANAGER),
    "kube-scheduler": _schema(800, "workload-high", "ByNamespace", _SCHEDULER),
    "kube-system-service-accounts": _schema(900, "workload-high", "ByNamespace", _KUBE_SYSTEM),
    "service-accounts": _schema(
        9000, "workload-low", "ByUser", _subject("Group", "serviceaccounts")
    ),
    "global-default": _schema(9900, "global-default", "ByUser", _EVERYBODY),
    CATCH_ALL: _schema(10000, CATCH_ALL, "ByUser", _EVERYBODY),
}
"""The specs of the default FlowSchemas, by name."""
