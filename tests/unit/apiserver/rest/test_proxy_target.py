"""Names in proxy paths, ports, endpoints, addresses."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from wherry.api.errors import BadRequestError, ServiceUnavailableError
from wherry.api.objects import (
    Endpoint,
    EndpointConditions,
    EndpointPort,
    EndpointSlice,
    ObjectReference,
    ServicePort,
)
from wherry.apiserver.tunnel.proxy.target import (
    EndpointsAddress,
    EndpointsPort,
    EndpointsSubset,
    ProxyContainer,
    ProxyEndpoints,
    ProxyPod,
    ProxyPodSpec,
    ProxyPort,
    ProxyTarget,
    ReadyEndpoint,
    check_address,
    parse_proxy_target,
    pod_port,
    ready_from_endpoints,
    ready_from_slices,
    service_port_name,
)

NAMES = [
    ("echo", ProxyTarget("echo")),
    ("echo:80", ProxyTarget("echo", "80")),
    ("echo:web", ProxyTarget("echo", "web")),
    ("echo:", ProxyTarget("echo")),
    ("https:echo:web", ProxyTarget("echo", "web", "https")),
    ("https:echo:", ProxyTarget("echo", "", "https")),
    ("http:echo:80", ProxyTarget("echo", "80", "http")),
    (":echo:80", ProxyTarget("echo", "80")),
    ("https:echo", ProxyTarget("https", "echo")),
]


@pytest.mark.parametrize(("text", "asked"), NAMES)
def test_proxy_target_is_parsed_into_scheme_name_and_port(text: str, asked: ProxyTarget) -> None:
    assert parse_proxy_target(text, "pod") == asked
    assert asked.uses_https == (asked.scheme == "https")


@pytest.mark.parametrize(
    "text", ["", ":", ":80", "https::80", "ftp:echo:80", "a:b:c:d", "HTTPS:a:1"]
)
def test_malformed_proxy_target_is_a_bad_request(text: str) -> None:
    with pytest.raises(BadRequestError, match=r'^invalid service request "'):
        parse_proxy_target(text, "service")


@given(st.text(":ahtps", max_size=12))
def test_any_proxy_target_is_parsed_or_a_bad_request(text: str) -> None:
    try:
        asked = parse_proxy_target(text, "pod")
    except BadRequestError:
        return
    assert asked.name
    assert text in (
        asked.name,
        f"{asked.name}:{asked.port}",
        f"{asked.scheme}:{asked.name}:{asked.port}",
    )


def pod(*containers: tuple[ProxyPort, ...]) -> ProxyPod:
    return ProxyPod(
        spec=ProxyPodSpec(containers=tuple(ProxyContainer(ports=c) for c in containers))
    )


WEB = ProxyPort(name="web", container_port=8080)
ADMIN = ProxyPort(name="admin", container_port=9000)
POD_PORTS: list[tuple[ProxyPod, ProxyTarget, int | str]] = [
    (pod((), (WEB, ADMIN)), ProxyTarget("p"), 8080),
    (pod(()), ProxyTarget("p"), 80),
    (pod(()), ProxyTarget("p", "", "https"), 443),
    (pod((WEB,)), ProxyTarget("p", "1"), 1),
    (pod((WEB,)), ProxyTarget("p", "65535"), 65535),
    (pod((WEB,), (ADMIN,)), ProxyTarget("p", "admin"), 9000),
    (pod((WEB,)), ProxyTarget("p", "nope"), "dial tcp: lookup tcp/nope: unknown port"),
    (pod((WEB,)), ProxyTarget("p", "0"), "dial tcp: address 0: invalid port"),
    (pod((WEB,)), ProxyTarget("p", "65536"), "dial tcp: address 65536: invalid port"),
    (pod((WEB,)), ProxyTarget("p", "9" * 5000), f"dial tcp: address {'9' * 5000}: invalid port"),
    (pod((WEB,)), ProxyTarget("p", "٣"), "dial tcp: lookup tcp/٣: unknown port"),
    (pod((WEB,)), ProxyTarget("p", "-1"), "dial tcp: lookup tcp/-1: unknown port"),
]


@pytest.mark.parametrize(("one", "asked", "expected"), POD_PORTS)
def test_requested_pod_port_is_resolved_or_unavailable(
    one: ProxyPod, asked: ProxyTarget, expected: int | str
) -> None:
    try:
        found: int | str = pod_port(one, asked)
    except ServiceUnavailableError as error:
        found = error.message.removeprefix("error trying to reach service: ")
    assert found == expected


NAMED = (ServicePort(name="web", port=80), ServicePort(name="admin", port=9000))
MIXED = (ServicePort(name="web", port=80), ServicePort(port=81))
SERVICE_PORTS: list[tuple[tuple[ServicePort, ...], str, str]] = [
    (NAMED, "", "web"),
    (NAMED, "web", "web"),
    (NAMED, "9000", "admin"),
    (NAMED[1:], "", "admin"),
    (MIXED, "", ""),
    (MIXED, "81", ""),
    ((), "", ""),
    (NAMED, "nope", '503 no service port "nope" found for service "s"'),
    (NAMED, "8080", '503 no service port 8080 found for service "s"'),
    (NAMED, "080", "web"),
    (NAMED, "-80", '503 no service port -80 found for service "s"'),
]


@pytest.mark.parametrize(("ports", "asked", "expected"), SERVICE_PORTS)
def test_requested_service_port_is_resolved_or_unavailable(
    ports: tuple[ServicePort, ...], asked: str, expected: str
) -> None:
    try:
        found = service_port_name(ports, ProxyTarget("s", asked))
    except ServiceUnavailableError as error:
        found = f"{error.code} {error.message}"
    assert found == expected


def ref(name: str, namespace: str = "a", kind: str = "Pod") -> ObjectReference:
    return ObjectReference(kind=kind, namespace=namespace, name=name)


def test_only_ready_pod_endpoints_of_endpoint_slices_are_proxy_candidates() -> None:
    ready = EndpointConditions(ready=True)
    unready = EndpointConditions(ready=False)
    endpoints = [
        Endpoint(addresses=["10.0.0.1", "10.0.0.2"], conditions=ready, target_ref=ref("p")),
        Endpoint(addresses=["10.0.0.3"], target_ref=ref("q")),
        Endpoint(addresses=["10.0.0.4"], conditions=unready, target_ref=ref("r")),
        Endpoint(addresses=["10.0.0.5"], target_ref=ref("s", "b")),
        Endpoint(addresses=["10.0.0.6"], target_ref=ref("n", kind="Node")),
        Endpoint(addresses=["10.0.0.7"]),
        Endpoint(),
    ]
    ports = [EndpointPort(name="admin", port=1), EndpointPort(name="web", port=2)]
    slices = [
        EndpointSlice(endpoints=endpoints, ports=ports),
        EndpointSlice(endpoints=endpoints, ports=ports[:1]),
    ]
    assert ready_from_slices(slices, "web", "a") == [
        ReadyEndpoint("10.0.0.1", 2, "p"),
        ReadyEndpoint("10.0.0.3", 2, "q"),
    ]
    unnamed = EndpointSlice(endpoints=endpoints[:1], ports=[EndpointPort(name=None, port=3)])
    assert ready_from_slices([unnamed], "", "a") == [ReadyEndpoint("10.0.0.1", 3, "p")]


def test_legacy_endpoints_yield_only_pods_of_their_own_namespace() -> None:
    addresses = (
        EndpointsAddress(ip="10.0.0.1", target_ref=ref("p")),
        EndpointsAddress(ip="10.0.0.2"),
        EndpointsAddress(ip="10.0.0.3", target_ref=ref("q", "b")),
    )
    subsets = (
        EndpointsSubset(addresses=addresses, ports=(EndpointsPort(port=1),)),
        EndpointsSubset(addresses=addresses, ports=(EndpointsPort(name="x", port=2),)),
    )
    found = ready_from_endpoints(ProxyEndpoints(subsets=subsets), "", "a")
    assert found == [ReadyEndpoint("10.0.0.1", 1, "p")]


@pytest.mark.parametrize(
    "address", ["10.1.2.3", "192.168.0.1", "8.8.8.8", "fd00::1", "::ffff:10.1.2.3"]
)
def test_ordinary_host_addresses_are_allowed_as_proxy_targets(address: str) -> None:
    check_address(address)


OURS = [
    "127.0.0.1",
    "127.9.9.9",
    "::1",
    "0.0.0.0",  # noqa: S104
    "::",
    "169.254.169.254",
    "fe80::1",
    "224.0.0.1",
    "ff02::1",
    "255.255.255.255",
    "::ffff:127.0.0.1",
    "::ffff:169.254.169.254",
    "",
    "localhost",
    "10.1",
]


@pytest.mark.parametrize("address", OURS)
def test_special_purpose_addresses_are_rejected_as_proxy_targets(address: str) -> None:
    with pytest.raises(BadRequestError, match=r"^address not allowed$"):
        check_address(address)
