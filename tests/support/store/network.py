"""Links between Raft members that lose, delay, reorder and repeat, each with a chance of its own.

Every direction of every link draws from its own generator, so that a fault taken out of a
schedule leaves the others as they were, as far as that is possible.
"""

import asyncio
import hashlib
from collections.abc import Callable
from functools import partial
from random import Random

from support.slow_link import SlowLink
from wherry.store.members.membership import MemberConfiguration
from wherry.store.raft.link import LinkReceiver
from wherry.store.raft.message import Message, decode, encode

CALM_S = (0.0002, 0.003)


class SimNetwork:
    """`drop`, `duplicate`, `delay_s`, `slow` and `cut` may be changed at any time.

    Attributes:
        drop: The chance of a message to be lost.
        duplicate: That of one to arrive twice.
        delay_s: How long each takes; the wider, the more overtake each other.
        slow: What is added for one direction of one link.
        uplinks: The rate and queue of what a member sends; each kind of message takes its turn.
        cut: Directions of links over which nothing arrives.
        trace: Everything that was sent, and when: equal runs have equal hashes.
        on_send: Called with (who, message) for all that leaves a member, arrive or not.
        on_arrive: Called with (from, to, message) for all that arrives.
        held: Until when a member is stuck in its disk: nothing reaches or leaves it before.
        clusters: The cluster ids of members that have another one than the rest.
    """

    def __init__(self, rng: Random) -> None:
        self._seed = rng.random()
        self._chance: dict[tuple[str, str], Random] = {}
        self.delay_s = CALM_S
        self.drop = 0.0
        self.duplicate = 0.0
        self.cut: set[tuple[str, str]] = set()
        self.slow: dict[tuple[str, str], float] = {}
        self.uplinks: dict[str, SlowLink] = {}
        self.held: dict[str, float] = {}
        self.receivers: dict[str, LinkReceiver] = {}
        self.sent: dict[str, int] = {}
        self.trace = hashlib.sha256()
        self.on_send: Callable[[str, Message], None] = lambda _who, _message: None
        self.on_arrive: Callable[[str, str, Message], None] = lambda _from, _to, _message: None
        self.clusters: dict[str, str] = {}
        self._met: dict[tuple[str, str], tuple[LinkReceiver, LinkReceiver]] = {}
        self._refused: set[str] = set()  # stopped by an introduction: none of its messages was sent
        self._taps: dict[str, list[Message]] = {}

    def tap(self, source: str) -> list[Message]:
        """Return a list to which everything that a member sends from now on is added."""
        return self._taps.setdefault(source, [])

    def link(self, name: str) -> "SimLink":
        return SimLink(self, name)

    def send(self, source: str, target: str, message: Message) -> bool:
        if target not in self.receivers or (source, target) in self.cut:
            return False
        self._taps.get(source, []).append(message)
        kind = type(message).__name__
        self.sent[kind] = self.sent.get(kind, 0) + 1
        way = (source, target)
        rng = self._chance.get(way)
        if rng is None:
            rng = self._chance[way] = Random(f"{self._seed} {source} {target}")
        if self.drop and rng.random() < self.drop:
            return True
        data = encode(message)
        self.on_send(source, message)
        self._carry(way, data, rng)
        if self.duplicate and rng.random() < self.duplicate:
            self._carry(way, data, rng)
        return True

    def _carry(self, way: tuple[str, str], data: bytes, rng: Random) -> None:
        loop = asyncio.get_running_loop()
        self.trace.update(f"{loop.time()} {way} ".encode() + data)
        delay_s = rng.uniform(*self.delay_s) + self.slow.get(way, 0.0)
        left = max(loop.time(), self.held.get(way[0], 0.0))
        arrive = partial(self._arrive, way, self.receivers[way[1]], data)
        if (link := self.uplinks.get(way[0])) is not None:
            arrive = partial(link.carry, (way, data[1]), len(data), arrive)
        loop.call_at(left + delay_s, arrive)

    def _arrive(self, way: tuple[str, str], receiver: LinkReceiver, data: bytes) -> None:
        source, target = way
        if self.receivers.get(target) is not receiver or way in self.cut:
            return
        loop = asyncio.get_running_loop()
        until = self.held.get(target, 0.0)
        if until > loop.time():
            loop.call_at(until, self._arrive, way, receiver, data)
        elif self._introduced(way, receiver):
            message = decode(data)
            self.on_arrive(source, target, message)
            receiver.receive(source, message)

    def _introduced(self, way: tuple[str, str], receiver: LinkReceiver) -> bool:
        """Do once for two processes what `Hello` does for a connection; False: it is refused."""
        source, target = way
        if self.clusters.get(source) != self.clusters.get(target):
            return False
        sender = self.receivers.get(source)
        if sender is None or self._met.get(way) == (sender, receiver):
            return source not in self._refused
        if not receiver.check_peer_membership(source, sender.committed_members):
            self._refused.add(target)
            return False
        if not sender.check_peer_membership(target, receiver.committed_members):
            self._refused.add(source)
            return False
        self._met[way] = (sender, receiver)
        return True

    def hold(self, name: str, until: float) -> None:
        """A member waits for its disk, and does nothing else."""
        self.held[name] = until

    def join(self, name: str, receiver: LinkReceiver) -> None:
        others = dict(self.receivers)
        self.receivers[name] = receiver
        self._refused.discard(name)
        for other, its in others.items():
            receiver.on_connected(other)
            its.on_connected(name)

    def leave(self, name: str, receiver: LinkReceiver) -> None:
        if self.receivers.get(name) is not receiver:
            return
        del self.receivers[name]
        self.held.pop(name, None)
        for its in self.receivers.values():
            its.on_disconnected(name)
            its.on_incoming_closed(name)

    def reset_connections(self, name: str) -> None:
        """Those that a member reaches learn that its connections have ended."""
        for other, its in self.receivers.items():
            if other != name and (name, other) not in self.cut:
                asyncio.get_running_loop().call_soon(its.on_incoming_closed, name)

    def partition(self, *groups: set[str]) -> None:
        """Cut every link between members of different groups."""
        self.cut = {
            (a, b)
            for one in groups
            for other in groups
            if one is not other
            for a in one
            for b in other
        }

    def heal(self) -> None:
        self.cut = set()
        self.slow = {}
        self.uplinks = {}
        self.drop = 0.0
        self.duplicate = 0.0
        self.delay_s = CALM_S


class SimLink:
    def __init__(self, network: SimNetwork, name: str) -> None:
        self._network = network
        self._name = name

    def set_peers(self, configuration: MemberConfiguration) -> None:
        """Everybody reaches everybody."""

    def send(self, member: str, message: Message) -> bool:
        return self._network.send(self._name, member, message)

    def reset_connections(self) -> None:
        self._network.reset_connections(self._name)

    async def run(self, receiver: LinkReceiver) -> None:
        self._network.join(self._name, receiver)
        try:
            await asyncio.get_running_loop().create_future()
        finally:
            self._network.leave(self._name, receiver)
