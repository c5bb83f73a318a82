"""Which pods may have the same host port on one node."""

import pytest

from support.objects.agent import pod
from wherry.agent.node.admission import admit
from wherry.agent.node.node_and_lease import NodeIdentity


@pytest.mark.parametrize(
    ("second", "fits"),
    [
        ({"hostIP": "192.0.2.1"}, True),
        ({"hostIP": "127.0.0.1", "protocol": "UDP"}, True),
        ({"hostIP": "127.0.0.1"}, False),
        ({"hostIP": "0.0.0.0"}, False),  # noqa: S104
        ({}, False),
    ],
)
def test_same_host_port_on_another_ip_or_protocol_is_no_conflict(
    second: dict[str, str], fits: bool
) -> None:
    one, other = (
        pod({"containers": [{"name": "c", "image": "i", "ports": [{"hostPort": 80, **port}]}]})
        for port in ({"hostIP": "127.0.0.1"}, second)
    )
    identity = NodeIdentity("n", "192.0.2.1")
    assert (admit(one, [other], identity, None) is None) == fits
    assert (admit(other, [one], identity, None) is None) == fits
