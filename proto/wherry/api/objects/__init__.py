"""Typed views of API objects: frozen, compared by content, safe to share between tasks.

A view has only the fields that decisions need; `Decoder` skips the rest. Objects are sent and
stored as JSON bytes, so a view is never written back: writers send a dict or a patch.
camelCase exists only here, through msgspec's renaming.

Begin with `view.py`, the base class, and `meta.py`, the metadata that every object has. Most other
modules have the views of one kind or of a few related kinds; `pod.py` is a typical one. The rest
hold names and small rules about objects that several components share, as `fence.py` does.

A package that needs other fields of a kind declares its own view in the same way.
"""

from wherry.api.objects.meta import (
    Condition,
    LabelSelector,
    LabelSelectorRequirement,
    Meta,
    ObjectMeta,
    ObjectReference,
    OwnerReference,
)
from wherry.api.objects.node import Lease, LeaseSpec, Node, NodeAddress, NodeSpec, NodeStatus
from wherry.api.objects.pod import (
    Affinity,
    Container,
    ContainerPort,
    ContainerState,
    ContainerStatus,
    NodeAffinity,
    NodeSelector,
    NodeSelectorTerm,
    Pod,
    PodIP,
    PodSpec,
    PodStatus,
    PreferredSchedulingTerm,
    ResourceRequirements,
)
from wherry.api.objects.service import (
    ClientIPConfig,
    Endpoint,
    EndpointConditions,
    EndpointHints,
    EndpointPort,
    EndpointSlice,
    LoadBalancerIngress,
    LoadBalancerStatus,
    Service,
    ServicePort,
    ServiceSpec,
    ServiceStatus,
    SessionAffinityConfig,
)
from wherry.api.objects.taint import Taint, Toleration
from wherry.api.objects.view import Decoder, View, null_free

__all__ = [
    "Affinity",
    "ClientIPConfig",
    "Condition",
    "Container",
    "ContainerPort",
    "ContainerState",
    "ContainerStatus",
    "Decoder",
    "Endpoint",
    "EndpointConditions",
    "EndpointHints",
    "EndpointPort",
    "EndpointSlice",
    "LabelSelector",
    "LabelSelectorRequirement",
    "Lease",
    "LeaseSpec",
    "LoadBalancerIngress",
    "LoadBalancerStatus",
    "Meta",
    "Node",
    "NodeAddress",
    "NodeAffinity",
    "NodeSelector",
    "NodeSelectorTerm",
    "NodeSpec",
    "NodeStatus",
    "ObjectMeta",
    "ObjectReference",
    "OwnerReference",
    "Pod",
    "PodIP",
    "PodSpec",
    "PodStatus",
    "PreferredSchedulingTerm",
    "ResourceRequirements",
    "Service",
    "ServicePort",
    "ServiceSpec",
    "ServiceStatus",
    "SessionAffinityConfig",
    "Taint",
    "Toleration",
    "View",
    "null_free",
]
