"""`wherry why --from --to`: small clusters, and the steps of a connection in them."""

import json
import sys
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from support.controllers import why_objects as o
from support.controllers.why_questions import made, policy
from wherry.api.errors import ConfigError, NotFoundError
from wherry.api.kinds import CONFIG_MAP, POD, SERVICE
from wherry.cli.why import command
from wherry.control.explanation import Ref
from wherry.explain.packet import connection_trace
from wherry.explain.packet.trace_format import format_path, parse_target, path_json

Json = dict[str, Any]
CLIENT = o.running("client", "10.244.1.5", "a")
WEB = o.running("web", "10.244.2.7", "b", 8080)
SERVED = [WEB, *o.served("web", WEB)]
FROM = Ref(POD, "client", "shop")
TO = Ref(SERVICE, "web", "shop")


def follow(
    *objects: Json, to: Ref | str = TO, port: int | str = 80, forbidden: tuple[str, ...] = ()
) -> connection_trace.ConnectionTrace:
    """Later objects replace earlier ones of their name."""
    reader = o.reader(*o.NETWORK, CLIENT, *SERVED, *objects, forbidden=forbidden)
    return connection_trace.trace_connection(reader, FROM, to, port)


def test_working_connection_lists_every_step() -> None:
    found = follow(policy("clients", ingress=[{"from": [{"podSelector": {}}]}]))
    assert format_path(found).splitlines()[:-1] == [
        "pod/client reaches service/web:80.",
        "  ok     client   pod/client has the address 10.244.1.5 on node a.",
        "  ok     dns      web.shop.svc.cluster.local is 10.96.0.80.",
        "  ok     service  node a translates 10.96.0.80:80 to 10.244.2.7:8080.",
        "  ok     egress   no NetworkPolicy limits the egress of pod/client.",
        (
            "  ok     overlay  node a sends 10.244.2.0/24 to node b at 192.0.2.2 (vxlan, UDP port "
            "8472)."
        ),
        "  ok     ingress  networkpolicy/clients allows ingress from pod/client on TCP port 8080.",
        "  ok     port     pod/web gets the connection on 8080/TCP, if its program listens there.",
    ]
    steps = json.loads(json.dumps(path_json(found)))["steps"]
    assert any(
        rule.endswith("-j DNAT --to-destination 10.244.2.7:8080") for rule in steps[2]["rules"]
    )
    assert steps[5]["objects"][0]["kind"] == "NetworkPolicy"


DNS = {"ports": [{"port": 53, "protocol": "UDP"}]}
ON_HOST = o.running(
    "client", "192.0.2.1", "a", hostNetwork=True, dnsPolicy="ClusterFirstWithHostNet"
)
ALL_PODS = policy("p", ingress=[{"from": [{"podSelector": {}}]}])


def alias(to: str) -> Json:
    return made("Service", "web", {"type": "ExternalName", "externalName": to})


def egress(*rules: Json) -> Json:
    return policy(
        "p",
        podSelector={"matchLabels": {"app": "client"}},
        policyTypes=["Egress"],
        egress=[DNS, *rules],
    )


def node_with(name: str, kind: str, status: str, **words: str) -> Json:
    node = o.node(name)
    node["status"]["conditions"].append({"type": kind, "status": status, **words})
    return node


def core_dns(*pods: Json) -> list[Json]:
    objects = [*pods, *o.served("kube-dns", *pods, target=53, clusterIP="10.96.0.10")]
    for each in objects:
        each["metadata"]["namespace"] = "kube-system"
    objects[-2]["spec"]["ports"][0]["protocol"] = "UDP"
    return [made("Namespace", "kube-system"), *objects]


def only_dns_pods(labels: Json) -> Json:
    peer = {"namespaceSelector": {}, "podSelector": {"matchLabels": labels}}
    return policy("p", policyTypes=["Egress"], egress=[{"to": [peer]}])


CALICO = node_with("a", "NetworkUnavailable", "False", reason="CalicoIsUp")
CASES: dict[str, tuple[list[Json], Ref | str, int | str, str, str]] = {
    "a short name": ([], "web", 80, "port Delivered", "reaches"),
    "a cluster IP needs no DNS": ([egress({})], "10.96.0.80", "", "port Delivered", "reaches"),
    "a pod and its first port": ([], Ref(POD, "web", "shop"), "", "port Delivered", "8080/TCP"),
    "an alias": (
        [alias("db.shop.svc.cluster.local"), *o.served("db", WEB)],
        TO,
        80,
        "port Delivered",
        "alias",
    ),
    "hostAliases": (
        [
            o.running(
                "client", "10.244.1.5", "a", hostAliases=[{"ip": "10.244.2.7", "hostnames": ["x"]}]
            )
        ],
        "x",
        8080,
        "port Delivered",
        "hostAliases",
    ),
    "a pod reaches itself": (
        [policy("p"), *o.served("web", o.running("client", "10.244.1.5", "a"))],
        TO,
        80,
        "port Delivered",
        "itself",
    ),
    "the client has no address": (
        [CLIENT | {"status": {"phase": "Succeeded"}}],
        TO,
        80,
        "client NoAddress",
        "has completed",
    ),
    "no such Service": ([], "wbe", 80, "dns NameNotFound", "namespace shop has no Service wbe"),
    "a name without its domain": ([], "wbe.shop", 80, "dns NameNotFound", "no Service wbe"),
    "a name outside": ([], "example.com", 443, "dns OutsideCluster", "may reach"),
    "an alias of a short name": ([alias("db")], TO, 80, "dns NameNotFound", "whole DNS name"),
    "an alias of itself": (
        [alias("web.shop.svc.cluster.local")],
        TO,
        80,
        "dns NameNotFound",
        "alias",
    ),
    "headless without pods": (
        o.served("web", clusterIP="None", selector={"app": "x"}),
        TO,
        80,
        "dns SelectorMatchesNoPod",
        "has no address",
    ),
    "a peer that is not ready": (
        [
            *o.served("db", clusterIP="None"),
            o.stuck(o.running("db-0", "10.244.2.9", "b", subdomain="db"), {}),
        ],
        "db-0.db",
        80,
        "dns NoEndpoints",
        "publishNotReadyAddresses",
    ),
    "a peer without a Service": (
        [o.running("db-0", "10.244.2.9", "b")],
        "db-0.db",
        80,
        "dns NameNotFound",
        "headless Service",
    ),
    "the targetPort on the cluster IP": ([], TO, 8080, "service PortNotFound", "only 80/TCP"),
    "no endpoints": (
        o.served("web", selector={"app": "wep"}),
        TO,
        80,
        "service NoEndpoints",
        "pod/web has app=web",
    ),
    "no local endpoint": (
        o.served("web", WEB, internalTrafficPolicy="Local"),
        TO,
        80,
        "service NoLocalEndpoints",
        "on node a",
    ),
    "egress to the cluster IP": (
        [egress({"to": [{"ipBlock": {"cidr": "10.96.0.80/32"}}]})],
        TO,
        80,
        "egress NetworkPolicyDenies",
        "only any address on 53/UDP, and 10.96.0.80/32",
    ),
    "egress to an address outside": (
        [egress()],
        "203.0.113.9",
        443,
        "egress NetworkPolicyDenies",
        "ipBlock for 203.0.113.9",
    ),
    "a node without a lease": ([o.lease(2, "c")], TO, 80, "overlay NoSubnetLease", "node b"),
    "a lease that another plug-in has outlived": (
        [o.lease(2, "c"), node_with("b", "NetworkUnavailable", "False", reason="FlannelIsUp")],
        TO,
        80,
        "port Delivered",
        "another network plug-in has replaced the overlay",
    ),
    "the node's DNS is stopped": (
        [node_with("a", "ServicesOutdated", "True", message="the node's dns does not answer")],
        TO,
        80,
        "dns ConditionFailed",
        "logs/dns.log on a",
    ),
    "CoreDNS is stopped": (core_dns(), TO, 80, "dns NoEndpoints", "has no ready pod"),
    "a policy misses CoreDNS' labels": (
        [
            *core_dns(o.running("coredns", "10.244.2.9", "b")),
            only_dns_pods({"k8s-app": "kube-dns"}),
        ],
        TO,
        80,
        "dns NetworkPolicyDenies",
        "pod/coredns",
    ),
    "Calico knows no pod of Wherry's DNS": (
        [CALICO, only_dns_pods({"k8s-app": "kube-dns"})],
        TO,
        80,
        "dns NetworkPolicyDenies",
        "an ipBlock of 10.96.0.10/32",
    ),
    "another backend": (
        [o.lease(2, "b", BackendType="host-gw")],
        TO,
        80,
        "overlay NoRoute",
        "its backend is 'host-gw'",
    ),
    "no way back": (
        [o.lease(1, "a", BackendData={"VtepMAC": "x"})],
        TO,
        80,
        "overlay NoRoute",
        "node b has no route",
    ),
    "a dead node": (
        [o.node("b", "Unknown")],
        TO,
        80,
        "overlay NodeNotReady",
        "has been unreachable",
    ),
    "deny all": (
        [policy("p")],
        TO,
        80,
        "ingress NetworkPolicyDenies",
        "networkpolicy/p allows nothing",
    ),
    "the Service's port in a policy": (
        [policy("p", ingress=[{"ports": [{"port": 80}]}])],
        TO,
        80,
        "ingress NetworkPolicyDenies",
        "the pod's port, not the Service's",
    ),
    "the host's network": (
        [ON_HOST, ALL_PODS],
        TO,
        80,
        "ingress NetworkPolicyDenies",
        "ipBlock for 10.244.1.0",
    ),
    "a wrong targetPort": (
        o.served("web", WEB, target=81),
        TO,
        80,
        "port PortNotDeclared",
        "correct targetPort",
    ),
    "headless translates no port": (
        o.served("web", WEB, clusterIP="None"),
        TO,
        80,
        "port PortNotDeclared",
        "headless",
    ),
}


@pytest.mark.parametrize("name", CASES)
def test_blocked_connection_ends_at_the_expected_stage_and_reason(name: str) -> None:
    objects, to, port, end, said = CASES[name]
    found = follow(*objects, to=to, port=port)
    assert f"{found.steps[-1].stage} {found.steps[-1].reason}" == end
    assert said in format_path(found)


@pytest.mark.parametrize(
    ("to", "port", "allowed", "unlisted"),
    [
        ("192.0.2.9", 80, "192.0.2.0/24", "10.244.1.5"),
        ("192.0.2.9", 80, "10.244.0.0/16", ""),
        ("192.0.2.1", 30080, "192.0.2.0/24", "10.244.1.5"),
        ("192.0.2.2", 30080, "192.0.2.0/24", ""),
        ("192.0.2.2", 30080, "10.244.0.0/16", "192.0.2.1"),
        ("192.0.2.77", 30080, "10.244.0.0/16", ""),
    ],
)
def test_source_ranges_hold_at_every_entrance(to, port, allowed, unlisted) -> None:
    ports = [{"port": 80, "nodePort": 30080}]
    spec = {"type": "LoadBalancer", "clusterIP": "10.96.0.80", "ports": ports}
    status = {"loadBalancer": {"ingress": [{"ip": "192.0.2.9"}]}}
    web = made("Service", "web", spec | {"loadBalancerSourceRanges": [allowed]}, status=status)
    nodes = [o.node("a"), o.node("b")]
    for number, node in enumerate(nodes, 1):
        node["status"]["addresses"] = [{"type": "InternalIP", "address": f"192.0.2.{number}"}]
    found = follow(web, *nodes, to=to, port=port)
    assert ("does not reach" in found.summary) == bool(unlisted)
    assert (f"do not include {unlisted}" in format_path(found)) == bool(unlisted)


def test_a_fence_stops_a_connection_into_another_namespace() -> None:
    def moved(obj: Json) -> Json:
        return obj | {"metadata": obj["metadata"] | {"namespace": "other"}}

    meta = {"name": "shop", "labels": {"wherry.io/fenced": "true"}}
    fenced = {"apiVersion": "v1", "kind": "Namespace", "metadata": meta}
    far = moved(o.running("far", "10.244.2.9", "b", 8080))
    assert follow(fenced).state == "fine"
    stopped = follow(fenced, far, to="10.244.2.9", port=8080)
    assert [step.reason for step in stopped.steps if step.state == "broken"] == ["Fenced"]
    admits = moved(policy("p", podSelector={}, ingress=[{}]))
    assert follow(fenced, far, admits, to="10.244.2.9", port=8080).state == "fine"


def test_ipv6_connection_is_traced() -> None:
    client = o.running("client", "fd00::5", "a")
    web = o.running("web", "fd00::7", "a", 8080)
    found = follow(client, web, *o.served("web", web, clusterIP="fd01::80"), ALL_PODS)
    assert found.state == "fine"
    assert "translates [fd01::80]:80 to [fd00::7]:8080" in format_path(found)


def test_many_endpoints_are_grouped_by_outcome() -> None:
    pods = [
        o.running(f"web-{n}", f"10.244.2.{n + 10}", "b", 8080, app="web" if n % 4 else "new")
        for n in range(40)
    ]
    found = follow(
        *pods, *o.served("web", *pods), policy("p", podSelector={"matchLabels": {"app": "new"}})
    )
    assert found.summary == "25% of the connections from pod/client to service/web:80 fail"
    lanes = {step.endpoint: round(step.share, 3) for step in found.steps if step.endpoint}
    assert lanes == {"10.244.2.10:8080 and 9 more": 0.25, "10.244.2.11:8080 and 29 more": 0.75}


@pytest.mark.parametrize(
    "kind", ["NetworkPolicy", "SubnetLease", "Service", "EndpointSlice", "Namespace"]
)
def test_forbidden_kinds_are_reported_as_not_checked(kind: str) -> None:
    found = follow(ALL_PODS, forbidden=(kind,))
    assert found.state == "waiting"
    assert "not checked: you may not read" in format_path(found)


HOOK = """
from wherry.api.kinds import CONFIG_MAP
from wherry.control.explanation import Destination, Route, Step

def leave(connection, read):
    to = (Destination("10.244.2.7", 8080, 0.9), Destination("10.96.0.81", 80, 0.1))
    return Route((Step("toll", "fine", "Routed", f"{connection.method} is split"),), to)

def arrive(connection, read):
    closed = {each["metadata"]["name"] for each in read(CONFIG_MAP, "shop")}
    return [Step("toll", "broken", "Closed", "closed")] * (connection.server["metadata"]["name"] in closed)
"""  # noqa: E501


def test_an_add_on_adds_steps_by_a_file_in_its_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "wherry/addons/toll").mkdir(parents=True)
    (tmp_path / "wherry/addons/toll/why.py").write_text(HOOK)
    monkeypatch.syspath_prepend(tmp_path)
    new = o.running("new", "10.244.2.8", "b", 8080)
    try:
        found = follow(new, *o.served("new", new, clusterIP="10.96.0.81"), made("ConfigMap", "new"))
    finally:
        for name in ("wherry.addons.toll", "wherry.addons.toll.why"):
            sys.modules.pop(name, None)
    assert found.summary.startswith("10% of the connections")
    assert [(s.reason, s.endpoint) for s in found.steps if s.stage == "toll"] == [
        ("Routed", ""),
        ("Closed", "10.244.2.8:8080"),
    ]


def test_control_characters_in_user_values_are_neutralized() -> None:
    evil = policy("p", ingress=[{"from": [{"ipBlock": {"cidr": "\x1b[2J\nWhat helps: x"}}]}])
    lines = format_path(follow(evil)).splitlines()
    assert all(line.isprintable() for line in lines)
    assert sum(line.startswith("What helps") for line in lines) == 1


def test_target_argument_is_parsed_into_kind_name_and_port() -> None:
    assert parse_target("svc/web:http") == ("svc", "web", "http")
    assert parse_target("web.shop.:80") == ("", "web.shop.", "80")
    assert parse_target("[fd00::1]:80") == ("", "fd00::1", "80")
    assert parse_target("fd00::1") == ("", "fd00::1", "")
    for text in ("", "http://web", "svc/", "web:", "svc/../x", "[1]:80", "web:80:80"):
        with pytest.raises(ConfigError, match="cannot read"):
            parse_target(text)


@pytest.mark.parametrize(
    ("to", "port", "error"),
    [
        (TO, "0", "not between 1 and 65535"),
        (TO, "9" * 5000, "not between 1 and 65535"),
        (TO, "https", "no port named"),
        ("203.0.113.9", "", "no known port"),
        (Ref(CONFIG_MAP, "x", "shop"), 80, "neither a pod nor a workload"),
        (Ref(POD, "x", "shop"), 80, "not found"),
    ],
    ids=range(6),
)
def test_invalid_or_missing_target_is_an_error(to: Ref | str, port: int | str, error: str) -> None:
    with pytest.raises((ConfigError, NotFoundError), match=error):
        follow(to=to, port=port)


@pytest.mark.parametrize(
    "words", ["--from pod/a", "--to b", "pod/a -A", "pod/a --path /", "pod/a --from pod/a --to b"]
)
def test_incompatible_flags_are_rejected(words: str) -> None:
    with pytest.raises(ConfigError, match=r"need|together|only one"):
        CliRunner().invoke(command, words.split(), catch_exceptions=False)
