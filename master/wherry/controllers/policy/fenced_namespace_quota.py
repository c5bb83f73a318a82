"""Gives each fenced namespace a ResourceQuota and a LimitRange, and takes them away again. Pure.

They are created when they are missing and never overwritten, so an administrator can edit them.
"""

from collections.abc import Iterable
from typing import Any, Final

from wherry.api.kinds import LIMIT_RANGE, NAMESPACE, RESOURCE_QUOTA
from wherry.api.objects import fence
from wherry.control.framework import Action, Caches, Create, Environment, Result, Source, own_key
from wherry.control.guarded import delete

HARD_LIMITS: Final = {
    "pods": "30",
    "requests.cpu": "2",
    "requests.memory": "4Gi",
    "limits.memory": "8Gi",
    "limits.ephemeral-storage": "32Gi",
    "persistentvolumeclaims": "10",
    "requests.storage": "50Gi",
    "services": "30",
    "services.nodeports": "5",
    "services.loadbalancers": "0",  # one could take port 443 of every node
}
CONTAINER_DEFAULTS: Final[dict[str, Any]] = {
    "type": "Container",
    "default": {"memory": "512Mi", "ephemeral-storage": "1Gi"},
    "defaultRequest": {"cpu": "20m", "memory": "64Mi", "ephemeral-storage": "16Mi"},
}
_SPECS: Final = {
    LIMIT_RANGE: {"limits": [CONTAINER_DEFAULTS]},
    RESOURCE_QUOTA: {"hard": HARD_LIMITS},
}
"""The LimitRange comes first: without its defaults, the quota refuses pods that name no limits."""


def _fence_namespace_keys(_caches: Caches, old: Any, new: Any) -> Iterable[str]:
    meta = (new or old).metadata
    return (meta.namespace,) if meta.name == fence.LIMITS and not (old and new) else ()


class FenceController:
    """Keeps the ResourceQuota and the LimitRange `wherry-fence` in the fenced namespaces."""

    name = "namespace-fence-controller"
    indices = ()
    sources = (
        Source(NAMESPACE, own_key),
        *(Source(kind, _fence_namespace_keys) for kind in _SPECS),
    )

    async def reconcile(self, key: str, env: Environment) -> Result:
        namespace = env.caches[NAMESPACE].get(key)
        if namespace is None or namespace.metadata.deleting or not env.current:
            return Result()
        fenced = fence.is_fenced(namespace.metadata.labels)
        actions: list[Action] = []
        for kind, spec in _SPECS.items():
            actual = env.caches[kind].get(f"{key}/{fence.LIMITS}")
            if fenced and actual is None:
                meta = {"name": fence.LIMITS, "labels": {fence.LABEL: "true"}}
                body = {"apiVersion": "v1", "kind": kind.kind, "metadata": meta, "spec": spec}
                actions.append(Create(kind, key, body, exists_ok=True))
            elif actual is not None and not fenced and fence.is_fenced(actual.metadata.labels):
                live = await env.fetch(NAMESPACE, key)
                if live is not None and not fence.is_fenced(live.metadata.labels):
                    actions.append(delete(kind, actual.metadata))
        return Result(actions)
