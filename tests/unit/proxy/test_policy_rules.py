"""The nftables rules and scripts that NetworkPolicies become."""

import re

import msgspec
import pytest

from support.objects.policies import pod, pod_object, policy_object
from wherry.proxy.policy.addresses import IpRange, contains, ip_block_ranges, parse_range, union
from wherry.proxy.policy.allow_chain import render_allow_list, render_dialled
from wherry.proxy.policy.fence import FENCE, FencedGroup
from wherry.proxy.policy.isolation import INGRESS, AllowedTraffic, isolated_groups
from wherry.proxy.policy.render import PolicyTable, diff, render
from wherry.proxy.policy.views import NetworkPolicy, Pod, PolicySnapshot

A = pod("x/a", "10.0.0.1")


def groups(spec, *pods):
    policy = msgspec.convert(policy_object("x/p", spec), NetworkPolicy)
    return isolated_groups(PolicySnapshot([policy], {}, list(pods or [A])), "node-1", ())


def test_named_port_opens_each_pods_own_number_and_not_that_of_another_pod():
    pods = A, pod("x/b", "10.0.0.2", web=8080), pod("x/c", "10.0.0.3")
    found = groups("ingress: [{ports: [{port: web}]}]", *pods)
    assert [(list(map(str, g.pods)), [a.first for a in g.allowed]) for g in found] == [
        (["10.0.0.1", "10.0.0.3"], [80]),
        (["10.0.0.2"], [8080]),
    ]


@pytest.mark.parametrize(
    ("ports", "ingress"),
    [("{port: web}", [80]), ("{port: 443}", [443]), ("{port: 65535}", [65535]), ("{port: 0}", [])],
)
def test_ingress_ports_open_no_egress(ports, ingress):
    found = groups(f"policyTypes: [Ingress, Egress], ingress: [{{ports: [{ports}]}}]")
    assert [[a.first for a in group.allowed] for group in found] == [ingress, []]


def test_rule_without_peers_allows_every_address():
    [group] = groups("ingress: [{}]")
    assert group.allowed == [AllowedTraffic(addresses("0.0.0.0/0", "::/0"))]


def test_pod_without_an_ip_is_not_isolated_yet():
    assert msgspec.convert(pod_object(pod("x/a")), Pod).identity() is None


def addresses(*texts):
    return union(map(parse_range, texts))


def test_ipv4_and_ipv6_ranges_with_the_same_numbers_stay_apart():
    assert list(map(str, addresses("0.0.0.1", "0.0.0.2", "::2"))) == ["0.0.0.1-0.0.0.2", "::2"]
    assert not contains(addresses("0.0.0.0/0"), IpRange(6, 1, 1))
    assert tuple(ip_block_ranges("0.0.0.0/24", ["::/0"])) == addresses("0.0.0.0/24")


@pytest.mark.parametrize(
    ("hole", "ranges"),
    [
        ("10.0.0.0", ["10.0.0.1-10.0.0.3"]),
        ("10.0.0.2", ["10.0.0.0-10.0.0.1", "10.0.0.3"]),
        ("10.0.0.3", ["10.0.0.0-10.0.0.2"]),
        ("10.0.0.9", ["10.0.0.0-10.0.0.3"]),
    ],
)
def test_except_at_the_edge_of_an_ip_block_leaves_no_empty_range(hole, ranges):
    assert list(map(str, ip_block_ranges("10.0.0.0/30", [hole]))) == ranges


def rules(*allowed):
    chain = render_allow_list(INGRESS, allowed)
    return re.sub(r"-[0-9a-f]{24}", "", chain.objects["chain", chain.name]).splitlines()


def apart(count, start=1):
    return addresses(*(f"10.0.{n}.1" for n in range(start, start + count)))


def test_peers_are_matched_by_their_address_family():
    assert rules(AllowedTraffic(addresses("10.0.0.1", "fd00::1"))) == [
        "ip saddr 10.0.0.1 accept",
        "ip6 saddr fd00::1 accept",
    ]


def test_port_without_peers_gets_no_rule():
    assert rules(AllowedTraffic((), "TCP", 80, 80)) == []


def test_more_than_four_peers_become_a_set_of_their_own():
    assert len(rules(AllowedTraffic(apart(4)))) == 4
    assert rules(AllowedTraffic(apart(5)), AllowedTraffic(apart(1, start=9))) == [
        "ip saddr 10.0.9.1 accept",
        "ip saddr @addresses accept",
    ]


@pytest.mark.parametrize(("count", "lines", "word"), [(4, 4, "dport 1 jump"), (5, 1, "dport vmap")])
def test_more_than_four_ports_become_one_verdict_map(count, lines, word):
    found = rules(*(AllowedTraffic(apart(1), "TCP", port, port) for port in range(1, count + 1)))
    assert len(found) == lines
    assert word in found[0]


def test_each_direction_checks_its_own_pods_and_address_families():
    other = pod("x/b", "fd00::2")
    table = render(groups("policyTypes: [Ingress]") + groups("policyTypes: [Egress]", other))
    maps = {
        name: [r.partition(" :")[0] for r in own if "vmap" in r]
        for name, own in table.check.items()
    }
    assert maps == {"ingress": ["ip daddr vmap { 10.0.0.1"], "egress": ["ip6 saddr vmap { fd00::2"]}


INGRESS_ONLY = render(groups("policyTypes: [Ingress]"))
PEERS = ", ".join(f"{{ipBlock: {{cidr: {each}/32}}}}" for each in apart(5))
BOTH = render(groups(f"egress: [{{to: [{PEERS}]}}]"))


def test_update_hooks_only_a_direction_that_is_new():
    assert re.findall(r"chain (\S+) {\ntype filter", diff(INGRESS_ONLY, PolicyTable())) == [
        "forward-ingress",
        "input-ingress",
    ]
    assert re.findall(r"chain (\S+) {\ntype filter", diff(BOTH, INGRESS_ONLY)) == [
        "forward-egress",
        "input-egress",
    ]


def test_update_deletes_what_is_unused_and_each_user_before_what_it_uses():
    script = re.sub(r"-[0-9a-f]{24}", "-x", diff(INGRESS_ONLY, BOTH))
    chains = ["forward-egress", "input-egress", "egress", "egress-x", "allow-x"]
    assert re.findall(r"delete \w+ inet wherry-policy (\S+)", script) == [*chains, "addresses-x"]
    assert re.findall(r"flush chain inet wherry-policy (\S+)", script.rpartition("}")[2]) == chains


def test_update_defines_only_the_chains_and_sets_that_are_new():
    defined = re.findall(r"(chain|set) (\S+-[0-9a-f]{24}) {", diff(BOTH, INGRESS_ONLY))
    assert set(defined) == BOTH.objects.keys() - INGRESS_ONLY.objects.keys()


def test_dialled_ports_are_matched_before_dnat_in_each_family_that_has_an_address():
    both = addresses("192.0.2.1", "fd00::1")
    ports = [(both, "TCP", 80), (both, "TCP", 443), (both[:1], "UDP", 53), (both, "unknown", 1)]
    allowed = tuple(AllowedTraffic(peers, protocol, n, n) for peers, protocol, n in ports)
    assert set(render_dialled(allowed)) == {
        f"meta l4proto {protocol} ct original {address} ct original proto-dst {numbers} accept"
        for protocol, address, numbers in [
            ("tcp", "ip daddr { 192.0.2.1 }", "{ 80, 443 }"),
            ("tcp", "ip6 daddr { fd00::1 }", "{ 80, 443 }"),
            ("udp", "ip daddr { 192.0.2.1 }", "{ 53 }"),
        ]
    }


def test_fence_opens_the_outside_and_the_dialled_ports_and_drops_the_rest():
    inside = addresses("10.0.0.0/24", "fd00::1")
    table = render([FencedGroup(FENCE, [parse_range("10.0.0.1")], [], (), inside)])
    assert table.check["outside"] == [
        "ip daddr != { 10.0.0.0-10.0.0.255 } accept",
        "ip6 daddr != { fd00::1 } accept",
        "goto fence",
    ]
    [chain] = (body for (_, name), body in table.objects.items() if name.startswith("fence-"))
    assert re.fullmatch(r"jump dialled-\w+\ndrop", chain)
