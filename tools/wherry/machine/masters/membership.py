"""The list of masters, and the steps that make this machine one of them. Pure.

    not a member --AddMember--> learner --PromoteMember--> voter
                                   ^ new disk: the leader does both (in the store)

The store's members are the truth. Flags of `wherry up` say with whom a cluster began; what
`cluster.yaml` remembers wins over them once it knows of others.
"""

import ipaddress
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import Enum

from wherry.api.families import join_host_port
from wherry.machine.pki_layout import ClusterHost
from wherry.store.members.membership import (
    TOO_MANY_LEARNERS,
    UNHEALTHY,
    AddMember,
    MemberError,
    MemberInfo,
    PromoteMember,
    UpdateMember,
)


class MemberStatus(Enum):
    """A master's status in Raft when `next_membership_change` has no change to make."""

    VOTER = "voter"
    REMOVED = "removed"


@dataclass(frozen=True, slots=True)
class StartingMasters:
    """The masters that a start assumes.

    With `joins`, an empty store joins and does not bootstrap.
    """

    masters: tuple[ClusterHost, ...]
    joins: bool


def known_masters(
    given: Sequence[ClusterHost], remembered: Sequence[ClusterHost]
) -> StartingMasters:
    """Choose the masters to start with, from the command line and from `cluster.yaml`.

    Args:
        given: By the command line; this machine alone if it says nothing.
        remembered: By `cluster.yaml`; empty before the first start. If the command line names all
            of them, the cluster began with those, and can begin with them again.
    """
    if {master.name for master in remembered} <= {master.name for master in given}:
        return StartingMasters(tuple(given), joins=False)
    if len(given) == len(remembered) == 1:  # a lone master, restored under another name
        return StartingMasters(tuple(given), joins=False)
    named = {master.name: master for master in given}  # addresses may have changed meanwhile
    return StartingMasters(tuple(named.get(m.name, m) for m in remembered), joins=True)


def masters_of(members: Sequence[MemberInfo]) -> tuple[ClusterHost, ...]:
    """Convert the store's Raft members into `ClusterHost`s, sorted by name.

    A member that has not started yet has no name, and is left out.
    """
    named = [m for m in members if m.name and m.peer]
    return tuple(
        sorted((ClusterHost(m.name, _peer_host(m.peer)) for m in named), key=lambda h: h.name)
    )


def next_membership_change(
    members: Sequence[MemberInfo], host: ClusterHost, peer_port: int, *, new_disk: bool
) -> AddMember | PromoteMember | MemberStatus:
    """Return the next membership change that makes `host` a voter, or its final `MemberStatus`.

    Args:
        members: As the cluster knows them now.
        host: This machine.
        peer_port: Where its store listens for the others.
        new_disk: The local store has no log. If it has one and is no member, it was removed.
    """
    own = next((m for m in members if m.name == host.name), None)
    own = own or next(
        (m for m in members if m.peer == join_host_port(host.address, peer_port)), None
    )
    if own is None:
        wanted = AddMember(host.name, join_host_port(host.address, peer_port), learner=True)
        return wanted if new_disk else MemberStatus.REMOVED
    return PromoteMember(own.id) if own.learner else MemberStatus.VOTER


def why_no_voter(members: Sequence[MemberInfo], host: ClusterHost, refusal: MemberError) -> str:
    """Return cause and remedy for the store's refusal to add or promote this machine."""
    why = refusal.message
    learners = [m for m in members if m.learner and m.name != host.name]
    if refusal == TOO_MANY_LEARNERS and learners:
        why = (
            f"{_format_members(learners)} is still a learner, and masters join one at a time; "
            f"start it, or remove it for good: {_removal_advice(learners)}"
        )
    elif refusal == UNHEALTHY:
        why = (
            "a master can only be added while all others are up; 'wherry status' on one of them "
            "names the one that is down"
        )
    return f"{host.name} is not a voter yet: {why}"


def address_update(
    members: Sequence[MemberInfo], host: ClusterHost, peer_port: int
) -> UpdateMember | None:
    """Return an `UpdateMember` if the store lists `host` under another IP address, else None."""
    own = next((m for m in members if m.name == host.name), None)
    if own is None or not own.peer or _peer_host(own.peer) == host.address:
        return None
    try:
        ipaddress.ip_address(_peer_host(own.peer))
    except ValueError:
        return None  # a DNS name, which may well lead here
    return UpdateMember(own.id, join_host_port(host.address, peer_port))


def why_not_join(members: Sequence[MemberInfo], host: ClusterHost) -> str:
    """Return an error message if `host`'s name or address belongs to another master, else "".

    If name and address both match one member, that master is rejoining with a new disk, which is
    allowed.
    """
    for member in members:
        address = _peer_host(member.peer)
        if member.name == host.name and address != host.address:
            return (
                f"{host.name} is a master already, at {address}: choose another --name, or remove "
                f"that one first: {_removal_advice([member])}"
            )
        if address == host.address and member.name not in ("", host.name):
            return (
                f"{host.address} is the address of master {member.name}: give this machine's own "
                f"--address, or remove that one first: {_removal_advice([member])}"
            )
    return ""


def why_unhealthy(
    members: Sequence[MemberInfo], answering: Collection[str], host: ClusterHost
) -> str:
    """Return an error message if members that are down prevent adding a master, else "".

    The store adds a member only while all its voters are up: a new one must not make a majority
    harder to reach. Only the machine's own former store may be silent: it comes back. The store
    has room for one new learner, so a silent one is in the way of a machine that has no place yet.

    Args:
        members: As the cluster, or one of its stores, knows them.
        answering: Names of the members whose stores answer.
        host: The machine that joins.
    """
    voters = [m for m in members if not m.learner]
    silent = [m for m in voters if m.name not in answering or m.name == host.name]
    up = len(voters) - len(silent)
    if up <= len(voters) // 2:
        return (
            f"the masters have no quorum: {up} of {len(voters)} answer, not "
            f"{_format_members(silent)}; start what is down, or see 'wherry docs "
            "emergencies#the-majority-is-lost'"
        )
    others = [m for m in silent if m.name != host.name]
    if not any(m.name == host.name or _peer_host(m.peer) == host.address for m in members):
        others += [m for m in members if m.learner and m.name not in answering]
    if not others:
        return ""
    return (
        f"{_format_members(others)} does not answer, and a master can only be added while all "
        f"others are up: start it, or remove it for good: {_removal_advice(others)}"
    )


def _format_members(members: Sequence[MemberInfo]) -> str:
    return ", ".join(f"{m.name or 'a member'} ({_peer_host(m.peer)})" for m in members)


def _removal_advice(members: Sequence[MemberInfo]) -> str:
    commands = (
        f"'wherry store member remove {m.id:x} --socket DATA-DIR/store.sock'" for m in members
    )
    return f"{' and '.join(commands)} on a master that is up"


def _peer_host(peer: str) -> str:
    host = peer.rpartition(":")[0].removeprefix("[").removesuffix("]")
    try:
        return str(ipaddress.ip_address(host))
    except ValueError:
        return host
