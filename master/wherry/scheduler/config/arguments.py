"""The arguments of plugins in a KubeSchedulerConfiguration (`pluginConfig`). Pure.

Each `make_...` returns the plugin, or raises a ValueError with upstream's message about the first
wrong field.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Literal

from wherry.api.objects import NodeAffinity as NodeAffinityView
from wherry.scheduler.binding.pre_bind_writes import BIND_TIMEOUT_S
from wherry.scheduler.config.configuration import ConfigSection, invalid_value_message
from wherry.scheduler.framework import DefaultPreemption
from wherry.scheduler.plugins.inter_pod_affinity import InterPodAffinity
from wherry.scheduler.plugins.node_resources import (
    NodeResourcesBalancedAllocation,
    NodeResourcesFit,
    Strategy,
    least_allocated,
    most_allocated,
    requested_to_capacity_ratio,
)
from wherry.scheduler.plugins.pod_topology_spread import SYSTEM_DEFAULTS, PodTopologySpread
from wherry.scheduler.plugins.volume_binding import VolumeBinding
from wherry.scheduler.views import TopologySpreadConstraint


class NoArgs(ConfigSection, frozen=True, kw_only=True):
    """Arguments of a plugin that takes none."""

    api_version: str = ""
    kind: str = ""


class ResourceWeight(ConfigSection, frozen=True, kw_only=True):
    """An entry of a score plugin's `resources` argument; a `weight` of 0 means 1."""

    name: str
    weight: int = 0


class UtilizationShapePoint(ConfigSection, frozen=True, kw_only=True):
    """A point of `requestedToCapacityRatio.shape`: utilization 0 to 100, score 0 to 10."""

    utilization: int
    score: int


class RequestedToCapacityRatio(ConfigSection, frozen=True, kw_only=True):
    """The `requestedToCapacityRatio` argument: a curve from utilization to score."""

    shape: tuple[UtilizationShapePoint, ...] = ()


class ScoringStrategy(ConfigSection, frozen=True, kw_only=True):
    """The `scoringStrategy` argument of NodeResourcesFit: how usage becomes a score."""

    type: Literal["LeastAllocated", "MostAllocated", "RequestedToCapacityRatio"] = "LeastAllocated"
    resources: tuple[ResourceWeight, ...] = ()
    requested_to_capacity_ratio: RequestedToCapacityRatio | None = None


class FitArgs(NoArgs, frozen=True, kw_only=True):
    """Arguments of NodeResourcesFit."""

    ignored_resources: tuple[str, ...] = ()
    ignored_resource_groups: tuple[str, ...] = ()
    scoring_strategy: ScoringStrategy = ScoringStrategy()


class BalancedArgs(NoArgs, frozen=True, kw_only=True):
    """Arguments of NodeResourcesBalancedAllocation."""

    resources: tuple[ResourceWeight, ...] = ()


class SpreadArgs(NoArgs, frozen=True, kw_only=True):
    """Arguments of PodTopologySpread."""

    default_constraints: tuple[TopologySpreadConstraint, ...] = ()
    defaulting_type: Literal["System", "List"] = "System"


class InterPodArgs(NoArgs, frozen=True, kw_only=True):
    """Arguments of InterPodAffinity."""

    hard_pod_affinity_weight: int = 1
    ignore_preferred_terms_of_existing_pods: bool = False


class AffinityArgs(NoArgs, frozen=True, kw_only=True):
    """Arguments of NodeAffinity."""

    added_affinity: NodeAffinityView | None = None


class PreemptionArgs(NoArgs, frozen=True, kw_only=True):
    """Arguments of DefaultPreemption."""

    min_candidate_nodes_percentage: int = 10
    min_candidate_nodes_absolute: int = 100


class VolumeBindingArgs(NoArgs, frozen=True, kw_only=True):
    """Arguments of VolumeBinding."""

    bind_timeout_seconds: int = BIND_TIMEOUT_S


def make_volume_binding(args: VolumeBindingArgs) -> VolumeBinding:
    """Validate `args` and return the VolumeBinding plugin."""
    if args.bind_timeout_seconds <= 0:
        why = "must be greater than zero"
        raise ValueError(
            invalid_value_message("bindTimeoutSeconds", args.bind_timeout_seconds, why)
        )
    return VolumeBinding(timeout_s=args.bind_timeout_seconds)


def make_fit(args: FitArgs) -> NodeResourcesFit:
    """Validate `args` and return the NodeResourcesFit plugin."""
    strategy = args.scoring_strategy
    weights = {resource.name: resource.weight or 1 for resource in strategy.resources}
    path = "scoringStrategy"
    for index, resource in enumerate(strategy.resources):
        if not 0 <= resource.weight <= 100:
            where = f"{path}.resources[{index}].weight"
            why = f"resource weight of {resource.name} not in valid range (0, 100]"
            raise ValueError(invalid_value_message(where, resource.weight, why))
    ratio = strategy.requested_to_capacity_ratio
    score: Strategy = most_allocated if strategy.type == "MostAllocated" else least_allocated
    path += ".requestedToCapacityRatio"
    if strategy.type == "RequestedToCapacityRatio":
        if ratio is None:
            why = "must be specified when type is RequestedToCapacityRatio"
            raise ValueError(f"{path}: Required value: {why}")
        score = requested_to_capacity_ratio(_parse_shape(ratio.shape, f"{path}.shape"))
    elif ratio is not None:
        why = "must be nil when type is not RequestedToCapacityRatio"
        raise ValueError(f"{path}: Forbidden: {why}")
    ignored = frozenset((*args.ignored_resources, *args.ignored_resource_groups))
    plain = NodeResourcesFit(strategy=score, ignored=ignored)
    return replace(plain, weights=weights) if weights else plain


def _parse_shape(points: Sequence[UtilizationShapePoint], path: str) -> list[tuple[int, int]]:
    if not points:
        raise ValueError(f"{path}: Required value: at least one point must be specified")
    last = -1
    for index, point in enumerate(points):
        where = f"{path}[{index}]"
        if not 0 <= point.utilization <= 100:
            why = "not in valid range [0, 100]"
            raise ValueError(invalid_value_message(f"{where}.utilization", point.utilization, why))
        if point.utilization <= last:
            why = "values must be sorted in increasing order"
            raise ValueError(invalid_value_message(f"{where}.utilization", point.utilization, why))
        if not 0 <= point.score <= 10:
            raise ValueError(
                invalid_value_message(f"{where}.score", point.score, "not in valid range [0, 10]")
            )
        last = point.utilization
    return [(point.utilization, point.score) for point in points]


def make_balanced(args: BalancedArgs) -> NodeResourcesBalancedAllocation:
    """Validate `args` and return the NodeResourcesBalancedAllocation plugin."""
    names = [resource.name for resource in args.resources]
    for index, resource in enumerate(args.resources):
        if resource.weight not in (0, 1):
            raise ValueError(
                invalid_value_message(f"resources[{index}].weight", resource.weight, "must be 1")
            )
        if resource.name in names[:index]:
            raise ValueError(f'resources[{index}].name: Duplicate value: "{resource.name}"')
    plain = NodeResourcesBalancedAllocation()
    return replace(plain, resources=tuple(names)) if names else plain


def make_spread(args: SpreadArgs) -> PodTopologySpread:
    """Validate `args` and return the PodTopologySpread plugin."""
    constraints = args.default_constraints
    if args.defaulting_type == "System":
        if constraints:
            why = "when .defaultConstraints are not empty"
            raise ValueError(invalid_value_message("defaultingType", "System", why))
        return PodTopologySpread(defaults=SYSTEM_DEFAULTS)
    for index, constraint in enumerate(constraints):
        path = f"defaultConstraints[{index}]"
        if constraint.max_skew <= 0:
            why = "not in valid range (0, inf)"
            raise ValueError(invalid_value_message(f"{path}.maxSkew", constraint.max_skew, why))
        if not constraint.topology_key:
            raise ValueError(f"{path}.topologyKey: Required value: can not be empty")
        if constraint.when_unsatisfiable not in ("DoNotSchedule", "ScheduleAnyway"):
            raise ValueError(
                f'{path}.whenUnsatisfiable: Unsupported value: "{constraint.when_unsatisfiable}": '
                'supported values: "DoNotSchedule", "ScheduleAnyway"'
            )
        if constraint.label_selector is not None:
            why = "constraint must not define a selector, as they deduced for each pod"
            raise ValueError(f"{path}.labelSelector: Forbidden: {why}")
    return PodTopologySpread(defaults=tuple(constraints))


def make_inter_pod(args: InterPodArgs) -> InterPodAffinity:
    """Validate `args` and return the InterPodAffinity plugin."""
    weight = args.hard_pod_affinity_weight
    if not 0 <= weight <= 100:
        raise ValueError(
            invalid_value_message("hardPodAffinityWeight", weight, "not in valid range [0, 100]")
        )
    ignore = args.ignore_preferred_terms_of_existing_pods
    return InterPodAffinity(hard_weight=weight, ignore_preferred=ignore)


def make_preemption(args: PreemptionArgs) -> DefaultPreemption:
    """Validate `args` and return the settings of DefaultPreemption."""
    share = args.min_candidate_nodes_percentage
    least = args.min_candidate_nodes_absolute
    if not 0 <= share <= 100:
        why = "not in valid range [0, 100]"
        raise ValueError(invalid_value_message("minCandidateNodesPercentage", share, why))
    if least < 0:
        raise ValueError(
            invalid_value_message("minCandidateNodesAbsolute", least, "not in valid range [0, inf)")
        )
    if share == least == 0:
        why = "cannot be zero at the same time as minCandidateNodesAbsolute"
        raise ValueError(invalid_value_message("minCandidateNodesPercentage", share, why))
    return DefaultPreemption(share, least)
