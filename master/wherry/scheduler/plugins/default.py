"""The default profile: upstream's order and weights.

SchedulingGates and PrioritySort are the queue's (`wherry.scheduler.queue`), DefaultPreemption
is `wherry.scheduler.preemption`.
"""

from typing import Final

from wherry.scheduler.framework import Profile
from wherry.scheduler.plugins.dynamic_resources import DynamicResources
from wherry.scheduler.plugins.image_locality import ImageLocality
from wherry.scheduler.plugins.inter_pod_affinity import InterPodAffinity
from wherry.scheduler.plugins.node_affinity import NodeAffinity
from wherry.scheduler.plugins.node_name import NodeName, NodeUnschedulable
from wherry.scheduler.plugins.node_ports import NodePorts
from wherry.scheduler.plugins.node_resources import (
    NodeResourcesBalancedAllocation,
    NodeResourcesFit,
)
from wherry.scheduler.plugins.node_volume_limits import NodeVolumeLimits
from wherry.scheduler.plugins.pod_topology_spread import PodTopologySpread
from wherry.scheduler.plugins.taint_toleration import TaintToleration
from wherry.scheduler.plugins.volume_binding import VolumeBinding
from wherry.scheduler.plugins.volume_restrictions import VolumeRestrictions
from wherry.scheduler.plugins.volume_zone import VolumeZone

DEFAULT_PROFILE: Final = Profile(
    filters=(
        NodeUnschedulable(),
        NodeName(),
        TaintToleration(),
        NodeAffinity(),
        NodePorts(),
        NodeResourcesFit(),
        VolumeRestrictions(),
        NodeVolumeLimits(),
        VolumeBinding(),
        VolumeZone(),
        PodTopologySpread(),
        InterPodAffinity(),
        DynamicResources(),
    ),
    scores=(
        (TaintToleration(), 3),
        (NodeAffinity(), 2),
        (NodeResourcesFit(), 1),
        (PodTopologySpread(), 2),
        (InterPodAffinity(), 2),
        (DynamicResources(), 2),
        (NodeResourcesBalancedAllocation(), 1),
        (ImageLocality(), 1),
    ),
    reserves=(VolumeBinding(), DynamicResources()),
)
