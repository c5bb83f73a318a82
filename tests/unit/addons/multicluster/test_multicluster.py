"""The decisions of linked clusters: tokens, a peer's messages, ports, conflicts, gateways."""

import json

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from wherry.addons.multicluster.export_merging import merge_exports
from wherry.addons.multicluster.links import allocate_link_ports, choose_gateway
from wherry.addons.multicluster.token import InvitationToken, parse
from wherry.api.errors import ConfigError
from wherry.api.objects import Node
from wherry.api.objects.cluster_link import MAX_OFFERS, ClusterLink, Offer
from wherry.proxy.link.session import MAX_BYTES, GatewayMessage, decode

KEY = "A" * 43 + "="
TOKEN = InvitationToken("0123456789abcdef", KEY, KEY, ("192.0.2.1:51830", "[2001:db8::1]:9"), 1)
OFFER = {"namespace": "shop", "service": "web", "port": 80}


def test_a_token_survives_line_breaks_and_no_other_damage() -> None:
    text = TOKEN.text
    assert parse(f" {text[:70]}\r\n{text[70:]}\n") == TOKEN
    for at in range(len(text) - 1):
        for damaged in (
            text[:at],
            text[:at] + "BC"[text[at] == "B"] + text[at + 1 :],
            text[:at] + "é",
        ):
            with pytest.raises(ConfigError, match=r"not a token|damaged"):
                parse(damaged)


@pytest.mark.parametrize(
    "change",
    [
        {"endpoints": ("192.0.2.1:1\nAllowedIPs = 0.0.0.0/0",)},
        {"endpoints": ("192.0.2.1:1\n",)},
        {"endpoints": ()},
        {"public_key": KEY + "\n"},
        {"id": "../../x"},
        {"expires": 1 << 60},
    ],
)
def test_link_token_with_invalid_fields_is_rejected(change: dict) -> None:
    with pytest.raises(ConfigError, match="damaged"):
        parse(msgspec.structs.replace(TOKEN, **change).text)


def sent(*offers: dict, **rest: object) -> bytes:
    return json.dumps({"publicKey": KEY, "offers": offers, **rest}).encode()


BAD_MESSAGES = {
    "a line break after a name": sent(OFFER | {"service": "web\n"}),
    "a path as namespace": sent(OFFER | {"namespace": "../kube-system"}),
    "a rule as protocol": sent(OFFER | {"protocol": "tcp accept;"}),
    "a port of the peer's host": sent(OFFER | {"linkPort": 22}),
    "port 0": sent(OFFER | {"port": 0}),
    "a port's name": sent(OFFER | {"name": "A B"}),
    "a protocol that no Service may have": sent(OFFER | {"appProtocol": "hé"}),
    "an endless affinity": sent(OFFER | {"affinitySeconds": 86401}),
    "too many": sent(*[OFFER] * (MAX_OFFERS + 1)),
    "too long": sent(more=" " * MAX_BYTES),
    "too deep": b'{"more": ' + b"[" * 100_000,
    "a key with more lines": sent(publicKey=KEY + "\nEndpoint = x:1"),
    "escape sequences": sent(OFFER | {"protocol": "\x1b[2J" * 500}),
    "not UTF-8": b'{"publicKey": "\xff"}',
    "nothing": b"",
}


@pytest.mark.parametrize("name", BAD_MESSAGES)
def test_bad_peer_message_is_rejected_with_a_short_printable_reason(name: str) -> None:
    why = decode(BAD_MESSAGES[name])
    assert isinstance(why, str)
    assert why.isprintable()
    assert len(why) < 1000


def test_the_largest_valid_message_fits_and_unknown_fields_are_dropped() -> None:
    longest = dict.fromkeys(("namespace", "service", "name"), "a" * 63)
    longest |= {"appProtocol": ".".join(["a" * 62] * 4) + "/" + "A_" * 31 + "a"}
    message = decode(sent(*[OFFER | longest | {"address": "192.0.2.1"}] * MAX_OFFERS))
    assert isinstance(message, GatewayMessage)
    assert decode(msgspec.json.encode(message)) == message


def offers(*ports: str, affinity_s: int = 0) -> list[Offer]:
    pairs = (each.split(":") for each in ports)
    return [
        Offer(namespace="n", service="s", name=name, port=int(port), affinity_seconds=affinity_s)
        for name, port in pairs
    ]


@pytest.mark.parametrize(
    ("here", "there", "ports", "reason"),
    [
        (offers("a:1", "b:2"), offers("b:2", "a:1"), "a:1 b:2", "NoConflicts"),
        (offers("a:1"), offers("x:1", "b:2"), "a:1 b:2", "PortConflict"),
        (offers("a:1"), offers("a:2"), "a:1", "PortConflict"),
        (offers(":1"), offers("b:2"), ":1", "PortConflict"),
        (offers("a:1"), offers(":2"), "a:1", "PortConflict"),
        (offers("a:1"), offers("b:2", "b:3", "c:2"), "a:1 b:2", "PortConflict"),
        (offers(":1"), offers(":1", affinity_s=9), ":1", "SessionAffinityConflict"),
        (
            offers(":1", affinity_s=5),
            offers(":2", affinity_s=9),
            ":1",
            "PortConflict,SessionAffinityConfigConflict",
        ),
    ],
)
def test_service_import_merges_ports_that_do_not_conflict_with_local_ones(
    here, there, ports, reason
) -> None:
    found = merge_exports({"local": here, "west": there})
    assert " ".join(f"{each.name}:{each.port}" for each in found.ports) == ports
    assert found.conflict_condition()[1:3] == (reason != "NoConflicts", reason)
    assert found.affinity_timeout_s == here[0].affinity_seconds


@given(st.sets(st.integers(0, 500), max_size=200), st.sets(st.integers(0, 500), max_size=200))
def test_allocated_port_is_stable_and_not_reused_immediately(first, second) -> None:
    before = allocate_link_ports(sorted(first), {})
    after = allocate_link_ports(sorted(second), before)
    assert after.keys() == second
    assert len({*before.values(), *after.values()}) == len(first | second)
    assert all(after[key] == before[key] for key in first & second)


def test_port_exhaustion_affects_only_new_services() -> None:
    assert allocate_link_ports("abc", {"c": 61000}, most=2).keys() == {"a", "c"}
    assert sorted(allocate_link_ports(range(5000), {}).values()) == list(range(61000, 65536))


EXPIRED = {"invitation": {"publicKey": KEY, "expires": "1970-01-01T00:00:01Z"}}


@pytest.mark.parametrize(
    ("present", "silent", "spec", "chosen"),
    [
        ("", False, {}, "a"),
        ("b", False, {}, "b"),
        ("a", True, {}, "c"),
        ("c", True, {}, "a"),
        ("deleted", False, {}, "a"),
        ("a", True, {"gateways": ["a", "b"]}, "a"),
        ("a", False, {"gateways": ["c"]}, "c"),
        ("a", False, {"gateways": ["b"]}, ""),
        ("a", False, EXPIRED, ""),
    ],
)
def test_unresponsive_gateway_is_replaced_by_the_next_ready_node(
    present, silent, spec, chosen
) -> None:
    def node(name: str, ready: bool) -> Node:
        status = {"conditions": [{"type": "Ready", "status": str(ready)}]}
        return msgspec.convert({"metadata": {"name": name}, "status": status}, Node)

    body = {"spec": {"id": TOKEN.id, **spec}, "status": {"gateway": {"node": present, "term": 7}}}
    nodes = [node("c", True), node("b", False), node("a", True)]
    found = choose_gateway(msgspec.convert(body, ClusterLink), nodes, 5.0, silent=silent)
    assert found.node == chosen
    assert (found.term > 7) == (bool(chosen) and (silent or chosen != present))
