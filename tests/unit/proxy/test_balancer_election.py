"""One node answers for an address, and another takes over when it falls silent."""

from ipaddress import IPv4Address

from wherry.proxy.balancer.arp import REPLY, REQUEST, Arp, parse
from wherry.proxy.balancer.election import ArpElection

POOL = [IPv4Address(f"192.0.2.{n}") for n in range(200, 220)]


class Segment:
    """Three nodes; a packet takes 50 ms, so some announce before they hear of each other."""

    def __init__(self) -> None:
        self.now = 0.0
        self.nodes = [ArpElection(bytes([2, 0, 0, 0, 0, n])) for n in range(3)]
        self.cache: dict[IPv4Address, int] = {}
        self._sent: list[Arp] = []
        for node in self.nodes:
            node.set_candidate_ips(POOL, self.now)

    def run(self, seconds: float, cut: int | None = None) -> dict[IPv4Address, int]:
        """Return the one announcer of each address, which is the one that a client has cached."""
        for _ in range(round(seconds / 0.05)):
            self.now += 0.05
            heard = self._sent
            self._sent = []
            for number, node in enumerate(self.nodes):
                sent = node.step([] if number == cut else heard, self.now)
                self._sent += [] if number == cut else sent
            self.cache |= {packet.sender: packet.sender_mac[-1] for packet in self._sent}
        claims = [(a, n) for n, node in enumerate(self.nodes) if n != cut for a in node.announced]
        assert sorted(claims) == [(address, self.cache[address]) for address in POOL]
        return dict(claims)


def test_only_a_lost_nodes_addresses_move_and_one_announcer_remains_on_heal() -> None:
    segment = Segment()
    before = segment.run(2)
    assert set(before.values()) == {0, 1, 2}
    assert segment.run(10) == before
    after = segment.run(2, cut=0)
    assert all((after[a] == node) == (node != 0) for a, node in before.items())
    assert segment.nodes[0].announced == set(POOL)
    segment.run(0.6)


def test_returning_node_does_not_reclaim_its_addresses() -> None:
    segment = Segment()
    segment.run(2)
    segment.nodes[0].set_candidate_ips([], segment.now)
    without = segment.run(2)
    assert 0 not in without.values()
    segment.nodes[0].set_candidate_ips(POOL, segment.now)
    assert segment.run(10) == without


def test_only_the_announcer_answers_an_arp_request() -> None:
    segment = Segment()
    mac = bytes([2, 0, 0, 0, 0, segment.run(2)[POOL[0]]])
    request = Arp(REQUEST, b"client", IPv4Address("192.0.2.9"), bytes(6), POOL[0])
    answers = [each for node in segment.nodes for each in node.step([request], segment.now)]
    assert answers == [Arp(REPLY, mac, POOL[0], b"client", request.sender)]
    assert parse(request.encode() + bytes(18)) == request
    assert parse(request.encode()[:-1]) is parse(bytes(46)) is None
