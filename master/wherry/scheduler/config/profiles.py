"""Profiles from a KubeSchedulerConfiguration: which plugins run where. Pure.

The order of precedence is upstream's: what is enabled or disabled at an extension point, then
`multiPoint`, then the default plugins.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from wherry.scheduler.config.arguments import (
    AffinityArgs,
    BalancedArgs,
    FitArgs,
    InterPodArgs,
    NoArgs,
    PreemptionArgs,
    SpreadArgs,
    VolumeBindingArgs,
    make_balanced,
    make_fit,
    make_inter_pod,
    make_preemption,
    make_spread,
    make_volume_binding,
)
from wherry.scheduler.config.configuration import (
    ConfigSection,
    PluginEntry,
    Plugins,
    PluginSet,
    ProfileSection,
    SchedulerConfiguration,
    convert_section,
)
from wherry.scheduler.framework import Profile
from wherry.scheduler.plugins.dynamic_resources import DynamicResources
from wherry.scheduler.plugins.image_locality import ImageLocality
from wherry.scheduler.plugins.node_affinity import NodeAffinity
from wherry.scheduler.plugins.node_name import NodeName, NodeUnschedulable
from wherry.scheduler.plugins.node_ports import NodePorts
from wherry.scheduler.plugins.node_volume_limits import NodeVolumeLimits
from wherry.scheduler.plugins.taint_toleration import TaintToleration
from wherry.scheduler.plugins.volume_restrictions import VolumeRestrictions
from wherry.scheduler.plugins.volume_zone import VolumeZone


@dataclass(frozen=True, slots=True)
class PluginFactory:
    """How to build a plugin: its extension points, default weight, arguments and constructor."""

    points: tuple[str, ...]
    make: Callable[[Any], Any]
    weight: int = 0
    args: type[ConfigSection] = NoArgs


_FILTER: Final = ("pre_filter", "filter")
_SCORE: Final = ("pre_score", "score")
_RESERVE: Final = ("reserve", "pre_bind")
_BOTH: Final = (*_FILTER, *_SCORE)

KNOWN: Final[Mapping[str, PluginFactory]] = {
    "SchedulingGates": PluginFactory(("pre_enqueue",), lambda _: None),
    "PrioritySort": PluginFactory(("queue_sort",), lambda _: None),
    "NodeUnschedulable": PluginFactory(("filter",), lambda _: NodeUnschedulable()),
    "NodeName": PluginFactory(("filter",), lambda _: NodeName()),
    "TaintToleration": PluginFactory(("filter", *_SCORE), lambda _: TaintToleration(), 3),
    "NodeAffinity": PluginFactory(
        _BOTH, lambda a: NodeAffinity(added=a.added_affinity), 2, AffinityArgs
    ),
    "NodePorts": PluginFactory(_FILTER, lambda _: NodePorts()),
    "NodeResourcesFit": PluginFactory(_BOTH, make_fit, 1, FitArgs),
    "VolumeRestrictions": PluginFactory(_FILTER, lambda _: VolumeRestrictions()),
    "NodeVolumeLimits": PluginFactory(_FILTER, lambda _: NodeVolumeLimits()),
    "VolumeBinding": PluginFactory(
        (*_FILTER, *_RESERVE), make_volume_binding, 0, VolumeBindingArgs
    ),
    "VolumeZone": PluginFactory(_FILTER, lambda _: VolumeZone()),
    "PodTopologySpread": PluginFactory(_BOTH, make_spread, 2, SpreadArgs),
    "InterPodAffinity": PluginFactory(_BOTH, make_inter_pod, 2, InterPodArgs),
    "DynamicResources": PluginFactory((*_BOTH, *_RESERVE), lambda _: DynamicResources(), 2),
    "DefaultPreemption": PluginFactory(("post_filter",), make_preemption, 0, PreemptionArgs),
    "NodeResourcesBalancedAllocation": PluginFactory(_SCORE, make_balanced, 1, BalancedArgs),
    "ImageLocality": PluginFactory(_SCORE, lambda _: ImageLocality(), 1),
    "DefaultBinder": PluginFactory(("bind",), lambda _: None),
}
"""The default plugins, in upstream's order."""


def profiles_of(document: SchedulerConfiguration) -> list[Profile]:
    """Return the profiles of a document; without any, the default one.

    Raises:
        ValueError: a plugin does not exist, or its arguments are wrong.
    """
    found = []
    for index, section in enumerate(document.profiles or [ProfileSection()]):
        name = section.scheduler_name or "default-scheduler"
        percentage = section.percentage_of_nodes_to_score
        if percentage is None:
            percentage = document.percentage_of_nodes_to_score
        made = _build_plugins(section, f"profiles[{index}]")
        try:
            found.append(_build_profile(name, percentage, section.plugins, made))
        except ValueError as error:
            where = f"initializing profiles: creating profile for scheduler name {name}"
            raise ValueError(f"{where}: {error}") from error
    return found


def _build_profile(
    name: str, percentage: int, plugins: Plugins, made: Mapping[str, Any]
) -> Profile:
    at = {point: _enabled_plugins(point, plugins) for point in Plugins.__struct_fields__[1:]}
    if len(at["queue_sort"]) != 1:
        raise ValueError(
            f'only one queue sort plugin required for profile with scheduler name "{name}", '
            f"but got {len(at['queue_sort'])}"
        )
    if not at["bind"]:
        what = "at least one bind plugin is needed for profile with scheduler name"
        raise ValueError(f'{what} "{name}"')
    return Profile(
        filters=[made[plugin.name] for plugin in at["filter"]],
        scores=[(made[plugin.name], plugin.weight or 1) for plugin in at["score"]],
        reserves=[made[plugin.name] for plugin in at["reserve"]],
        name=name,
        percentage=percentage,
        preemption=made["DefaultPreemption"] if at["post_filter"] else None,
    )


def _build_plugins(section: ProfileSection, path: str) -> dict[str, Any]:
    """Build all known plugins by name, with the profile's `pluginConfig` or default args."""
    given: dict[str, Any] = {}
    for index, config in enumerate(section.plugin_config):
        where = f"{path}.pluginConfig[{index}]"
        if config.name in given:
            raise ValueError(f'{where}: Duplicate value: "{config.name}"')
        known = KNOWN.get(config.name)
        if known is None:
            raise ValueError(f'{where}: plugin "{config.name}" does not exist')
        try:
            args = convert_section(config.args, known.args)
        except ValueError as error:
            what = f"decoding .{where}: decoding args for plugin {config.name}"
            raise ValueError(f"{what}: {error}") from error
        try:
            given[config.name] = known.make(args)
        except ValueError as error:
            raise ValueError(f"{where}.args.{error}") from error
    return {
        name: given[name] if name in given else known.make(known.args())
        for name, known in KNOWN.items()
    }


def _enabled_plugins(point: str, plugins: Plugins) -> list[PluginEntry]:
    """Return the plugins that run at an extension point, in order."""
    own: PluginSet = getattr(plugins, point)
    mine = {plugin.name: plugin for plugin in own.enabled}
    kind = "".join(word.capitalize() for word in point.split("_")) + "Plugin"
    for plugin in own.enabled:
        if plugin.name not in KNOWN:
            raise ValueError(f'{kind} "{plugin.name}" does not exist')
        if point not in KNOWN[plugin.name].points:
            raise ValueError(f'plugin "{plugin.name}" does not extend {kind} plugin')
    if len(mine) < len(own.enabled):
        given = [plugin.name for plugin in own.enabled]
        twice = next(name for name in given if given.count(name) > 1)
        raise ValueError(f'plugin "{twice}" already registered as "{kind}"')
    disabled = {plugin.name for plugin in own.disabled}
    if "*" in disabled:
        return own.enabled
    general = [
        plugin
        for plugin in _multi_point_plugins(plugins, kind)
        if point in KNOWN[plugin.name].points and plugin.name not in disabled
    ]
    names = {plugin.name for plugin in general}
    return [
        *(plugin for plugin in own.enabled if plugin.name in names),
        *(plugin for plugin in general if plugin.name not in mine),
        *(plugin for plugin in own.enabled if plugin.name not in names),
    ]


def _multi_point_plugins(plugins: Plugins, kind: str) -> Iterator[PluginEntry]:
    """Yield the default plugins as `multiPoint` changes them, then the others that it enables."""
    enabled = {plugin.name: plugin for plugin in plugins.multi_point.enabled}
    if unknown := next((name for name in enabled if name not in KNOWN), None):
        raise ValueError(f'{kind} "{unknown}" does not exist')
    disabled = {plugin.name for plugin in plugins.multi_point.disabled}
    kept = [name for name in KNOWN if name not in disabled and "*" not in disabled]
    for name in kept:
        yield enabled.get(name, PluginEntry(name=name, weight=KNOWN[name].weight))
    for name, plugin in enabled.items():
        if name not in kept:
            yield plugin
