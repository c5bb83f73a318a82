"""Views of NetworkPolicies, of the pods that they select, and of what fences need. Pure."""

from typing import NamedTuple

import msgspec

from wherry.api.objects import ContainerPort, LabelSelector, ObjectMeta, View
from wherry.api.objects.pod import PodIP
from wherry.host.policy_request import PodIdentity, build_pod_identity


class IpBlock(View, frozen=True):
    """A NetworkPolicy's `ipBlock`: a CIDR, without the ranges in `except`."""

    cidr: str = ""
    excepted: list[str] = msgspec.field(name="except", default_factory=list)


class Peer(View, frozen=True):
    """An entry of `from` or `to` in a NetworkPolicy rule."""

    pod_selector: LabelSelector | None = None
    namespace_selector: LabelSelector | None = None
    ip_block: IpBlock | None = None


class Port(View, frozen=True):
    """An entry of a NetworkPolicy rule's `ports`; no `port` means all ports of the protocol."""

    protocol: str = "TCP"
    port: int | str | None = None
    end_port: int | None = None


class PolicyRule(View, frozen=True):
    """Entry of `.spec.ingress`, which has `from`, or of `.spec.egress`, which has `to`."""

    ports: list[Port] = []
    sources: list[Peer] = msgspec.field(name="from", default_factory=list)
    to: list[Peer] = []


class PolicySpec(View, frozen=True):
    """`.spec` of a NetworkPolicy."""

    pod_selector: LabelSelector = LabelSelector()
    ingress: list[PolicyRule] = []
    egress: list[PolicyRule] = []
    policy_types: list[str] = []


class NetworkPolicy(View, frozen=True):
    """A NetworkPolicy."""

    metadata: ObjectMeta = ObjectMeta()
    spec: PolicySpec = PolicySpec()

    def with_name_only(self) -> "NetworkPolicy":
        """Return the policy without labels and annotations, which would fill the checkpoint."""
        meta = self.metadata
        return NetworkPolicy(ObjectMeta(namespace=meta.namespace, name=meta.name), self.spec)


class HostPort(NamedTuple):
    """A port that a pod publishes on its node."""

    node: str
    protocol: str
    port: int


class OpenPort(NamedTuple):
    """A port that fenced pods may reach at each of `addresses`."""

    addresses: tuple[str, ...]
    protocol: str
    port: int


class Fences(View, frozen=True):
    """The fenced namespaces, and the addresses that their pods' rules need.

    Attributes:
        inside: The addresses of nodes, masters and load balancers, and the nodes' pod ranges.
        api: The endpoints of the Service `kubernetes`.
        published: Node ports, host ports, and those of load balancers and external IPs.
        imports: By namespace, the ports of its ServiceImports.
    """

    namespaces: list[str] = []
    inside: list[str] = []
    api: list[OpenPort] = []
    published: list[OpenPort] = []
    imports: dict[str, list[OpenPort]] = {}


class _Container(View, frozen=True):
    ports: tuple[ContainerPort, ...] = ()


class _PodSpec(View, frozen=True):
    node_name: str = ""
    host_network: bool = False
    containers: tuple[_Container, ...] = ()
    init_containers: tuple[_Container, ...] = ()


class _PodStatus(View, frozen=True):
    phase: str = ""
    pod_ips: tuple[PodIP, ...] = msgspec.field(name="podIPs", default=())


class Pod(View, frozen=True):
    """A Pod with few fields, because every node keeps all pods of the cluster."""

    metadata: ObjectMeta = ObjectMeta()
    spec: _PodSpec = _PodSpec()
    status: _PodStatus = _PodStatus()

    def host_ports(self) -> list[HostPort]:
        """Return the ports that the pod publishes on its node, unless it has finished."""
        spec = self.spec
        if not spec.node_name or self.status.phase in ("Succeeded", "Failed"):
            return []
        ports = (p for c in (*spec.containers, *spec.init_containers) for p in c.ports)
        return [HostPort(spec.node_name, p.protocol, p.host_port) for p in ports if p.host_port]

    def identity(self) -> PodIdentity | None:
        """Return the pod's identity for NetworkPolicies; None if it has no IP of its own.

        That includes hostNetwork pods, and finished pods, whose status still shows their last IP.
        """
        spec = self.spec
        status = self.status
        if spec.host_network or not status.pod_ips or status.phase in ("Succeeded", "Failed"):
            return None
        ports = (p for c in (*spec.containers, *spec.init_containers) for p in c.ports)
        return build_pod_identity(
            self.metadata, spec.node_name, (p.ip for p in status.pod_ips), ports
        )


class PolicySnapshot(View, frozen=True):
    """The inputs of the NetworkPolicy rules, which are also saved as the checkpoint.

    Attributes:
        policies: All of the cluster.
        namespaces: Their labels.
        pods: As the API server has them.
        sandboxes: As this node's agent has reported them, before their status shows an address.
        fences: Empty if no namespace is fenced.
    """

    policies: list[NetworkPolicy] = []
    namespaces: dict[str, dict[str, str]] = {}
    pods: list[PodIdentity] = []
    sandboxes: list[PodIdentity] = []
    fences: Fences = msgspec.field(default_factory=Fences)

    @property
    def has_rules(self) -> bool:
        """Whether the cluster has a NetworkPolicy or a fenced namespace."""
        return bool(self.policies or self.fences.namespaces)
