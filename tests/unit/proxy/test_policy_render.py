"""The NetworkPolicy table grows with the sum of the policies, and a change renders only its
part.
"""

from itertools import pairwise

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from support.objects.policies import pod
from wherry.proxy.policy.allow_chain import without_overlaps
from wherry.proxy.policy.isolation import isolated_groups
from wherry.proxy.policy.render import PolicyTable, diff, render
from wherry.proxy.policy.views import NetworkPolicy, PolicySnapshot


def policy(namespace, *rules, **labels):
    meta = {"namespace": namespace, "name": "p" + "".join(labels.values())}
    spec = {"podSelector": {"matchLabels": labels}, "ingress": rules}
    return msgspec.convert({"metadata": meta, "spec": spec}, NetworkPolicy)


def rule(addresses, ports, span=0):
    peers = [{"ipBlock": {"cidr": f"10.{1 + n // 200}.{n % 200}.1/32"}} for n in addresses]
    return {"from": peers, "ports": [{"port": 1 + n, "endPort": 1 + n + span} for n in ports]}


def groups(policies, *pods):
    return isolated_groups(PolicySnapshot(policies, {}, list(pods)), "node-1", ())


def overlapping_ranges(size):
    return [policy("x", *(rule([n], [n], span=1000) for n in range(size)))]


def many_peers_on_many_ports(size):
    return [
        policy("x", rule(range(size), range(size)), *(rule([999 + n], [n]) for n in range(size)))
    ]


def overlapping_selectors(size):
    own = (policy("x", rule([n], [999]), pod=f"p{n}") for n in range(size))
    return [policy("x", rule([0], range(size))), *own]


@pytest.mark.parametrize(
    "policies", [overlapping_ranges, many_peers_on_many_ports, overlapping_selectors]
)
def test_table_grows_linearly(policies):
    def script_bytes(size):
        pods = (pod(f"x/p{n}", f"10.0.0.{n}") for n in range(size))
        return len(diff(render(groups(policies(size), *pods)), PolicyTable()))

    assert script_bytes(160) < 4.3 * script_bytes(40)


def test_new_pod_renders_only_the_allow_lists_that_name_it():
    policies = [*overlapping_ranges(9), policy("z", {"from": [{"podSelector": {}}]})]
    pods = pod("x/a", "10.0.0.1"), pod("z/a", "10.0.0.3")
    before = render(groups(policies, *pods))
    changed = groups(policies, *pods, pod("z/b", "10.0.0.5"))
    after = render(changed, before)
    assert after == render(changed)
    pairs = zip(before.allow_chains.values(), after.allow_chains.values(), strict=True)
    assert [old is new for old, new in pairs] == [True, False]
    assert "dport" not in diff(after, before)


@given(st.sets(st.tuples(st.integers(0, 9), st.integers(0, 9)).map(sorted).map(tuple)))
def test_each_port_range_is_in_one_map_without_overlaps(ranges):
    layers = without_overlaps(ranges)
    assert sorted(each for layer in layers for each in layer) == sorted(ranges)
    assert all(a[1] < b[0] for layer in layers for a, b in pairwise(layer))
