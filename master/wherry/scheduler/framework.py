"""The interface of scheduler plugins: filter and score. Pure.

A plugin is a value with pure methods. "This node does not fit" is an answer, so it is
returned; an exception means that the plugin itself is broken. The extension points are
Kubernetes', in the form that is cheapest to call a hundred times a pod:

    PreFilter + Filter   pre_filter(pod, cluster) looks at the pod once and returns the
                         filter for each node; None if the plugin has nothing to say, or
                         the rejection if no node can help
    Score + Normalize    score(pod, nodes, cluster) ranks all remaining nodes in one call
    Reserve + PreBind    reserve(pod, node, cluster) returns the writes that precede the binding
    Bind                 the effect (`wherry.scheduler.binding.binder`)
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import Flag, auto
from functools import cached_property
from typing import Final, NamedTuple, Protocol, runtime_checkable

from wherry.api.objects import Node, Service
from wherry.scheduler.affinity import AffinityTerm, WeightedAffinityTerm
from wherry.scheduler.binding.pre_bind_writes import PreBindStep
from wherry.scheduler.cache.assumed import ClaimCaches
from wherry.scheduler.cache.node_info import NodeInfo, PodGroupKey, PodInfo
from wherry.scheduler.cache.node_set import NodeSet, Partition

MAX_NODE_SCORE: Final = 100
"""Best normalised score; the worst is 0."""


class ClusterEvent(Flag):
    """Changes of the cluster that may make a pending pod schedulable.

    `wherry.scheduler.queueing_hints` decides which pods a change may help.
    """

    NODE_ADDED = auto()
    NODE_GONE = auto()
    NODE_ALLOCATABLE = auto()
    NODE_LABEL = auto()
    NODE_TAINT = auto()
    POD_ADDED = auto()
    POD_GONE = auto()
    STORAGE = auto()
    DEVICE = auto()


NODE_LOCAL: Final = ClusterEvent(0)
"""No event: the `wakes` of a plugin whose verdict on a node depends on that node alone.

Such a plugin is *node-local*, and its results can be cached for each node (`node_local_profile`).
"""


@dataclass(frozen=True, slots=True)
class Rejection:
    """Why a node cannot take a pod.

    A plugin may have several reasons at once (`Insufficient cpu`, `Insufficient memory`).
    `resolvable` is False when evicting other pods would not help, so that preemption can
    skip the node. A `fatal` rejection is a mistake in the pod, which keeps it from every node.
    """

    plugin: str
    reasons: tuple[str, ...]
    resolvable: bool = True
    fatal: bool = False


class ClusterView(Protocol):
    """The cluster as plugins see it; it does not change during a decision."""

    @property
    def nodes(self) -> Sequence[NodeInfo]:
        """The NodeInfo of every node; an index in this list is a bit in a `NodeSet`."""
        ...

    @property
    def names(self) -> Sequence[str]:
        """The names of all nodes, in the order of `nodes`."""
        ...

    @property
    def positions(self) -> Mapping[str, int]:
        """Each node's index in `nodes`, by node name."""
        ...

    @property
    def positions_generation(self) -> int:
        """A counter that changes when existing nodes get other indexes in `nodes`.

        Adding a node does not change the counter, since new nodes are appended.
        """
        ...

    @property
    def revision(self) -> int:
        """A counter that grows with each change of a node or its pods."""
        ...

    def node(self, name: str) -> NodeInfo | None:
        """Return the NodeInfo of the node `name`; None if there is no such Node object."""
        ...

    def changed_since(self, revision: int) -> NodeSet:
        """Return the nodes that have changed since `revision`."""
        ...

    @property
    def cordoned(self) -> Collection[str]:
        """Names of nodes that `kubectl cordon` has marked."""
        ...

    @property
    def hard_tainted(self) -> Collection[str]:
        """Names of nodes with a taint NoSchedule or NoExecute."""
        ...

    @property
    def soft_tainted(self) -> Collection[str]:
        """Names of nodes with a taint PreferNoSchedule."""
        ...

    def topology_domains(self, key: str) -> Mapping[str, str]:
        """Return the value of a node label for each node that has it, by node name."""
        ...

    def nodes_with_label(self, key: str) -> NodeSet:
        """Return the set of nodes that have the label `key`."""
        ...

    def nodes_by_label_value(self, key: str) -> Partition[str]:
        """Map each value of the node label `key` to the set of nodes with that value."""
        ...

    def nodes_by_pod_count(self, group: PodGroupKey) -> Partition[int]:
        """Group all nodes by how many pods of `group` they run."""
        ...

    def nodes_by_image_size(self, image: str) -> Partition[int]:
        """Group all nodes by the size of `image` on them in bytes, 0 where it is missing."""
        ...

    def pod_counts_by_group(
        self, namespace: str, controller_uid: str = ""
    ) -> Mapping[PodGroupKey, Mapping[str, int]]:
        """Return pod counts by group and node name, for a namespace or `controller_uid`."""
        ...

    def pod_counts_by_domain(self, group: PodGroupKey, key: str) -> Mapping[str, int]:
        """Return how many pods of a group are on nodes with each value of a node label."""
        ...

    @property
    def namespaces(self) -> Collection[str]:
        """The namespaces that have at least one bound or assumed pod."""
        ...

    def namespace_labels(self, namespace: str) -> Mapping[str, str]:
        """Return the labels of a namespace."""
        ...

    @property
    def anti_affinity_terms(self) -> Mapping[AffinityTerm, Mapping[str, int]]:
        """The required anti-affinity terms of placed pods, with pod counts by node name."""
        ...

    @property
    def scored_affinity_terms(self) -> Mapping[WeightedAffinityTerm, Mapping[str, int]]:
        """The scored (anti-)affinity terms of placed pods, with pod counts by node name."""
        ...

    def matching_services(self, namespace: str, labels: Mapping[str, str]) -> Sequence[Service]:
        """Return the Services that select a pod with these labels."""
        ...

    def image_sizes(self, image: str) -> Mapping[str, int]:
        """Return the size of an image in bytes on each node that has it."""
        ...

    @property
    def claimable(self) -> ClaimCaches:
        """The caches of PersistentVolumes and DRA devices, with their claims and classes."""
        ...


def term_selects_pod(term: AffinityTerm, pod: PodInfo, cluster: ClusterView) -> bool:
    """Tell whether an affinity term selects the pod."""
    meta = pod.pod.metadata
    labels = cluster.namespace_labels(meta.namespace)
    return term.selects_pod(meta.labels) and term.covers_namespace(meta.namespace, labels)


NodeFilter = Callable[[NodeInfo], Rejection | None]
"""Returns None when the node can take the pod."""


class FilterPlugin(Protocol):
    """A scheduler plugin that rejects the nodes on which a pod cannot run."""

    @property
    def name(self) -> str:
        """The plugin's name, as in Events and in a KubeSchedulerConfiguration."""
        ...

    @property
    def wakes(self) -> ClusterEvent:
        """The cluster events after which a pod that this plugin rejected is tried again.

        Only events that can help on other nodes than the changed one are listed: a node that has
        changed or lost a pod is always offered to the unschedulable pods.
        """
        ...

    def pre_filter(self, pod: PodInfo, cluster: ClusterView) -> NodeFilter | Rejection | None:
        """Return the node filter for `pod`; None to skip, a Rejection to reject all nodes."""
        ...


class ScorePlugin(Protocol):
    """A scheduler plugin that ranks the nodes which have passed the filters."""

    @property
    def name(self) -> str:
        """The plugin's name, as in a KubeSchedulerConfiguration."""
        ...

    @property
    def local(self) -> bool:
        """Whether a node's score is independent of all other nodes.

        `wherry.scheduler.equivalence` needs to know that.
        """
        ...

    def score(
        self, pod: PodInfo, nodes: Iterable[NodeInfo], cluster: ClusterView
    ) -> Sequence[int] | None:
        """Return 0..MAX_NODE_SCORE for each of `nodes`, higher is better; None skips the plugin."""
        ...


@runtime_checkable
class SetScorePlugin(ScorePlugin, Protocol):
    """A score plugin that can also score whole node bitmaps, without a loop over nodes.

    Plugins that apply to most pods implement this faster form.
    """

    def score_sets(
        self, pod: PodInfo, nodes: NodeSet, cluster: ClusterView
    ) -> Partition[int] | None:
        """Group `nodes` by the scores that `score` would give them; None skips the plugin."""
        ...


class ReservePlugin(Protocol):
    """Reserves resources for a pod from the decision until the binding."""

    def reserve(self, pod: PodInfo, node: Node, cluster: ClusterView) -> PreBindStep | None:
        """Assume the pod's volumes or devices on a node; return the writes that reserve them."""
        ...

    def unreserve(self, pod: PodInfo, cluster: ClusterView) -> PreBindStep | None:
        """Return the writes that release the reservations of a pod that now fits nowhere."""
        ...


class BindPlugin(Protocol):
    """A scheduler plugin that writes a pod's binding to the API server."""

    async def bind(self, pod: PodInfo, node: str) -> None:
        """Bind the pod to the node.

        Raises:
            StatusError: the API server refused.
            UnavailableError: it may or may not have happened.
        """
        ...


class DefaultPreemption(NamedTuple):
    """Preemption compares `percentage` percent of the nodes, but at least `absolute` nodes."""

    percentage: int = 10
    absolute: int = 100


DEFAULT_CANDIDATE_LIMITS: Final = DefaultPreemption()


@dataclass(frozen=True)
class Profile:
    """The plugins and weights for the pods that name this profile in `spec.schedulerName`.

    Attributes:
        filters: Filter plugins, in order.
        scores: Score plugins, with the weights that multiply their scores.
        reserves: Reserve plugins, in order.
        name: The profile's `schedulerName`.
        percentage: `percentageOfNodesToScore`; 0 lets the size of the cluster decide.
        preemption: None if pods evict no others.
    """

    filters: Sequence[FilterPlugin]
    scores: Sequence[tuple[ScorePlugin, int]]
    reserves: Sequence[ReservePlugin] = ()
    name: str = "default-scheduler"
    percentage: int = 0
    preemption: DefaultPreemption | None = DEFAULT_CANDIDATE_LIMITS

    @cached_property
    def node_local_profile(self) -> "Profile":
        """A profile of only those plugins whose result for a node depends on that node alone."""
        return Profile(
            [plugin for plugin in self.filters if plugin.wakes == NODE_LOCAL],
            [(plugin, weight) for plugin, weight in self.scores if plugin.local],
        )

    @cached_property
    def cross_node_profile(self) -> "Profile":
        """A profile of only those plugins whose result depends on other nodes or objects."""
        return Profile(
            [plugin for plugin in self.filters if plugin.wakes != NODE_LOCAL],
            [(plugin, weight) for plugin, weight in self.scores if not plugin.local],
        )

    @cached_property
    def set_score_plugins(self) -> Sequence[tuple[SetScorePlugin, int]]:
        """The score plugins that implement `score_sets`, with their weights."""
        return [(p, weight) for p, weight in self.scores if isinstance(p, SetScorePlugin)]

    @cached_property
    def plain_score_plugins(self) -> Sequence[tuple[ScorePlugin, int]]:
        """The score plugins that do not implement `score_sets`, with their weights."""
        return [(p, weight) for p, weight in self.scores if not isinstance(p, SetScorePlugin)]

    def requeue_events_for(self, plugins: frozenset[str]) -> ClusterEvent:
        """Return the cluster events that may help a pod rejected by the named `plugins`."""
        events = ClusterEvent(0)
        for plugin in self.filters:
            if plugin.name in plugins:
                events |= plugin.wakes
        return events
