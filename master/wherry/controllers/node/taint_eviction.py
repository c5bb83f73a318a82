"""Taint eviction: deletes pods that do not tolerate a NoExecute taint of their node. Pure.

A toleration may last for `tolerationSeconds` only, counted from when the taint was added
(`timeAdded`; a taint without that date counts from when it was first seen here). So a
restart of this process neither forgets nor extends anybody's time. A pod that comes to a
tainted node has its whole time from then on.
Source: kubernetes `pkg/controller/tainteviction`.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from wherry.api.conditions import find
from wherry.api.kinds import NODE, POD
from wherry.api.objects import Node, Pod, Taint
from wherry.api.times import parse_time
from wherry.control.framework import (
    Action,
    Caches,
    Delete,
    Emit,
    Environment,
    Index,
    Result,
    Source,
    reference,
)
from wherry.controllers.pre_delete_reads import BEHIND, fetch_live_node, has_delete_action
from wherry.controllers.workload.pod_disruption import disruption_target_patch
from wherry.controllers.workload.pod_node_lookups import (
    NO_EXECUTE,
    NODE_INDEX,
    TaintId,
    node_name_index,
    taint_id,
    tolerated_until,
)

_WHY: Final = "DeletionByTaintManager", "Taint manager: deleting due to NoExecute taint"


def eviction_time(
    pod: Pod, taints: Sequence[Taint], first_seen: Mapping[TaintId, float]
) -> float | None:
    """Return the epoch time at which `taints` evict the pod; None if they never do.

    For each taint the first toleration that matches it decides.

    Args:
        pod: The pod.
        taints: The NoExecute taints of its node.
        first_seen: When a taint without `timeAdded` was first seen, by (key, value).
    """
    dates = []
    for taint in taints:
        matching = [t for t in pod.spec.tolerations if t.tolerates(taint)]
        dates.append(
            tolerated_until(matching[:1], [taint], first_seen, since=_pod_scheduled_time(pod))
        )
    return min((date for date in dates if date is not None), default=None)


def _pod_scheduled_time(pod: Pod) -> float:
    scheduled = find(pod.status.conditions, "PodScheduled")
    date = scheduled.last_transition_time if scheduled is not None else None
    date = date or pod.metadata.creation_timestamp
    return parse_time(date) if date else 0.0


def reconcile(
    pods: Iterable[Pod], taints: Sequence[Taint], first_seen: Mapping[TaintId, float], *, now: float
) -> Result:
    """Return the evictions of a tainted node's pods that are due, and the delay until the next.

    Args:
        pods: The pods bound to the node.
        taints: The node's NoExecute taints.
        first_seen: When each taint without `timeAdded` was first seen, by (key, value).
        now: The current time, in epoch seconds.
    """
    doomed: list[Pod] = []
    next_s: float | None = None
    for pod in pods:
        if pod.metadata.deleting or pod.finished:
            continue
        date = eviction_time(pod, taints, first_seen)
        if date is None:
            continue
        if date <= now:
            doomed.append(pod)
        elif next_s is None or date - now < next_s:
            next_s = date - now
    return Result(
        [*(disruption_target_patch(pod, _WHY, now) for pod in doomed), *_eviction_actions(doomed)],
        next_s,
    )


def _eviction_actions(pods: Iterable[Pod]) -> list[Action]:
    metas = [pod.metadata for pod in pods]
    told = [
        Emit(
            reference(POD, meta),
            "Normal",
            "TaintManagerEviction",
            f"Marking for deletion Pod {meta.key}",
        )
        for meta in metas
    ]
    return [*told, *(Delete(POD, meta.namespace, meta.name, meta.uid) for meta in metas)]


def _no_execute_taints(node: Node) -> list[Taint]:
    return [t for t in node.spec.taints if t.effect == NO_EXECUTE]


def _node_keys(_caches: Caches, old: Node | None, new: Node | None) -> Sequence[str]:
    before = _no_execute_taints(old) if old is not None else []
    after = _no_execute_taints(new) if new is not None else []
    node = new if new is not None else old
    return (node.metadata.name,) if node is not None and before != after else ()


def _pod_keys(caches: Caches, old: Pod | None, new: Pod | None) -> Sequence[str]:
    """Return the name of a pod's NoExecute-tainted node after binding or a toleration change."""
    if new is None or not new.spec.node_name:
        return ()
    if old is not None and (old.spec.node_name, old.spec.tolerations) == (
        new.spec.node_name,
        new.spec.tolerations,
    ):
        return ()
    node = caches[NODE].get(new.spec.node_name)
    return (new.spec.node_name,) if node is not None and _no_execute_taints(node) else ()


class TaintEvictionController:
    """Deletes the pods that do not, or no longer, tolerate a NoExecute taint of their node."""

    name = "taint-eviction-controller"

    def __init__(self) -> None:
        self._first_seen: dict[str, dict[TaintId, float]] = {}
        self.sources = (Source(NODE, _node_keys), Source(POD, _pod_keys))
        self.indices = (Index(POD, NODE_INDEX, node_name_index),)

    async def reconcile(self, key: str, env: Environment) -> Result:
        node: Node | None = env.caches[NODE].get(key)
        taints = _no_execute_taints(node) if node is not None else []
        if not taints:
            self._first_seen.pop(key, None)
            return Result()
        before = self._first_seen.get(key, {})
        seen = {taint_id(t): before.get(taint_id(t), env.now) for t in taints}
        self._first_seen[key] = seen
        result = reconcile(env.caches[POD].by_index(NODE_INDEX, key), taints, seen, now=env.now)
        if has_delete_action(result):
            live = await fetch_live_node(env, key)
            if live is None or _no_execute_taints(live) != taints:
                return BEHIND
        return result
