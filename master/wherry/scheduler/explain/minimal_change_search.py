"""Finds the smallest changes that would make a pending pod schedulable. Pure.

For each node, the changes that remove all its obstacles are simulated together, and the filter
plugins run again, so a proposal is never a guess. Few changes come before many, cheap ones before
costly ones. An example:

    node-1  4 CPU, 1 free                the pod requests 1.5: `lower the CPU request from 1.5 to 1`
    node-2  8 CPU, taint gpu:NoSchedule  `add a toleration for taint gpu:NoSchedule`
    node-3  0.2 CPU free, cordoned       two changes, so it comes last
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from wherry.scheduler.cache.cache import SchedulerCache
from wherry.scheduler.cache.node_info import PodInfo
from wherry.scheduler.core import rejection_on
from wherry.scheduler.explain.pod_node_changes import (
    ANOTHER_NODE,
    CORDONED,
    NODE_STATES,
    ProposedChange,
)
from wherry.scheduler.explain.rejection_details import Obstacle
from wherry.scheduler.explain.verdicts import node_verdicts
from wherry.scheduler.framework import Profile
from wherry.scheduler.plugins.pod_topology_spread import HOSTNAME
from wherry.scheduler.views import Node

MAX_PROPOSALS: Final = 3
_MAX_TRIALS: Final = 200
_MAX_SHAPES: Final = 20
_ANOTHER: Final = "another-node"


@dataclass(frozen=True, slots=True)
class Proposal:
    """Changes that together let a pod fit on `node`; "" stands for a node to be added."""

    changes: tuple[ProposedChange, ...]
    node: str = ""

    @property
    def text(self) -> str:
        """Return the proposal as a part of a sentence."""
        return " and ".join(change.text for change in self.changes)

    @property
    def cost(self) -> tuple[int, float]:
        """Return the sort key of a proposal: the number of changes, then their total cost."""
        return len(self.changes), sum(change.cost for change in self.changes)


def propose_changes(
    pod: PodInfo, cache: SchedulerCache, profile: Profile, found: Mapping[str, Sequence[Obstacle]]
) -> list[Proposal]:
    """Return proposals that make `pod` schedulable, one per set of obstacles, cheapest first.

    Args:
        pod: A pod that fits nowhere, and is on no node.
        cache: The cluster; it is as before afterwards.
        profile: The plugins.
        found: The obstacles by node name.
    """
    plans: list[tuple[Proposal, frozenset[str]]] = []
    for node, obstacles in found.items():
        changes = {o.change.text: o.change for o in obstacles if o.change is not None}
        if all(o.change is not None for o in obstacles):
            kinds = frozenset(o.what for o in obstacles)
            plans.append((Proposal(tuple(changes.values()), node), kinds))
    proven: dict[frozenset[str], Proposal] = {}
    for plan, kinds in sorted(plans, key=lambda each: (each[0].cost, each[0].node))[:_MAX_TRIALS]:
        if kinds not in proven and _fits_after_changes(plan, pod, cache, profile):
            proven[kinds] = plan
            if len(proven) == MAX_PROPOSALS:
                break
    another = _propose_new_node(pod, cache, profile)
    return sorted([*proven.values(), *another], key=lambda p: p.cost)[:MAX_PROPOSALS]


def _fits_after_changes(
    plan: Proposal, pod: PodInfo, cache: SchedulerCache, profile: Profile
) -> bool:
    """Ask the plugins whether the pod fits once the changes are made."""
    info = cache.node(plan.node)
    if info is None or info.node is None:
        return False
    before = after = info.node
    changed = pod.pod
    for change in plan.changes:
        after = change.node(after)
        changed = change.pod(changed)
    try:
        cache.set_node(after)
        return rejection_on(info, PodInfo.from_pod(changed), cache, profile) is None
    finally:
        cache.set_node(before)


def has_room_for_replicas(
    plan: Proposal, pod: PodInfo, cache: SchedulerCache, profile: Profile, count: int
) -> bool:
    """Tell whether `count` copies of the pod fit, on any nodes, once the changes are made."""
    info = cache.node(plan.node)
    if info is None or info.node is None:
        return False
    before = after = info.node
    changed = pod.pod
    uids = [f"copy-{number}" for number in range(count)]
    for change in plan.changes:
        after = change.node(after)
        changed = change.pod(changed)
    try:
        cache.set_node(after)
        for uid in uids:
            copy = PodInfo.from_pod(
                replace(changed, metadata=replace(changed.metadata, name=uid, uid=uid))
            )
            best = node_verdicts(copy, cache, profile)[0]
            if not best.fits:
                return False
            cache.set_pod(copy, best.node)
        return True
    finally:
        cache.set_node(before)
        for uid in uids:
            cache.remove_pod(uid)


def _propose_new_node(pod: PodInfo, cache: SchedulerCache, profile: Profile) -> list[Proposal]:
    """Propose to add a node like an existing one, if the pod would fit on an empty copy."""
    shapes: dict[str, Node] = {}
    for info in cache.nodes:
        if info.node is not None and len(shapes) < _MAX_SHAPES:
            fresh = _fresh_node_copy(info.node)
            shapes.setdefault(
                repr((fresh.metadata.labels, fresh.spec, info.allocatable)), info.node
            )
    for node in shapes.values():
        cache.set_node(_fresh_node_copy(node))
        try:
            another = cache.node(_ANOTHER)
            if another is not None and rejection_on(another, pod, cache, profile) is None:
                change = ProposedChange(f"add a node like {node.metadata.name}", ANOTHER_NODE)
                return [Proposal((change,))]
        finally:
            cache.remove_node(_ANOTHER)
    return []


def _fresh_node_copy(node: Node) -> Node:
    """Return a new copy of a node: with another name, Ready, and not cordoned."""
    labels = {**node.metadata.labels, HOSTNAME: _ANOTHER}
    taints = [t for t in node.spec.taints if t.key not in (CORDONED, *NODE_STATES)]
    return replace(
        node,
        metadata=replace(node.metadata, name=_ANOTHER, labels=labels),
        spec=replace(
            node.spec, unschedulable=False, taints=taints, pod_cidr="", pod_cidrs=(), provider_id=""
        ),
    )
