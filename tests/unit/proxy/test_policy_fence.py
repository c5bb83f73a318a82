"""What the pod x/a of a fenced namespace may dial; the tier `netns` asks the kernel."""

from typing import Any

import msgspec
import pytest

from support.objects.policies import pod, policy_object
from wherry.api.objects import EndpointSlice, Node, Service
from wherry.proxy.policy.addresses import parse_range
from wherry.proxy.policy.fence import FencedGroup, fenced_groups, summarize_fences
from wherry.proxy.policy.isolation import INGRESS, IsolatedGroup
from wherry.proxy.policy.open_connections import Connections, forbidden_connections, passes_fence
from wherry.proxy.policy.views import Fences, HostPort, NetworkPolicy, Pod, PolicySnapshot

NODE = "192.0.2.2"
OTHER = "10.244.2.3"
GATEWAY = "10.244.2.1"
PODS = [
    pod("x/a", "10.244.1.2"),
    pod("z/a", OTHER, node="node-2"),
    pod("z/foreign-range", "172.20.0.5", node="node-2"),
]


def service(key: str, address: str, node_port: int = 0, **spec: Any) -> Service:
    namespace, name = key.split("/")
    spec |= {"clusterIPs": [address], "ports": [{"port": 80, "nodePort": node_port}]}
    meta = {"namespace": namespace, "name": name}
    return msgspec.convert({"metadata": meta, "spec": spec}, Service)


def import_slice(namespace: str, port: int | None) -> EndpointSlice:
    meta = {"namespace": namespace, "labels": {"kubernetes.io/service-name": "far"}}
    body = {"endpoints": [{"addresses": [GATEWAY]}], "ports": [{"port": port}]}
    return msgspec.convert({"metadata": meta, **body}, EndpointSlice)


def is_open(dialled: str, server: str = "", policy: tuple[str, str] | None = None) -> bool:
    status = {"addresses": [{"type": "InternalIP", "address": NODE}]}
    nodes = [msgspec.convert({"metadata": {"name": "node-2"}, "status": status}, Node)]
    services = [
        service("x/own", "10.96.1.1", 30001, selector={"pod": "a"}),
        service("x/stale", "10.96.1.2", 30002),
        service("x/far", "10.96.1.3"),
        service("z/far", "10.96.1.4"),
    ]
    imports = [import_slice("x", 63001), import_slice("z", 63002)]
    fences = summarize_fences({"x"}, nodes, services, [], imports, [HostPort("node-2", "TCP", 25)])
    policies = [msgspec.convert(policy_object(*policy), NetworkPolicy)] if policy else []
    snapshot = PolicySnapshot(policies, {"x": {"ns": "x"}, "z": {}}, PODS, fences=fences)
    groups = fenced_groups(snapshot, "node-1", [], ["10.244.0.0/16", "10.96.0.0/12"])
    address, _, port = dialled.partition(":")
    final, _, final_port = (server or dialled).partition(":")
    made = Connections("tcp", "10.244.1.2", address, int(port), final, int(final_port))
    return not list(forbidden_connections([made], groups, []))


@pytest.mark.parametrize(
    ("dialled", "server", "expected"),
    [
        ("203.0.113.1:443", "", True),
        (f"{NODE}:22", "", False),
        (f"{NODE}:25", "", True),
        (f"{NODE}:30001", "", True),
        (f"{NODE}:30002", f"{OTHER}:80", False),
        ("10.96.1.2:80", f"{OTHER}:80", False),
        ("10.244.9.9:80", "", False),
        ("172.20.0.5:80", "", False),
        ("169.254.1.1:80", "", False),
        ("224.0.0.251:5353", "", False),
        ("10.96.1.3:80", f"{GATEWAY}:63001", True),
        ("10.96.1.3:80", "198.18.0.1:62417", True),
        (f"{GATEWAY}:63001", "", True),
        ("10.96.1.4:80", "198.18.0.1:62418", False),
        (f"{GATEWAY}:63002", "", False),
    ],
)
def test_destination_is_open_or_closed(dialled: str, server: str, *, expected: bool) -> None:
    assert is_open(dialled, server) == expected


@pytest.mark.parametrize(
    ("key", "spec", "expected"),
    [
        ("x/p", "egress: [{}], ingress: [{}]", False),
        ("z/p", "ingress: [{}]", True),
        ("z/p", "ingress: [{from: [{namespaceSelector: {matchLabels: {ns: x}}}]}]", True),
        ("z/p", "ingress: [{from: [{ipBlock: {cidr: 10.244.1.0/24}}], ports: [{port: 80}]}]", True),
        ("z/p", "ingress: [{ports: [{port: web}]}]", True),
        ("z/p", "ingress: [{ports: [{port: 81}]}]", False),
        ("z/p", "ingress: [{from: [{podSelector: {}}]}]", False),
        ("z/p", "podSelector: {matchLabels: {pod: b}}, ingress: [{}]", False),
        ("z/p", "policyTypes: [Egress], ingress: [{}]", False),
    ],
)
def test_only_the_servers_policy_admits(key: str, spec: str, *, expected: bool) -> None:
    assert is_open(f"{OTHER}:80", policy=(key, spec)) == expected


def test_only_a_service_with_an_outside_address_publishes_its_port() -> None:
    services = [service("z/a", "10.96.1.4"), service("z/b", "10.96.1.5", externalIPs=["192.0.2.9"])]
    published = summarize_fences({"x"}, [], services, [], [], []).published
    assert published == [(("192.0.2.9",), "TCP", 80)]


def test_address_that_cannot_be_read_is_closed() -> None:
    assert not is_open("unknown:443", "203.0.113.1:443")
    made = Connections("tcp", "10.244.1.2", "203.0.113.1", 443, "unknown", 443)
    assert not passes_fence(groups_of_node()[0], made, [])


def test_connections_of_the_node_and_of_a_pod_to_itself_are_never_cut() -> None:
    closed = IsolatedGroup(INGRESS, [parse_range(OTHER)], [])
    made = Connections("tcp", NODE, OTHER, 80, OTHER, 80)
    assert list(forbidden_connections([made], [closed], [])) == [made]
    assert list(forbidden_connections([made], [closed], [NODE])) == []
    assert list(forbidden_connections([made._replace(client=OTHER)], [closed], [])) == []


@pytest.mark.parametrize(
    ("ingress", "inside"),
    [
        ({"ip": "192.0.2.9", "ipMode": "VIP"}, ["192.0.2.9"]),
        ({"ip": "192.0.2.9", "ipMode": "Proxy"}, []),
        ({"hostname": "lb.example"}, []),
    ],
)
def test_load_balancer_is_inside_if_its_packets_reach_the_nodes(
    ingress: dict[str, str], inside: list[str]
) -> None:
    body = {"spec": {"ports": [{"port": 80}]}, "status": {"loadBalancer": {"ingress": [ingress]}}}
    fences = summarize_fences({"x"}, [], [msgspec.convert(body, Service)], [], [], [])
    assert fences.inside == inside
    assert fences.published == [((address,), "TCP", 80) for address in inside]


def test_nodes_ips_are_inside_and_its_host_name_is_not() -> None:
    addresses = {"InternalIP": NODE, "ExternalIP": "203.0.113.2", "Hostname": "node-2"}
    status = {"addresses": [{"type": kind, "address": text} for kind, text in addresses.items()]}
    node = msgspec.convert({"status": status}, Node)
    assert summarize_fences({"x"}, [node], [], [], [], []).inside == [NODE, "203.0.113.2"]


def test_imports_are_the_numbered_ports_of_fenced_namespaces() -> None:
    imports = [import_slice("x", 63001), import_slice("x", None), import_slice("z", 63002)]
    fences = summarize_fences({"x"}, [], [], [], imports, [])
    assert fences.imports == {"x": [((GATEWAY,), "TCP", 63001)]}


@pytest.mark.parametrize(
    ("node", "phase", "published"),
    [
        ("node-2", "Running", [("node-2", "TCP", 25)]),
        ("node-2", "Succeeded", []),
        ("node-2", "Failed", []),
        ("", "Pending", []),
    ],
)
def test_host_port_is_published_from_scheduling_until_the_pod_finishes(
    node: str, phase: str, published: list[HostPort]
) -> None:
    ports = [{"containerPort": 2525, "hostPort": 25}, {"containerPort": 80}]
    spec = {"nodeName": node, "containers": [{"ports": ports}]}
    found = msgspec.convert({"spec": spec, "status": {"phase": phase}}, Pod)
    assert found.host_ports() == published


def groups_of_node(*policies: tuple[str, str]) -> list[FencedGroup]:
    """Return the groups of node-1, which has x/a, x/b and a pod that is not fenced."""
    pods = [
        *PODS,
        pod("x/b", "10.244.1.3"),
        pod("z/b", "10.244.1.4"),
        pod("x/c", "10.244.2.4", node="node-2"),
    ]
    found = [msgspec.convert(policy_object(*each), NetworkPolicy) for each in policies]
    snapshot = PolicySnapshot(found, {"x": {}, "z": {}}, pods, fences=Fences(["x"]))
    return fenced_groups(snapshot, "node-1", [], ["10.244.0.0/16"])


def test_node_fences_only_its_own_pods_of_fenced_namespaces() -> None:
    [group] = groups_of_node()
    assert list(map(str, group.pods)) == ["10.244.1.2", "10.244.1.3"]


def test_policy_opens_the_fence_only_for_the_pods_that_it_admits() -> None:
    groups = groups_of_node(("z/p", "ingress: [{from: [{ipBlock: {cidr: 10.244.1.2/32}}]}]"))
    admitted = Connections("tcp", "10.244.1.2", OTHER, 80, OTHER, 80)
    refused = admitted._replace(client="10.244.1.3")
    assert list(forbidden_connections([admitted, refused], groups, [])) == [refused]


@pytest.mark.parametrize(
    "policy",
    [("x/p", "ingress: [{}]"), ("z/p", "ingress: [{ports: [{port: unknown}]}]")],
    ids=["of their own namespace", "for a port that no pod has"],
)
def test_policy_that_opens_nothing_new_adds_no_rules(policy: tuple[str, str]) -> None:
    assert groups_of_node(policy) == groups_of_node()


def test_own_node_is_closed_also_at_an_address_that_the_api_does_not_list() -> None:
    [group] = groups_of_node()
    made = Connections("tcp", "10.244.1.2", "203.0.113.7", 22, "203.0.113.7", 22)
    assert passes_fence(group, made, [])
    assert not passes_fence(group, made, ["203.0.113.7"])
