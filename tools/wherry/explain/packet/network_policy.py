"""Checks whether NetworkPolicies allow a connection, with the proxy's own code. Pure.

Policies only add to what is allowed, so each is asked alone, which tells the one that decides.
"""

import hashlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from wherry.api import Json
from wherry.api.kinds import NAMESPACE, NETWORK_POLICY, POD
from wherry.api.objects import LabelSelector, Meta, fence
from wherry.control.explanation import BROKEN, FINE, WAITING, Fix, Ref, Step, Write
from wherry.explain import fix
from wherry.explain.foreign.other_writers import foreign_policy
from wherry.explain.packet.connection_ends import ConnectionEnd
from wherry.explain.reader import CachedReader
from wherry.explain.views import Pod
from wherry.host.policy_request import PodIdentity, build_pod_identity
from wherry.proxy.policy.addresses import contains, parse_range
from wherry.proxy.policy.isolation import EGRESS, INGRESS, AllowedTraffic, isolated_groups
from wherry.proxy.policy.views import NetworkPolicy, Peer, PolicySnapshot

_MAX_NAMED: Final = 3
_DNS_PORT: Final = 53


@dataclass(frozen=True, slots=True)
class IsolatingPolicy:
    """A NetworkPolicy that isolates a pod in one direction, with the traffic that it allows."""

    policy: NetworkPolicy
    allowed: Sequence[AllowedTraffic]

    @property
    def ref(self) -> Ref:
        """Return an object reference to the NetworkPolicy."""
        return Ref.of(NETWORK_POLICY, self.policy.metadata)

    def rules_allowing_port(self, protocol: str, port: int) -> list[AllowedTraffic]:
        """Return the policy's allow rules that cover `protocol` and `port`, for any peer."""
        return [
            a for a in self.allowed if a.protocol in ("", protocol) and a.first <= port <= a.last
        ]


def find_isolating_policies(
    pod: Pod, direction: str, reader: CachedReader, other: Pod | None = None, dns: str = ""
) -> list[IsolatingPolicy]:
    """Return the NetworkPolicies that isolate `pod` in `direction`, with what each allows.

    Only `pod` and `other` are considered when pod selectors are resolved to peers.
    """
    if pod.spec.host_network:
        return []
    policies = reader.list_objects(NETWORK_POLICY, NetworkPolicy, pod.metadata.namespace)
    if not policies:
        return []
    pods = [_pod_identity(each) for each in (pod, other) if each and not each.spec.host_network]
    names = {each.namespace for each in pods} if other else set()
    labels = {name: _namespace_labels(name, reader) for name in names}
    if dns:
        labels.setdefault("kube-system", _namespace_labels("kube-system", reader, guess=True))
    own = parse_range(pods[0].addresses[0]) if pods[0].addresses else None
    return [
        IsolatingPolicy(policy, group.allowed)
        for policy in policies
        for group in isolated_groups(
            PolicySnapshot([policy], labels, pods), pod.spec.node_name, [dns]
        )
        if group.direction == direction and own in group.pods
    ]


def _pod_identity(pod: Pod) -> PodIdentity:
    addresses = (each.ip for each in pod.status.pod_ips)
    return build_pod_identity(pod.metadata, pod.spec.node_name, addresses, pod.ports)


def _namespace_labels(name: str, reader: CachedReader, *, guess: bool = False) -> dict[str, str]:
    """Return the labels of the namespace `name`.

    With `guess`, a user who may not read it gets only `kubernetes.io/metadata.name`, not an error.
    """
    found = (
        reader.get_if_permitted(NAMESPACE, Meta, name)
        if guess
        else reader.get_object(NAMESPACE, Meta, name)
    )
    return found.metadata.labels if found else {"kubernetes.io/metadata.name": name}


def check_network_policies(
    direction: str,
    client: ConnectionEnd,
    server: ConnectionEnd,
    protocol: str,
    port: int,
    reader: CachedReader,
    *,
    dns: bool = False,
) -> Step:
    """Check NetworkPolicies at the client's egress or the server's ingress; return the step.

    `dns` says that `server` is the cluster's DNS.
    """
    own, peer = (client, server) if direction == EGRESS else (server, client)
    stage = direction.lower()
    node = own.node
    if own.pod is None or not (
        found := find_isolating_policies(own.pod, direction, reader, peer.pod, server.address * dns)
    ):
        return Step(
            stage, FINE, "NotIsolated", f"no NetworkPolicy limits the {stage} of {own}", node=node
        )
    on_host = client.pod is not None and client.pod.spec.host_network and client.node == server.node
    if on_host or client.address == server.address:
        return Step(
            stage,
            FINE,
            "NotIsolated",
            f"no NetworkPolicy applies to traffic between {own} and itself or its node",
            node=node,
        )
    address = parse_range(peer.address)
    name = "the cluster's DNS" if dns else str(peer)
    what = f"{stage} {'to' if direction == EGRESS else 'from'} {name} on {protocol} port {port}"
    for each in found:
        if address and any(
            contains(a.peers, address) for a in each.rules_allowing_port(protocol, port)
        ):
            return Step(
                stage,
                FINE,
                "NetworkPolicyAllows",
                f"{each.ref} allows {what}",
                objects=(each.ref,),
                node=node,
            )
    return _denied_step(direction, own.pod, peer, found, what, (protocol, port), reader, dns=dns)


def check_fence(
    client: ConnectionEnd, server: ConnectionEnd, protocol: str, port: int, reader: CachedReader
) -> list[Step]:
    """Return the step at which the fence of the client's namespace stops it, if it does."""
    if client.pod is None or server.pod is None or client.pod.spec.host_network:
        return []
    namespace = client.pod.metadata.namespace
    if namespace == server.pod.metadata.namespace:
        return []
    if not fence.is_fenced(_namespace_labels(namespace, reader, guess=True)):
        return []
    if server.pod.spec.host_network:
        if any((p.protocol, p.host_port) == (protocol, port) for p in server.pod.ports):
            return []
        helps = "declare the port in that pod, or publish it with a node port"
    elif find_isolating_policies(server.pod, INGRESS, reader, client.pod):
        return []  # the step for its ingress tells whether they admit the client
    else:
        helps = (
            f"add a NetworkPolicy in namespace {server.pod.metadata.namespace} that admits "
            f"namespace {namespace}, and also the pod's other clients"
        )
    text = f"namespace {namespace} is fenced, and no NetworkPolicy admits {client} to {server}"
    return [
        Step(
            "egress", BROKEN, "Fenced", text, helps, (Ref(NAMESPACE, namespace),), node=client.node
        )
    ]


def _denied_step(
    direction: str,
    pod: Pod,
    peer: ConnectionEnd,
    found: Sequence[IsolatingPolicy],
    what: str,
    target: tuple[str, int],
    reader: CachedReader,
    *,
    dns: bool,
) -> Step:
    """Return the step for a connection that none of the policies `found` allows."""
    (protocol, port) = target
    stage = direction.lower()
    node = pod.spec.node_name
    told = "; ".join(
        f"{each.ref} {_format_allow_rules(each, direction)}" for each in found[:_MAX_NAMED]
    )
    more = f"; {len(found) - _MAX_NAMED} more policies" if len(found) > _MAX_NAMED else ""
    text = f"{Ref.of(POD, pod.metadata)} is isolated, and no rule allows {what}: {told}{more}"
    refs = tuple(each.ref for each in found)
    if other := foreign_policy(pod.metadata.namespace, reader):
        text += f"; {other} may allow it, and was not evaluated"
        return Step(stage, WAITING, "NetworkPolicyDenies", text, objects=refs, node=node)
    helps = _denial_remedy(found, direction, peer, reader)
    ports = [{"protocol": each, "port": port} for each in (("UDP", "TCP") if dns else (protocol,))]
    allowing = _allow_policy_fix(stage, pod, peer.pod, ports, reader) if dns or peer.pod else None
    if dns:
        helps = (
            "allow egress to ports 53/UDP and 53/TCP; a namespaceSelector finds the DNS by "
            "kubernetes.io/metadata.name=kube-system"
        )
    return Step(stage, BROKEN, "NetworkPolicyDenies", text, helps, refs, node=node, fix=allowing)


def _allow_policy_fix(
    stage: str, own: Pod, peer: Pod | None, ports: list[Json], reader: CachedReader
) -> Fix | None:
    """Return a fix that adds a NetworkPolicy which allows just this connection.

    Without `peer`, the policy allows the ports for any address.
    """
    labels = fix.stable_pod_labels(own.metadata.labels)
    rule = {"ports": ports}
    whom = "any address"
    if peer is not None:
        space = peer.metadata.namespace
        theirs = fix.stable_pod_labels(peer.metadata.labels)
        if not theirs or peer.spec.host_network:
            return None
        selectors = {
            "namespaceSelector": {"kubernetes.io/metadata.name": space},
            "podSelector": theirs,
        }
        rule["from" if stage == "ingress" else "to"] = [
            {k: {"matchLabels": v} for k, v in selectors.items()}
        ]
        whom = f"the pods with {_format_labels(theirs)} in namespace {space}"
    spec = {
        "podSelector": {"matchLabels": labels},
        "policyTypes": [stage.capitalize()],
        stage: [rule],
    }
    name = f"allow-{stage}-{ports[0]['port']}-{hashlib.sha256(str(spec).encode()).hexdigest()[:6]}"
    body = {
        "apiVersion": NETWORK_POLICY.api_version,
        "kind": NETWORK_POLICY.kind,
        "metadata": {"name": name},
        "spec": spec,
    }
    direction = "from" if stage == "ingress" else "to"
    caution = (
        f"this allows {stage} on port {ports[0]['port']} {direction} {whom}, which may be blocked "
        "on purpose"
    )
    write = Write("create", Ref(NETWORK_POLICY, name, own.metadata.namespace), body)
    return fix.make_fix(reader, write, caution=caution) if labels else None


def _format_allow_rules(each: IsolatingPolicy, direction: str) -> str:
    spec = each.policy.spec
    said = []
    for rule in (spec.ingress if direction == INGRESS else spec.egress)[:_MAX_NAMED]:
        peers = " or ".join(map(_format_peer, rule.sources or rule.to)) or "any address"
        ports = ", ".join(
            f"{p.port or 'all'}{f'-{p.end_port}' if p.end_port else ''}/{p.protocol}"
            for p in rule.ports
        )
        said.append(f"{peers} on {ports}" if ports else peers)
    if len(spec.ingress if direction == INGRESS else spec.egress) > _MAX_NAMED:
        said.append("more")
    return f"allows only {', and '.join(said)}" if said else "allows nothing"


def _format_peer(peer: Peer) -> str:
    if peer.ip_block is not None:
        but = f" except {', '.join(peer.ip_block.excepted)}" if peer.ip_block.excepted else ""
        return f"{peer.ip_block.cidr}{but}"
    where = "its own namespace"
    if peer.namespace_selector is not None:
        where = _format_selector("namespaces", peer.namespace_selector)
    return f"{_format_selector('pods', peer.pod_selector)} of {where}"


def _format_selector(what: str, selector: LabelSelector | None) -> str:
    terms = list(_selector_terms(selector)) if selector else []
    return f"{what} with {','.join(terms)}" if terms else f"all {what}"


def _selector_terms(selector: LabelSelector) -> Iterator[str]:
    yield from (f"{key}={value}" for key, value in selector.match_labels.items())
    for each in selector.match_expressions:
        yield (
            f"{each.key} {each.operator}{f' ({chr(44).join(each.values)})' if each.values else ''}"
        )


def _denial_remedy(
    found: Sequence[IsolatingPolicy], direction: str, peer: ConnectionEnd, reader: CachedReader
) -> str:
    address = parse_range(peer.address)
    others = (a for each in found for a in each.allowed if a.first != _DNS_PORT)
    if address and any(contains(a.peers, address) for a in others):
        return "allow this port too; a policy sees the pod's port, not the Service's"
    if peer.pod is None or peer.pod.spec.host_network:
        after = "; a policy sees the endpoint, not the cluster IP" if direction == EGRESS else ""
        return f"add a rule with an ipBlock for {peer.address}, which no selector matches{after}"
    meta = peer.pod.metadata
    return (
        f"add a rule for {peer}, or correct the labels: it has {_format_labels(meta.labels)}, and "
        f"its namespace {meta.namespace} has "
        f"{_format_labels(_namespace_labels(meta.namespace, reader))}"
    )


def _format_labels(labels: Mapping[str, str]) -> str:
    return ",".join(f"{key}={value}" for key, value in labels.items()) or "none"
