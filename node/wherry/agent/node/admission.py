"""Checks again on the node whether a pod may run there. Pure.

Source of the messages: the kubelet's `lifecycle` package. A pod that is refused becomes Failed.
"""

from collections.abc import Sequence

from wherry.agent.node.node_and_lease import NodeIdentity
from wherry.agent.plugins.interface import Rejection
from wherry.agent.spec.views import Pod
from wherry.api.objects import ContainerPort, Node


def admit(
    pod: Pod, others: Sequence[Pod], identity: NodeIdentity, node: Node | None
) -> Rejection | None:
    """Return why the node rejects the pod; None if it admits the pod."""
    active = [p for p in others if p.status.phase not in ("Succeeded", "Failed")]
    if len(active) >= identity.max_pods:
        return Rejection.for_admission(
            "OutOfpods",
            "Node didn't have enough resource: pods, requested: 1, "
            f"used: {len(active)}, capacity: {identity.max_pods}",
        )
    if pod.spec.os.get("name", "linux") != "linux":
        why = "Failed to admit pod as the OS field doesn't match node OS"
        return Rejection.for_admission("PodOSNotSupported", why)
    if any(c.lifecycle.stop_signal for c in (*pod.spec.sidecars, *pod.spec.containers)):
        why = "Pod requires node features that are not available: ContainerStopSignals"
        return Rejection.for_admission("PodFeatureUnsupported", why)
    if any(share_host_port(pod, other) for other in active):
        return _predicate_rejection(
            "NodePorts", "didn't have free ports for the requested pod ports"
        )
    return _check_node_predicates(pod, node) if node is not None else None


def _check_node_predicates(pod: Pod, node: Node) -> Rejection | None:
    spec = pod.spec
    affinity = spec.affinity.node_affinity if spec.affinity is not None else None
    required = affinity.required if affinity is not None else None
    affine = required is None or required.matches(node.metadata)
    if not (affine and spec.node_selector.items() <= node.metadata.labels.items()):
        return _predicate_rejection("NodeAffinity", "didn't match Pod's node affinity/selector")
    for taint in node.spec.taints:
        if taint.effect == "NoExecute" and not any(t.tolerates(taint) for t in spec.tolerations):
            return _predicate_rejection(
                "TaintToleration", "had taints that the pod didn't tolerate"
            )
    return None


def _predicate_rejection(name: str, why: str) -> Rejection:
    return Rejection.for_admission(name, f"Predicate {name} failed: node(s) {why}")


def share_host_port(pod: Pod, other: Pod) -> bool:
    """Tell whether two pods have conflicting `hostPort`s, or hostNetwork ports."""
    return any(_ports_conflict(a, b) for a in _host_ports(pod) for b in _host_ports(other))


def _host_ports(pod: Pod) -> list[ContainerPort]:
    containers = (*pod.spec.sidecars, *pod.spec.containers)
    return [p for c in containers for p in c.ports if p.host_port or pod.spec.host_network]


def _ports_conflict(a: ContainerPort, b: ContainerPort) -> bool:
    addresses = {a.host_ip, b.host_ip}
    return (
        (a.host_port or a.container_port) == (b.host_port or b.container_port)
        and a.protocol == b.protocol
        and (len(addresses) == 1 or not addresses.isdisjoint(("", "0.0.0.0")))  # noqa: S104
    )
