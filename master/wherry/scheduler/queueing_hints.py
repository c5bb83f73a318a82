"""Queueing hints: which unschedulable pods a change of the cluster may help. Pure.

A node that got room is offered to the waiting pods, the most important first, until it would
be full again: one that can take two pods wakes two of a thousand. A pod that was rejected for
its relation to other pods also waits for those, wherever they are.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any

from wherry.api.kinds import PERSISTENT_VOLUME_CLAIM, RESOURCE_CLAIM, Kind
from wherry.api.objects.resource_claim import resource_claim_keys
from wherry.scheduler.cache.cache import SchedulerCache
from wherry.scheduler.cache.node_info import NodeInfo, PodInfo
from wherry.scheduler.core import rejection_on
from wherry.scheduler.devices.extended_resources import extended_claim_key
from wherry.scheduler.framework import ClusterEvent, ClusterView, Profile, term_selects_pod
from wherry.scheduler.plugins.pod_topology_spread import PodTopologySpread
from wherry.scheduler.queue import QueuedPod


def offer_node_to_waiting_pods(
    waiting: Iterable[Sequence[PodInfo]],
    info: NodeInfo,
    cache: SchedulerCache,
    profile_of: Callable[[PodInfo], Profile],
    nominated: Collection[str] = (),
) -> tuple[list[PodInfo], list[PodInfo], dict[str, ClusterEvent]]:
    """Offer a changed node to the unschedulable pods, highest priority first.

    Return the pods that fit, the pods that may preempt on the node, and by pod uid the further
    events that rejected pods must wait for. The node may reject a pod for a new reason, such as
    affinity where room was lacking before, so that other events matter now.

    Args:
        waiting: Unschedulable pods, in groups of equivalent pods that fit or fail together.
        info: The changed node.
        cache: The cluster; it is unchanged on return.
        profile_of: Returns the plugins for a pod.
        nominated: Uids of pods whose victims are still terminating; these do not preempt again.
    """
    taken: list[PodInfo] = []
    evicting: list[PodInfo] = []
    awaited: dict[str, ClusterEvent] = {}
    try:
        for alike in sorted(waiting, key=lambda pods: -pods[0].priority):
            profile = profile_of(alike[0])
            for index, pod in enumerate(alike):
                rejection = rejection_on(info, pod, cache, profile)
                if rejection is None:
                    cache.set_pod(pod, info.name)
                    taken.append(pod)
                    continue
                if rejection.resolvable and any(
                    other.priority < pod.priority for other in info.pods.values()
                ):
                    evicting += [p for p in alike[index:] if p.uid not in nominated]
                if events := profile.requeue_events_for(frozenset((rejection.plugin,))):
                    awaited |= {other.uid: events for other in alike[index:]}
                break
    finally:
        for pod in taken:
            cache.remove_pod(pod.uid)
    return taken, evicting, awaited


def pods_helped_by_claim_change(
    waiting: Iterable[QueuedPod], kind: Kind, old: Any, new: Any
) -> list[str]:
    """Return the uids of waiting pods that a change of a storage or DRA object may help."""
    event = ClusterEvent.DEVICE if kind.group == RESOURCE_CLAIM.group else ClusterEvent.STORAGE
    pods = [entry.info for entry in waiting if entry.wakes & event]
    key = (new or old).metadata.key
    if kind == PERSISTENT_VOLUME_CLAIM:
        pods = [pod for pod in pods if key in pod.claims]
    elif kind == RESOURCE_CLAIM:
        freed = old is not None and old.results and (new is None or new.results != old.results)
        pods = [
            pod
            for pod in pods
            if freed or key in resource_claim_keys(pod.pod) or key == extended_claim_key(pod.pod)
        ]
    return [pod.uid for pod in pods]


def are_pods_related(pod: PodInfo, other: PodInfo, cluster: ClusterView, profile: Profile) -> bool:
    """Tell whether a change of `other` may help `pod` to be scheduled.

    It may if the two pods share a claim, or if a scheduling rule ties one to the other.
    """
    if not set(pod.claims).isdisjoint(other.claims):
        return True
    mine = (*pod.terms.near, *pod.terms.apart)
    if any(term_selects_pod(term, other, cluster) for term in mine):
        return True
    if any(term_selects_pod(term, pod, cluster) for term in other.terms.apart):
        return True
    return any(
        plugin.hard_constraint_selects(pod, other, cluster)
        for plugin in profile.cross_node_profile.filters
        if isinstance(plugin, PodTopologySpread)
    )
