"""The containers of a local cluster, and what `create` refuses."""

from dataclasses import replace
from ipaddress import IPv4Network

import pytest

from wherry.api.errors import ConfigError
from wherry.local.container_specs import (
    LocalClusterSpec,
    PublishedPort,
    container_addresses,
    create_arguments,
    parse_publish,
    validate_spec,
)

SUBNET = IPv4Network("172.18.0.0/16")
ONE = LocalClusterSpec(
    "dev", 40000, publish=(PublishedPort(8080, 80),), registry_port=5001, enable=("ingress",)
)
FIVE = replace(ONE, masters=3, nodes=2)


def of(spec: LocalClusterSpec, part: str) -> list[str]:
    return create_arguments(spec, part, SUBNET, "IMAGE", podman=False)


def published(spec: LocalClusterSpec) -> dict[str, list[str]]:
    found = {
        part: [word.partition("=")[2] for word in of(spec, part) if word.startswith("--publish")]
        for part in container_addresses(spec, SUBNET)
    }
    return {part: ports for part, ports in found.items() if ports}


@pytest.mark.parametrize(("spec", "door"), [(ONE, "master-1"), (FIVE, "balancer")])
def test_ports_are_published_on_loopback_only(spec: LocalClusterSpec, door: str) -> None:
    assert published(spec) == {
        door: ["127.0.0.1:40000:6443", "127.0.0.1:8080:80"],
        "registry": ["127.0.0.1:5001:5000"],
    }


def test_only_machines_are_privileged_and_only_masters_have_add_ons() -> None:
    parts = container_addresses(FIVE, SUBNET)
    assert [p for p in parts if "--privileged" not in of(FIVE, p)] == ["balancer", "registry"]
    assert [p for p in parts if "--enable=ingress" in of(FIVE, p)] == list(parts)[:3]


def test_balancer_sends_api_to_masters_and_other_ports_to_all_machines() -> None:
    config = of(FIVE, "balancer")[-1]
    assert (config.count(":6443"), config.count(":80")) == (1 + 3, 1 + 5)


def test_the_largest_cluster_has_an_address_for_each_and_a_small_network_is_refused() -> None:
    largest = replace(ONE, masters=7, nodes=20)
    assert len(set(container_addresses(largest, IPv4Network("10.89.0.0/24")).values())) == 29
    with pytest.raises(ConfigError, match="too small"):
        container_addresses(FIVE, IPv4Network("10.89.0.0/28"))


@pytest.mark.parametrize("text", ["8080:80", "127.0.0.1:8080:80", "8080:80/tcp"])
def test_publish_flag_is_parsed_into_host_and_container_port(text: str) -> None:
    assert parse_publish(text) == PublishedPort(8080, 80)


@pytest.mark.parametrize("text", ["", "0:80", "80:65536", "0.0.0.0:80:80", "53:53/udp", "80:80\n"])
def test_malformed_publish_flag_is_rejected(text: str) -> None:
    with pytest.raises(ConfigError, match="expected HOST_PORT:PORT"):
        parse_publish(text)


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        *(
            (replace(ONE, name=n), "is not a valid cluster name")
            for n in ("", "Dev", "a,b", "-x", "a" * 33, "node-1")
        ),
        (replace(ONE, name="dev-master"), None),
        (replace(ONE, registry_port=8080), "given twice"),
        (replace(ONE, publish=(PublishedPort(7443, 6443),)), "--api-port"),
    ],
)
def test_cluster_spec_is_validated(spec: LocalClusterSpec, message: str | None) -> None:
    if message is None:
        validate_spec(spec)
        return
    with pytest.raises(ConfigError, match=message):
        validate_spec(spec)
