"""Which API server the lab's kubeconfig names after kills and cuts."""

from ipaddress import IPv4Network

import pytest

from lablib.access import choose
from lablib.layout import Layout
from lablib.names import Host, Role, Runtime

LAB = Layout("lab", IPv4Network("172.30.0.0/24"), 3, 2, Runtime.CRI)
ONE, TWO, THREE = LAB.of(Role.MASTER)


@pytest.mark.parametrize(
    ("named", "reachable", "chosen"),
    [
        (ONE, [ONE, TWO, THREE], None),
        (TWO, [ONE, TWO], None),
        (ONE, [TWO, THREE], TWO),
        (TWO, [THREE], THREE),
        (ONE, [], None),
    ],
)
def test_kubeconfig_switches_server_only_when_the_current_one_is_down(
    named: Host, reachable: list[Host], chosen: Host | None
) -> None:
    assert choose(LAB, f"https://{LAB.address(named)}:6443", reachable) == chosen
