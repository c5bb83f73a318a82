"""Node lifecycle controller: sets nodes without heartbeats to NotReady and taints them. Pure.

    heartbeat (Lease renewed, or node status posted) seen   ... 50 s of silence ...
      -> conditions Unknown "Kubelet stopped posting node status."
      -> pods on it: Ready False, so that Services leave them out
      -> taints node.kubernetes.io/unreachable:NoSchedule, and :NoExecute with `timeAdded`
         (in turn, as `wherry.controllers.node.zones` allows)
      -> (wherry.controllers.node.taint_eviction deletes pods as their tolerations run out)

Silence counts only while we could have heard something: a gap in our own contact with the
API server starts every node's grace period anew, or the return of the masters would look
like the death of all nodes. It is measured on our own clock from the moment at which a heartbeat
was *seen to change*; the dates inside heartbeats are of other hosts and are only compared with each
other. A new leader therefore gives every node a whole grace period.

When *no* node is ready it still is probably us who are cut off: then nobody is evicted and
no Service loses its endpoints.

If the agent itself reports Ready=False, its pods keep their readiness, which it still reports.

A new Node has the taint not-ready:NoSchedule from admission, and loses it here when it says that
it is ready: the scheduler puts no pod on a node whose network does not exist yet.
Source: kubernetes `pkg/controller/nodelifecycle`.
"""

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from wherry.api import Json
from wherry.api.conditions import find, to_json
from wherry.api.kinds import LEASE, NODE, POD
from wherry.api.objects import Condition, Lease, Node, Pod, Taint
from wherry.api.times import format_time
from wherry.control.framework import (
    Action,
    Caches,
    Emit,
    Environment,
    Index,
    Patch,
    Result,
    Source,
    own_key,
    reference,
)
from wherry.controllers.node.zones import (
    EvictionRates,
    ZoneNodeCounts,
    count_nodes_by_zone,
    eviction_rate,
    next_taint_delay_s,
    zone_of,
)
from wherry.controllers.views import to_dict
from wherry.controllers.workload.pod_node_lookups import NODE_INDEX, node_name_index

LEASE_NAMESPACE: Final = "kube-node-lease"
GRACE_S: Final = 50.0
"""`--node-monitor-grace-period`."""
STARTUP_GRACE_S: Final = 60.0
"""`--node-startup-grace-period`."""
PROBE_S: Final = 5.0
"""How long without a heartbeat until the controller probes the API server."""
BLIND_S: Final = 15.0
"""After the API server was unreachable for this long, grace periods begin anew."""
SURVEY_S: Final = 1.0
"""How long a count of the zones' ready nodes is used."""

NOT_READY: Final = "node.kubernetes.io/not-ready"
UNREACHABLE: Final = "node.kubernetes.io/unreachable"
UNSCHEDULABLE: Final = "node.kubernetes.io/unschedulable"
_BY_CONDITION: Final[Mapping[tuple[str, str], str]] = {
    ("Ready", "False"): NOT_READY,
    ("Ready", "Unknown"): UNREACHABLE,
    ("MemoryPressure", "True"): "node.kubernetes.io/memory-pressure",
    ("DiskPressure", "True"): "node.kubernetes.io/disk-pressure",
    ("PIDPressure", "True"): "node.kubernetes.io/pid-pressure",
    ("NetworkUnavailable", "True"): "node.kubernetes.io/network-unavailable",
}
_OLD_LABELS: Final[Mapping[str, str]] = {
    "beta.kubernetes.io/os": "kubernetes.io/os",
    "beta.kubernetes.io/arch": "kubernetes.io/arch",
    "beta.kubernetes.io/instance-type": "node.kubernetes.io/instance-type",
    "failure-domain.beta.kubernetes.io/zone": "topology.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region": "topology.kubernetes.io/region",
}
"""Deprecated node labels, and the stable ones with the same values.

Upstream leaves the last three to cloud providers.
"""
_MANAGED: Final = frozenset((*_BY_CONDITION.values(), UNSCHEDULABLE))
_EVICTING: Final = frozenset((NOT_READY, UNREACHABLE))
_HEARTBEAT_CONDITIONS: Final = ("Ready", "MemoryPressure", "DiskPressure", "PIDPressure")


@dataclass(frozen=True, slots=True)
class NodeHeartbeat:
    """A node's last heartbeat (Lease and status times), and when this process first saw it."""

    sign: tuple[str, str]
    seen_s: float


def observe_heartbeat(
    last: NodeHeartbeat | None, node: Node, lease: Lease | None, now: float
) -> NodeHeartbeat:
    """Return `last` if the node's Lease and status show no new heartbeat, else one seen `now`."""
    ready = find(node.status.conditions, "Ready")
    renewed = lease.spec.renew_time if lease is not None else None
    # Our own marking changes the conditions too, but never their heartbeat date.
    posted = ready.last_heartbeat_time if ready is not None else None
    sign = (renewed or "", posted or "")
    return last if last is not None and last.sign == sign else NodeHeartbeat(sign, now)


def reconcile(
    node: Node,
    pods: Iterable[Pod],
    heartbeat: NodeHeartbeat,
    *,
    now: float,
    grace_s: float = GRACE_S,
    cut_off: bool = False,
    may_evict: bool = True,
) -> Result:
    """Return the updates of a node's conditions, taints and labels, and of its pods' readiness.

    Args:
        node: The node.
        pods: The pods bound to it.
        heartbeat: The node's last heartbeat, with the time when it was seen.
        now: The current time, in epoch seconds.
        grace_s: Silence after which the node counts as lost.
        cut_off: No node is ready, so the fault is probably ours: taints that evict are
            taken away, and pods keep their readiness, so that Services keep their endpoints.
        may_evict: It is the node's turn to get a taint that evicts, if it needs one.

    Returns:
        The status first, then taints and labels, then the pods' readiness.
    """
    actions: list[Action] = []
    left_s = heartbeat.seen_s + grace_s - now
    if left_s <= 0:
        conditions = _unknown_conditions(node, now)
        if conditions != node.status.conditions:
            actions += _node_condition_actions(node, conditions)
            node = replace(node, status=replace(node.status, conditions=conditions))
    body: Json = {}
    evicts = not cut_off and (may_evict or _has_eviction_taint(node))
    taints = _desired_taints(node, now, evicts=evicts)
    if taints != node.spec.taints:
        body["spec"] = {"taints": [_taint_to_json(t) for t in taints] or None}
    labels = _missing_beta_labels(node.metadata.labels)
    if labels:
        body["metadata"] = {"labels": labels}
    if body:
        # Without a revision after the status was written: that has moved it.
        revision = "" if actions else node.metadata.resource_version
        meta = node.metadata
        actions.append(Patch(NODE, "", meta.name, body, uid=meta.uid, revision=revision))
    ready = find(node.status.conditions, "Ready")
    if ready is not None and ready.status == "Unknown" and not cut_off:
        actions += [
            _pod_not_ready_patch(pod, now) for pod in pods if pod.ready and not pod.finished
        ]
    return Result(actions, left_s if left_s > 0 else None)


def _unknown_conditions(node: Node, now: float) -> list[Condition]:
    """Return the node's conditions with Ready and the pressure conditions set to Unknown."""
    date = format_time(now)
    conditions = list(node.status.conditions)
    for type_ in _HEARTBEAT_CONDITIONS:
        old = find(conditions, type_)
        if old is None:
            new = Condition(
                type=type_,
                status="Unknown",
                reason="NodeStatusNeverUpdated",
                message="Kubelet never posted node status.",
                last_transition_time=date,
                last_heartbeat_time=node.metadata.creation_timestamp,
            )
            conditions.append(new)
        elif old.status != "Unknown":
            new = replace(
                old,
                status="Unknown",
                reason="NodeStatusUnknown",
                message="Kubelet stopped posting node status.",
                last_transition_time=date,
            )
            conditions = [new if c is old else c for c in conditions]
    return conditions


def _node_condition_actions(node: Node, conditions: list[Condition]) -> list[Action]:
    """Return the patch of the node's conditions, and a NodeNotReady Event if it was ready.

    The patch carries the resourceVersion, so it fails if the agent has posted a status meanwhile.
    """
    meta = node.metadata
    body = {"status": {"conditions": [to_json(c) for c in conditions]}}
    patch = Patch(
        NODE,
        "",
        meta.name,
        body,
        subresource="status",
        uid=meta.uid,
        revision=meta.resource_version,
    )
    was = find(node.status.conditions, "Ready")
    if was is None or was.status != "True":
        return [patch]
    message = f"Node {meta.name} status is now: NodeNotReady"
    return [patch, Emit(node_reference(node), "Normal", "NodeNotReady", message)]


def _has_eviction_taint(node: Node) -> bool:
    """Tell whether the node has the NoExecute taint `not-ready` or `unreachable`."""
    return any(t.effect == "NoExecute" and t.key in _EVICTING for t in node.spec.taints)


def needs_no_execute_taint(node: Node, *, silent: bool) -> bool:
    """Tell whether a node should get a NoExecute taint, which its zone's rate limit may delay."""
    ready = find(node.status.conditions, "Ready")
    lost = silent or (ready is not None and ready.status != "True")
    return lost and not _has_eviction_taint(node)


def _desired_taints(node: Node, now: float, *, evicts: bool) -> list[Taint]:
    """Return the taints that the node's conditions call for, plus all that others have set."""
    keys = [
        key
        for c in node.status.conditions
        if (key := _BY_CONDITION.get((c.type, c.status))) is not None
    ]
    evicting = [key for key in keys if key in _EVICTING] if evicts else []
    if find(node.status.conditions, "Ready") is None:  # a new node that has not said anything yet
        keys.append(NOT_READY)
    if node.spec.unschedulable:
        keys.append(UNSCHEDULABLE)
    wanted = [(key, "NoSchedule") for key in keys] + [(key, "NoExecute") for key in evicting]
    have = {(t.key, t.effect) for t in node.spec.taints}
    kept = [
        t for t in node.spec.taints if (t.key, t.effect) in wanted or not _is_condition_taint(t)
    ]
    date = format_time(now)
    new = [
        Taint(key=key, effect=effect, time_added=date)
        for key, effect in wanted
        if (key, effect) not in have
    ]
    return [*kept, *new]


def _is_condition_taint(taint: Taint) -> bool:
    if taint.effect == "NoExecute":
        return taint.key in _EVICTING
    return taint.effect == "NoSchedule" and taint.key in _MANAGED


def _missing_beta_labels(labels: Mapping[str, str]) -> dict[str, str]:
    """Return the deprecated beta labels to set on a node, copied from its stable labels."""
    return {
        old: labels[new]
        for old, new in _OLD_LABELS.items()
        if new in labels and labels.get(old) != labels[new]
    }


def _taint_to_json(taint: Taint) -> Json:
    return {key: value for key, value in to_dict(taint).items() if value}


def _pod_not_ready_patch(pod: Pod, now: float) -> Patch:
    conditions = [
        replace(c, status="False", last_transition_time=format_time(now))
        if c.type == "Ready"
        else c
        for c in pod.status.conditions
    ]
    meta = pod.metadata
    return Patch(
        POD,
        meta.namespace,
        meta.name,
        {"status": {"conditions": [to_json(c) for c in conditions]}},
        subresource="status",
        uid=meta.uid,
        revision=meta.resource_version,
    )


def node_reference(node: Node) -> Json:
    """Return an Event's `involvedObject` for a node, with its name as uid, as kubelets write it."""
    return {**reference(NODE, node.metadata), "uid": node.metadata.name}


def _node_keys(caches: Caches, old: Node | None, new: Node | None) -> Sequence[str]:
    """Return the name of the changed Node, to queue it.

    Return all Nodes' names when the first Node becomes ready, or the last ready one stops being so.
    """
    was_ready = old is not None and old.ready
    is_ready = new is not None and new.ready
    if was_ready != is_ready and sum(node.ready for node in caches[NODE].values()) <= 1:
        return [n.metadata.name for n in caches[NODE].values()]
    return list(own_key(caches, old, new))


class NodeLifecycleController:
    """Tracks node heartbeats, marks silent nodes NotReady, and sets their condition taints.

    Args:
        grace_s: Silence after which a node counts as lost.
        startup_grace_s: The same for a node that has never posted its status.
        rates: The rate limits for NoExecute taints in a zone.
        monotonic: Returns this process's monotonic time, in seconds.
    """

    name = "node-lifecycle-controller"

    def __init__(
        self,
        *,
        monotonic: Callable[[], float],
        grace_s: float = GRACE_S,
        startup_grace_s: float = STARTUP_GRACE_S,
        rates: EvictionRates | None = None,
    ) -> None:
        self._grace_s = grace_s
        self._startup_grace_s = startup_grace_s
        self._rates = rates or EvictionRates()
        self._zones: Mapping[tuple[str, str], ZoneNodeCounts] = {}
        self._surveyed_s = -SURVEY_S
        self._turns: dict[tuple[str, str], tuple[str, float]] = {}
        self._monotonic = monotonic
        self._heartbeats: dict[str, NodeHeartbeat] = {}
        self._contact_s = monotonic()
        self.sources = (Source(NODE, _node_keys), Source(LEASE, self._lease_keys))
        self.indices = (Index(POD, NODE_INDEX, node_name_index),)

    def _lease_keys(self, _caches: Caches, old: Lease | None, new: Lease | None) -> Sequence[str]:
        """Return the name of a changed Lease's node; any Lease event proves API server contact."""
        self._record_api_contact()
        lease = new if new is not None else old
        if lease is None or lease.metadata.namespace != LEASE_NAMESPACE:
            return ()
        return (lease.metadata.name,)

    def _record_api_contact(self) -> None:
        """Record contact with the API server; after an outage, restart all grace periods."""
        now_s = self._monotonic()
        if now_s - self._contact_s > BLIND_S:
            self._heartbeats = {
                name: NodeHeartbeat(h.sign, now_s) for name, h in self._heartbeats.items()
            }
        self._contact_s = now_s

    async def reconcile(self, key: str, env: Environment) -> Result:
        if self._monotonic() - self._contact_s > PROBE_S:
            await env.fetch(NODE, key)
            self._record_api_contact()
        node: Node | None = env.caches[NODE].get(key)
        if node is None:
            self._heartbeats.pop(key, None)
            return Result()
        lease: Lease | None = env.caches[LEASE].get(f"{LEASE_NAMESPACE}/{key}")
        known = find(node.status.conditions, "Ready") is not None
        grace_s = self._grace_s if known else self._startup_grace_s
        heartbeat = await self._last_heartbeat(node, lease, env, grace_s)
        if not env.current:
            return Result()
        shift_s = env.now - self._monotonic()  # decisions are made in dates
        turn_s = self._rate_limit_delay_s(
            node, env, silent=heartbeat.seen_s + grace_s <= self._monotonic()
        )
        result = reconcile(
            node,
            env.caches[POD].by_index(NODE_INDEX, key),
            NodeHeartbeat(heartbeat.sign, heartbeat.seen_s + shift_s),
            now=env.now,
            grace_s=grace_s,
            cut_off=not any(node.ready for node in env.caches[NODE].values()),
            may_evict=not turn_s,
        )
        again_s = min(turn_s or math.inf, math.inf if result.again_s is None else result.again_s)
        return Result(result.actions, None if again_s == math.inf else min(again_s, PROBE_S))

    def _rate_limit_delay_s(self, node: Node, env: Environment, *, silent: bool) -> float:
        """Return the seconds that the zone's rate limit delays the node's NoExecute taint.

        Return 0 if the node may have the taint now, or needs none.
        """
        if not needs_no_execute_taint(node, silent=silent):
            return 0.0
        now_s = self._monotonic()
        name = zone_of(node)
        if now_s - self._surveyed_s >= SURVEY_S:
            self._zones = count_nodes_by_zone(env.caches[NODE].values())
            self._surveyed_s = now_s
        last_node, last_s = self._turns.get(name, ("", None))
        if last_node == node.metadata.name:  # its taint was not written
            return 0.0
        left_s = next_taint_delay_s(last_s, eviction_rate(name, self._zones, self._rates), now_s)
        if not left_s:
            self._turns[name] = (node.metadata.name, now_s)
        return min(left_s, PROBE_S)  # the zone's state may change

    async def _last_heartbeat(
        self, node: Node, lease: Lease | None, env: Environment, grace_s: float
    ) -> NodeHeartbeat:
        """Return a node's last heartbeat; one that seems too old is checked with the API server."""
        name = node.metadata.name
        now_s = self._monotonic()
        heartbeat = observe_heartbeat(self._heartbeats.get(name), node, lease, now_s)
        if lease is not None and now_s - heartbeat.seen_s >= grace_s:
            live = await env.fetch(LEASE, name, LEASE_NAMESPACE)
            if (
                live is not None
                and live.metadata.resource_version != lease.metadata.resource_version
            ):
                heartbeat = NodeHeartbeat(heartbeat.sign, now_s)
        self._heartbeats[name] = heartbeat
        return heartbeat
