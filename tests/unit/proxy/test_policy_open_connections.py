"""Which of conntrack's entries are ended once the rules of NetworkPolicies are back."""

import pytest

from wherry.proxy.policy.addresses import parse_range
from wherry.proxy.policy.isolation import EGRESS, INGRESS, AllowedTraffic, IsolatedGroup
from wherry.proxy.policy.open_connections import (
    Connections,
    forbidden_connections,
    parse_connections,
)

CLIENT = "10.244.1.2"
SERVICE = "10.96.1.1"
SERVER = "10.244.2.3"
WEB = Connections("tcp", CLIENT, SERVICE, 80, SERVER, 8080)
PING = Connections("1", CLIENT, SERVER, 0, SERVER, 0)


def test_entry_has_the_protocols_name_if_it_has_ports_and_else_its_number():
    listing = (
        f"tcp      6 431999 ESTABLISHED src={CLIENT} dst={SERVICE} sport=40000 dport=80 "
        f"src={SERVER} dst={CLIENT} sport=8080 dport=40000 [ASSURED] mark=0 use=1\n"
        f"icmp     1 29 src={CLIENT} dst={SERVER} type=8 code=0 id=5 "
        f"src={SERVER} dst={CLIENT} type=0 code=0 id=5 mark=0 use=1\n"
    )
    assert parse_connections(listing) == {WEB, PING}


def test_filter_names_the_dialled_port_only_if_the_protocol_has_ports():
    assert " ".join(WEB.conntrack_filter()) == (
        f"--proto tcp --orig-src {CLIENT} --orig-dst {SERVICE} --reply-src {SERVER} "
        "--orig-port-dst 80"
    )
    assert "--orig-port-dst" not in PING.conntrack_filter()


@pytest.mark.parametrize(("protocol", "ended"), [("", []), ("TCP", []), ("UDP", [WEB])])
def test_connection_is_ended_unless_the_clients_egress_allows_its_protocol(protocol, ended):
    allowed = AllowedTraffic((parse_range(SERVER),), protocol)
    group = IsolatedGroup(EGRESS, [parse_range(CLIENT)], [(allowed,)])
    assert list(forbidden_connections([WEB], [group], [])) == ended


def test_entry_with_an_address_that_cannot_be_read_is_skipped():
    groups = [
        IsolatedGroup(EGRESS, [parse_range(CLIENT)], []),
        IsolatedGroup(INGRESS, [parse_range(SERVER)], []),
    ]
    tracked = [WEB._replace(client="unknown"), WEB._replace(server="unknown"), WEB]
    assert list(forbidden_connections(tracked, groups, [])) == [WEB]
