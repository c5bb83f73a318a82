"""Which endpoints a Service port keeps while a peer is left out."""

import pytest

from wherry.host.left_out import LeftOutRanges
from wherry.proxy.service_port import ServiceBackend, ServicePortal, without_left_out

BACKENDS = {
    "own": ServiceBackend("10.244.1.5", 80),
    "dead": ServiceBackend("10.244.2.5", 80),
    "dead-host": ServiceBackend("192.0.2.2", 80),
    "dead-ipv6": ServiceBackend("fd00:2::5", 80),
    "other": ServiceBackend("10.244.3.5", 80),
}
LEFT_OUT = LeftOutRanges(["10.244.2.0/24", "192.0.2.2/32", "fd00:2::/64"])
CASES = {
    "the others remain": ({"cluster": "own dead dead-host dead-ipv6"}, {"cluster": "own"}),
    "the last ones stay": ({"cluster": "dead dead-host"}, {"cluster": "dead dead-host"}),
    "far ones replace dead near ones": ({"cluster": "dead", "far": "other"}, {"cluster": "other"}),
    "dead far ones lose their flows": ({"cluster": "own", "far": "dead"}, {"cluster": "own"}),
    "dead draining ones too": ({"cluster": "own", "draining": "dead"}, {"cluster": "own"}),
    "policy Local borrows nothing": ({"cluster": "dead other"}, {"cluster": "other", "local": ""}),
    "policy Local keeps its own": (
        {"cluster": "own dead", "local": "own"},
        {"cluster": "own", "local": "own"},
    ),
}


def portal(endpoints):
    fields = {key: tuple(BACKENDS[n] for n in names.split()) for key, names in endpoints.items()}
    return ServicePortal("default/web", "udp", "10.96.0.5", 80, **fields)


@pytest.mark.parametrize(("before", "after"), CASES.values(), ids=CASES)
def test_endpoints_at_a_silent_peer_are_left_out(before, after):
    assert without_left_out(portal(before), LEFT_OUT) == portal(after)
