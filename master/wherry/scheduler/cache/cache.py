"""The scheduler's cache: nodes, their pods, and pods that it has assumed there. Pure.

A pod is *assumed* on its node from the decision on, while the binding is under way, so that
the next decision does not give the same room away twice. The watch confirms it; a binding
that fails is forgotten. Decisions run between two changes, never during one, so what they
see is one consistent snapshot without a copy.

Pods are also counted by `PodGroupKey` (equal namespace, controller and labels), so an affinity or
spread rule about a thousand replicas looks at one group and its nodes, not at a thousand pods.
"""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import TypeVar

from wherry.api.objects import Service
from wherry.scheduler.affinity import AffinityTerm, WeightedAffinityTerm
from wherry.scheduler.cache.assumed import ClaimCaches
from wherry.scheduler.cache.node_info import NodeInfo, PodGroupKey, PodInfo
from wherry.scheduler.cache.node_set import (
    NodeSet,
    Partition,
    from_positions,
    move_node,
    partition,
    position_range,
)
from wherry.scheduler.framework import ClusterEvent
from wherry.scheduler.views import ContainerImage, Node, Pod

K = TypeVar("K")
Counts = dict[K, dict[str, int]]
"""How many pods with something in common are on each node, by node name."""
_MAX_LABELS = 1024
"""Keys of node labels that are indexed at once; pods may name any number."""


class SchedulerCache:
    """The scheduler's indexed view of nodes and their pods; implements `framework.ClusterView`."""

    def __init__(self) -> None:
        self._infos: dict[str, NodeInfo] = {}
        self.nodes: list[NodeInfo] = []
        self.names: list[str] = []
        self.positions: dict[str, int] = {}
        self._revisions: dict[str, int] = {}
        self.positions_generation = 0
        self.revision = 0
        self._where: dict[str, str] = {}
        self._groups: dict[str, Counts[PodGroupKey]] = {}
        self._controlled: dict[str, Counts[PodGroupKey]] = {}
        self._counts: dict[PodGroupKey, dict[str, Counter[str]]] = {}
        self._apart: Counts[AffinityTerm] = {}
        self._draws: Counts[WeightedAffinityTerm] = {}
        self._domains: dict[str, dict[str, str]] = {}
        self._labelled: dict[str, NodeSet] = {}
        self._by_label: dict[str, Partition[str]] = {}
        self._by_count: dict[PodGroupKey, dict[int, NodeSet]] = {}
        self._by_image_size: dict[str, Partition[int]] = {}
        self.cordoned: set[str] = set()
        self.hard_tainted: set[str] = set()
        self.soft_tainted: set[str] = set()
        self._images: dict[str, dict[str, int]] = {}
        self._services: dict[str, dict[str, Service]] = {}
        self._namespaces: dict[str, Mapping[str, str]] = {}
        self.claimable = ClaimCaches()

    # -- reading ------------------------------------------------------------------

    def changed_since(self, revision: int) -> NodeSet:
        """Return the nodes that have changed since `revision`."""
        nodes = 0
        for name, changed in reversed(self._revisions.items()):
            if changed <= revision:
                break
            if name in self.positions:
                nodes |= 1 << self.positions[name]
        return nodes

    def _mark_changed(self, name: str) -> None:
        self.revision += 1
        self._revisions.pop(name, None)
        self._revisions[name] = self.revision  # the latest is last

    def node(self, name: str) -> NodeInfo | None:
        """Return the NodeInfo of the node `name`; None if there is no such Node object."""
        info = self._infos.get(name)
        return info if info is not None and info.node is not None else None

    def topology_domains(self, key: str) -> Mapping[str, str]:
        """Return the value of a node label for each node that has it, by node name."""
        known = self._domains.get(key)
        if known is None:
            if len(self._domains) >= _MAX_LABELS:
                for index in (self._domains, self._labelled, self._by_label):
                    index.clear()
            known = self._domains[key] = {
                info.name: info.node.metadata.labels[key]
                for info in self.nodes
                if info.node is not None and key in info.node.metadata.labels
            }
        return known

    def nodes_with_label(self, key: str) -> NodeSet:
        """Return the set of nodes that have the label `key`."""
        if key not in self._labelled:
            self._labelled[key] = from_positions(
                self.positions[name] for name in self.topology_domains(key)
            )
        return self._labelled[key]

    def nodes_by_label_value(self, key: str) -> Partition[str]:
        """Map each value of the node label `key` to the set of nodes with that value."""
        if key not in self._by_label:
            self._by_label[key] = self._partition_nodes(self.topology_domains(key))
        return self._by_label[key]

    def nodes_by_pod_count(self, group: PodGroupKey) -> Partition[int]:
        """Group all nodes by how many pods of `group` they run; `group` must have a pod."""
        if group not in self._by_count:
            self._by_count[group] = self._partition_with_zero(self._groups[group.namespace][group])
        return self._by_count[group]

    def nodes_by_image_size(self, image: str) -> Partition[int]:
        """Group all nodes by the size of `image` on them in bytes, 0 where it is missing."""
        if image not in self._images:  # not remembered: pods may name any number of images
            return self._partition_with_zero({})
        if image not in self._by_image_size:
            self._by_image_size[image] = self._partition_with_zero(self.image_sizes(image))
        return self._by_image_size[image]

    def _partition_nodes(self, values: Mapping[str, K]) -> dict[K, NodeSet]:
        at = self.positions
        return partition((at[name], value) for name, value in values.items() if name in at)

    def _partition_with_zero(self, numbers: Mapping[str, int]) -> dict[int, NodeSet]:
        parts = self._partition_nodes(numbers)
        if others := position_range(0, len(self.nodes)) - sum(parts.values()):
            parts[0] = parts.get(0, 0) | others
        return parts

    def pod_counts_by_group(
        self, namespace: str, controller_uid: str = ""
    ) -> Mapping[PodGroupKey, Mapping[str, int]]:
        """Return pod counts by group and node name, for a namespace or `controller_uid`."""
        if controller_uid:
            return self._controlled.get(controller_uid, {})
        return self._groups.get(namespace, {})

    def pod_counts_by_domain(self, group: PodGroupKey, key: str) -> Mapping[str, int]:
        """Return how many pods of a group are on nodes with each value of a node label."""
        by_key = self._counts.setdefault(group, {})
        known = by_key.get(key)
        if known is None:
            known = by_key[key] = self._count_domains(group, key)
        return known

    def _count_domains(self, group: PodGroupKey, key: str) -> Counter[str]:
        domains = self.topology_domains(key)
        counts: Counter[str] = Counter()
        for name, count in self.pod_counts_by_group(group.namespace).get(group, {}).items():
            if name in domains:
                counts[domains[name]] += count
        return counts

    @property
    def namespaces(self) -> Collection[str]:
        """The namespaces that have at least one bound or assumed pod."""
        return self._groups.keys()

    def namespace_labels(self, namespace: str) -> Mapping[str, str]:
        """Return the labels of a namespace."""
        return self._namespaces.get(namespace, {})

    @property
    def anti_affinity_terms(self) -> Mapping[AffinityTerm, Mapping[str, int]]:
        """The required anti-affinity terms of placed pods, with pod counts by node name."""
        return self._apart

    @property
    def scored_affinity_terms(self) -> Mapping[WeightedAffinityTerm, Mapping[str, int]]:
        """The scored (anti-)affinity terms of placed pods, with pod counts by node name."""
        return self._draws

    def image_sizes(self, image: str) -> Mapping[str, int]:
        """Return the size of an image in bytes on each node that has it."""
        return self._images.get(image, {})

    def matching_services(self, namespace: str, labels: Mapping[str, str]) -> Sequence[Service]:
        """Return the Services in `namespace` whose selector matches a pod's `labels`."""
        return [
            service
            for service in self._services.get(namespace, {}).values()
            if service.spec.selector and service.spec.selector.items() <= labels.items()
        ]

    def node_of(self, uid: str) -> str:
        """Return the node that a pod is bound to or assumed on, "" for none."""
        return self._where.get(uid, "")

    def pod(self, uid: str) -> PodInfo | None:
        """Return the bound or assumed pod with `uid`; None if no node has it."""
        info = self._infos.get(self.node_of(uid))
        return info.pods.get(uid) if info is not None else None

    # -- nodes ----------------------------------------------------------------------

    def set_node(self, node: Node) -> ClusterEvent:
        """Store a Node; return the cluster events that its change causes."""
        name = node.metadata.name
        info = self._infos.setdefault(name, NodeInfo(name))
        old = info.node
        info.set_node(node)
        self._mark_changed(name)
        self._update_taint_sets(info)
        had = old.status.images if old is not None else ()
        if had != node.status.images:
            self._set_images(name, had, node.status.images)
        if old is None:
            self.positions[name] = len(self.nodes)
            self.nodes.append(info)
            self.names.append(name)
            self._forget_indexes()
            return ClusterEvent.NODE_ADDED
        event = ClusterEvent(0)
        if old.metadata.labels != node.metadata.labels:
            self._forget_indexes()
            event |= ClusterEvent.NODE_LABEL
        if (old.spec.taints, old.spec.unschedulable) != (node.spec.taints, node.spec.unschedulable):
            event |= ClusterEvent.NODE_TAINT
        if old.status.allocatable != node.status.allocatable:
            event |= ClusterEvent.NODE_ALLOCATABLE
        return event

    def remove_node(self, name: str) -> None:
        """Forget a node; pods that are bound to it are remembered in case it comes back."""
        info = self._infos.get(name)
        if info is None or info.node is None:
            return
        self._set_images(name, info.node.status.images, ())
        info.set_node(None)
        self._update_taint_sets(info)
        self.nodes.remove(info)
        self.names.remove(name)
        self.positions = {other.name: n for n, other in enumerate(self.nodes)}
        self.positions_generation += 1
        self._forget_indexes()
        self._drop_if_empty(info)

    def _forget_indexes(self) -> None:
        self._domains.clear()
        self._labelled.clear()
        self._by_label.clear()
        self._by_count.clear()
        self._by_image_size.clear()
        self._counts.clear()

    def _update_taint_sets(self, info: NodeInfo) -> None:
        """Update a node's membership in the sets of cordoned and tainted nodes.

        Plugins skip their work while these sets are empty.
        """
        cordoned = info.node is not None and info.node.spec.unschedulable
        for names, special in (
            (self.cordoned, cordoned),
            (self.hard_tainted, info.hard_taints),
            (self.soft_tainted, info.soft_taints),
        ):
            (names.add if special else names.discard)(info.name)

    def _set_images(
        self, node: str, old: Sequence[ContainerImage], new: Sequence[ContainerImage]
    ) -> None:
        self._by_image_size.clear()
        for image in old:
            for name in image.names:
                sizes = self._images.get(name, {})
                sizes.pop(node, None)
                if not sizes:
                    self._images.pop(name, None)
        for image in new:
            for name in image.names:
                self._images.setdefault(name, {})[node] = image.size_bytes

    # -- services, namespaces ---------------------------------------------------------

    def set_service(self, service: Service) -> None:
        """Add or replace a Service in the cache."""
        meta = service.metadata
        self._services.setdefault(meta.namespace, {})[meta.name] = service

    def remove_service(self, service: Service) -> None:
        """Forget a Service."""
        meta = service.metadata
        known = self._services.get(meta.namespace, {})
        known.pop(meta.name, None)
        if not known:
            self._services.pop(meta.namespace, None)

    def set_namespace(self, name: str, labels: Mapping[str, str] | None) -> None:
        """Store the labels of a namespace; None removes the namespace."""
        if labels is None:
            self._namespaces.pop(name, None)
        else:
            self._namespaces[name] = labels

    # -- pods -----------------------------------------------------------------------

    def set_pod(self, pod: PodInfo, node: str) -> None:
        """Put a pod on a node, either assumed by this scheduler or seen bound in the watch."""
        self.remove_pod(pod.uid)
        self._where[pod.uid] = node
        if node not in self._infos:
            self._infos[node] = NodeInfo(node)
        self._infos[node].add(pod)
        self._mark_changed(node)
        self._update_pod_counts(pod, node, 1)

    def update_pod_status(self, pod: Pod) -> None:
        """Store a newer copy of a pod that changes no sum; preemption reads its status."""
        uid = pod.metadata.uid
        if uid in self._where:
            pods = self._infos[self._where[uid]].pods
            pods[uid] = replace(pods[uid], pod=pod)

    def remove_pod(self, uid: str) -> PodInfo | None:
        """Take a pod off its node, if it was on one, and return it."""
        name = self._where.pop(uid, "")
        if not name:
            return None
        info = self._infos[name]
        pod = info.pods[uid]
        info.remove(uid)
        self._mark_changed(name)
        self._drop_if_empty(info)
        self._update_pod_counts(pod, name, -1)
        return pod

    @contextmanager
    def with_assumed_pods(self, pods: Sequence[tuple[PodInfo, str]]) -> Iterator[None]:
        """Place unbound `pods`, given as (pod, node name), in the cache during the block."""
        for pod, node in pods:
            self.set_pod(pod, node)
        try:
            yield
        finally:
            for pod, _ in pods:
                self.remove_pod(pod.uid)

    def _update_pod_counts(self, pod: PodInfo, node: str, sign: int) -> None:
        group = pod.group
        for index, key in (
            (self._groups, group.namespace),
            (self._controlled, group.controller_uid),
        ):
            groups = index.setdefault(key, {})
            _adjust_count(groups, group, node, sign)
            if not groups:
                del index[key]
        if group not in self._groups.get(group.namespace, {}):
            self._counts.pop(group, None)
            self._by_count.pop(group, None)
        elif group in self._by_count and node in self.positions:
            count = self._groups[group.namespace][group].get(node, 0)
            move_node(self._by_count[group], self.positions[node], count - sign, count)
        for key, counts in self._counts.get(group, {}).items():
            domain = self.topology_domains(key).get(node)
            if domain is not None:
                counts[domain] += sign
                if not counts[domain]:
                    del counts[domain]
        self.claimable.adjust_user_count(pod.claims, sign)
        for term in pod.terms.apart:
            _adjust_count(self._apart, term, node, sign)
        for wish in pod.terms.draws:
            _adjust_count(self._draws, wish, node, sign)

    def _drop_if_empty(self, info: NodeInfo) -> None:
        if info.node is None and not info.pods:
            del self._infos[info.name]
            del self._revisions[info.name]

    def check_invariants(self) -> None:
        """Recount the cache's sums and indexes; raise AssertionError if any differs."""
        fresh = SchedulerCache()
        for info in self._infos.values():
            info.check_invariants()
            for pod in info.pods.values():
                fresh.set_pod(pod, info.name)
        for name in ("_groups", "_controlled", "_apart", "_draws", "_where"):
            have = getattr(self, name)
            want = getattr(fresh, name)
            if have != want:
                raise AssertionError(f"{name} is {have}, recounted {want}")
        self._check_indexes()

    def _check_indexes(self) -> None:
        for group, counts in self._counts.items():
            for key, have in counts.items():
                fresh_counts = self._count_domains(group, key)
                if have != fresh_counts:
                    raise AssertionError(f"{group} by {key} is {have}, recounted {fresh_counts}")
        for group, parts in self._by_count.items():
            if parts != self._partition_with_zero(self._groups[group.namespace][group]):
                raise AssertionError(f"nodes by count of {group} are {parts}")
        if self.positions != {info.name: n for n, info in enumerate(self.nodes)}:
            raise AssertionError(f"positions are {self.positions}")
        listed = {info.name for info in self.nodes}
        if listed != {i.name for i in self._infos.values() if i.node is not None}:
            raise AssertionError(f"node list is {listed}")


def _adjust_count(counts: Counts[K], key: K, node: str, sign: int) -> None:
    """Add `sign` to `counts[key][node]`, and delete entries that become zero or empty."""
    nodes = counts.setdefault(key, {})
    if count := nodes.get(node, 0) + sign:
        nodes[node] = count
    else:
        del nodes[node]
        if not nodes:
            del counts[key]
