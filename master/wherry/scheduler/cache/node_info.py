"""Summaries of nodes with their pods, and of pods with their requests. Pure.

The sums are kept while pods come and go, so that a decision costs the same on a full
node as on an empty one.
"""

from collections import Counter
from dataclasses import dataclass
from typing import Final, NamedTuple

from msgspec.structs import replace

from wherry.api.objects import Taint
from wherry.scheduler.affinity import PodTerms, compile_pod_terms
from wherry.scheduler.cache.resource import (
    Resources,
    parse_resource_list,
    requests_of,
    scored_requests,
    spec_during_resize,
)
from wherry.scheduler.views import Node, Pod

_ANY_ADDRESS: Final = frozenset(("", "0.0.0.0", "::"))  # noqa: S104  # compared, not bound


class PodGroupKey(NamedTuple):
    """The key shared by pods with the same namespace, controller and labels.

    Terminating pods form separate groups, because topology spreading ignores them and anti-affinity
    does not.
    """

    namespace: str
    controller_uid: str
    labels: frozenset[tuple[str, str]]
    deleting: bool = False


class HostPort(NamedTuple):
    """A `hostPort` in use on a node; the address "" stands for every address."""

    address: str
    protocol: str
    port: int


@dataclass(frozen=True, slots=True)
class PodInfo:
    """A pod, with the derived values that plugins read repeatedly."""

    pod: Pod
    uid: str
    key: str
    requests: Resources
    scored_millicores: int
    scored_bytes: int
    ports: tuple[HostPort, ...]
    group: PodGroupKey
    terms: PodTerms
    priority: int
    claims: tuple[str, ...]
    resizing: bool

    @property
    def has_claims(self) -> bool:
        """Tell whether the pod has PVCs or ResourceClaims, or may get a claim for a request."""
        return bool(self.claims or self.pod.spec.resource_claims or self.requests.extended)

    @staticmethod
    def from_pod(pod: Pod) -> "PodInfo":
        """Build the PodInfo of a pod: its requests, host ports, affinity terms and claims."""
        resized = spec_during_resize(pod) if pod.status.container_statuses else None
        meta = pod.metadata
        spec = resized or pod.spec
        millicores, memory = scored_requests(spec)
        controller = meta.controller
        return PodInfo(
            pod=pod,
            uid=meta.uid,
            key=meta.key,
            requests=requests_of(spec),
            scored_millicores=millicores,
            scored_bytes=memory,
            ports=_host_ports(pod),
            group=PodGroupKey(
                meta.namespace,
                controller.uid if controller is not None else "",
                frozenset(meta.labels.items()),
                meta.deleting,
            ),
            terms=compile_pod_terms(spec.affinity, meta.namespace),
            priority=spec.priority or 0,
            claims=pod.claim_keys,
            resizing=resized is not None,
        )


def update_affects_cache(old: Pod, new: Pod) -> bool:
    """Tell whether an update of a bound or assumed pod affects the scheduler's cache.

    It does if labels, owners, the terminating state, or the spec apart from `nodeName` differ.
    """
    return (
        old.metadata.deleting != new.metadata.deleting
        or old.metadata.labels != new.metadata.labels
        or old.metadata.owner_references != new.metadata.owner_references
        or replace(old.spec, node_name=new.spec.node_name) != new.spec
    )


def _host_ports(pod: Pod) -> tuple[HostPort, ...]:
    sidecars = [each for each in pod.spec.init_containers if each.restart_policy == "Always"]
    return tuple(
        HostPort(
            "" if port.host_ip in _ANY_ADDRESS else port.host_ip,
            port.protocol,
            port.host_port or port.container_port,
        )
        for container in (*pod.spec.containers, *sidecars)
        for port in container.ports
        if port.host_port or pod.spec.host_network
    )


class NodeInfo:
    """A node with its pods and the sums of their requests.

    `node` is None while pods are bound to a name that has no Node object. Only the cache changes a
    NodeInfo; plugins read it.
    """

    __slots__ = (
        "allocatable",
        "cpu_millicores",
        "ephemeral_bytes",
        "extended",
        "hard_taints",
        "memory_bytes",
        "name",
        "node",
        "pods",
        "ports",
        "scored_bytes",
        "scored_millicores",
        "soft_taints",
    )

    def __init__(self, name: str) -> None:
        self.name = name
        self.node: Node | None = None
        self.allocatable = Resources()
        self.hard_taints: tuple[Taint, ...] = ()
        self.soft_taints: tuple[Taint, ...] = ()
        self.pods: dict[str, PodInfo] = {}
        self.ports: Counter[HostPort] = Counter()
        self.cpu_millicores = 0
        self.memory_bytes = 0
        self.ephemeral_bytes = 0
        self.extended: Counter[str] = Counter()
        self.scored_millicores = 0
        self.scored_bytes = 0

    def set_node(self, node: Node | None) -> None:
        """Store the Node object, and derive its taints and allocatable resources."""
        self.node = node
        taints = node.spec.taints if node is not None else []
        self.hard_taints = tuple(t for t in taints if t.effect in ("NoSchedule", "NoExecute"))
        self.soft_taints = tuple(t for t in taints if t.effect == "PreferNoSchedule")
        self.allocatable = parse_resource_list(node.status.allocatable if node is not None else {})

    def requested(self, name: str) -> int:
        """Return the sum of the node's pods' requests for one resource."""
        match name:
            case "cpu":
                return self.cpu_millicores
            case "memory":
                return self.memory_bytes
            case "ephemeral-storage":
                return self.ephemeral_bytes
            case _:
                return self.extended[name]

    def add(self, pod: PodInfo) -> None:
        """Add a pod, and add its requests and host ports to the node's totals."""
        self.pods[pod.uid] = pod
        self._update_totals(pod, 1)

    def remove(self, uid: str) -> None:
        """Remove the pod `uid`, and subtract its requests and host ports from the totals."""
        self._update_totals(self.pods.pop(uid), -1)

    def _update_totals(self, pod: PodInfo, sign: int) -> None:
        asked = pod.requests
        self.cpu_millicores += sign * asked.cpu_millicores
        self.memory_bytes += sign * asked.memory_bytes
        self.ephemeral_bytes += sign * asked.ephemeral_bytes
        self.scored_millicores += sign * pod.scored_millicores
        self.scored_bytes += sign * pod.scored_bytes
        for name, value in asked.extended.items():
            self.extended[name] += sign * value
        for port in pod.ports:
            self.ports[port] += sign
            if not self.ports[port]:
                del self.ports[port]

    def check_invariants(self) -> None:
        """Recount requests and host ports; raise AssertionError if a total differs."""
        fresh = NodeInfo(self.name)
        for pod in self.pods.values():
            fresh.add(pod)
        for name in ("cpu_millicores", "memory_bytes", "ephemeral_bytes", "ports"):
            have = getattr(self, name)
            want = getattr(fresh, name)
            if have != want:
                raise AssertionError(f"node {self.name}: {name} is {have}, recounted {want}")
