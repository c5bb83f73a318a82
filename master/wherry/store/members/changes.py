"""Changes of members from a replica's side: any member accepts them, the leader performs them.

A leader that is to be removed first transfers leadership, and the new leader removes it; so no member
leads a cluster to which it does not belong. A change during another one is refused (`Lost.BUSY`).
"""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Final

import msgspec

from wherry.api.clock import Clock
from wherry.store.members.join import place_of, told
from wherry.store.members.membership import (
    BAD_TRANSFEREE,
    NOT_LEADER,
    TRANSFER_TIMEOUT,
    Change,
    Configuration,
    MemberError,
    MemberInfo,
    RemoveMember,
    UpdateMember,
)
from wherry.store.mvcc.entry import Outcome
from wherry.store.raft.core import MembersReply
from wherry.store.raft.machine import Joined, Lost
from wherry.store.raft.node import RaftNode
from wherry.store.rpc import messages

MovedReply = Callable[[MemberError | Lost | None], None]
Ask = Callable[[Callable[[int], messages.Between], Callable[[messages.Between | Lost], None]], None]
_LEAVE_S: Final = 5.0  # a leader that is to go has so long to be followed by another
_MOVE_S: Final = 1.0


class Members:
    """Carries out membership changes and leader transfers on one replica of the store.

    `ask` forwards a request to the leader. Call `step` a few times a second.
    """

    def __init__(self, node: RaftNode[Outcome], ask: Ask, clock: Clock, rng: Random) -> None:
        self._node = node
        self._ask = ask
        self._clock = clock
        self._rng = rng
        self._leaving: list[_Leaving] = []
        self._moving: list[tuple[float, str, MovedReply]] = []

    @property
    def waiting(self) -> bool:
        """Whether a leader transfer or a member removal is pending, so `step` must be called."""
        return bool(self._leaving or self._moving)

    def change(self, asked: Change, reply: MembersReply, *, passed_on: bool = False) -> None:
        """Apply a membership change if this member leads, otherwise forward it to the leader.

        `reply` gets the outcome. `passed_on` means that another replica forwarded the request.
        """
        if self._node.is_leader:
            if isinstance(asked, RemoveMember) and asked.id == self._node.member_id:
                self._leave(asked, reply, passed_on=passed_on)
            else:
                self._node.change_members(asked, self._rng.getrandbits(63) | 1, reply)
        elif isinstance(asked, RemoveMember):  # perhaps of the leader, who goes meanwhile
            self._pass_on(asked, self._persistent(asked, reply, self._deadline()))
        else:
            self._pass_on(asked, reply)

    def _pass_on(self, asked: Change, reply: MembersReply) -> None:
        self._ask(
            lambda number: messages.ChangeMembers(number, asked),
            lambda answer: reply(_members(answer)),
        )

    def _deadline(self) -> float:
        return self._clock.monotonic() + _LEAVE_S

    def _persistent(
        self, asked: RemoveMember, reply: MembersReply, deadline: float
    ) -> MembersReply:
        """Wrap `reply` so that a lost member removal, which is idempotent, is retried until `deadline`."""

        def answered(got: tuple[MemberInfo, ...] | MemberError | Lost) -> None:
            if isinstance(got, Lost) and self._clock.monotonic() < deadline:
                self._leaving.append(_Leaving(asked, reply, deadline, passed_on=False))
            else:
                reply(got)

        return answered

    def _leave(self, asked: RemoveMember, reply: MembersReply, *, passed_on: bool) -> None:
        refused = self._node.check_change(asked, 0)
        if isinstance(refused, MemberError | Lost):
            reply(refused)
            return
        self._node.hand_over()
        self._leaving.append(_Leaving(asked, reply, self._deadline(), passed_on=passed_on))

    def move_leader(self, member: int, reply: MovedReply) -> None:
        """Transfer leadership to a member; as in etcd, only the leader accepts this."""
        node = self._node
        target = node.members.find(member)
        if not node.is_leader:
            reply(NOT_LEADER)
        elif target is None or target.learner:
            reply(BAD_TRANSFEREE)
        elif target.id == node.member_id:
            reply(None)
        else:
            node.hand_over(target.key)
            self._moving.append((self._clock.monotonic() + _MOVE_S, target.key, reply))

    def join(self, name: str, peer: str, reply: Callable[[Joined | str], None]) -> None:
        """Answer a joining process with its member id and the member list, or with a refusal."""
        member = place_of(self._node.configuration, name, peer)
        if isinstance(member, str):
            reply(member)
            return
        if member.name:
            reply(told(self._node.configuration, member))
            return

        def named(got: tuple[MemberInfo, ...] | MemberError | Lost) -> None:
            if isinstance(got, MemberError):
                reply(got.message)
            elif isinstance(got, Lost):
                reply(got.value)
            else:
                reply(_welcome(self._node.configuration, got, name, peer))

        self.change(UpdateMember(member.id, peer, name), named)

    def step(self) -> None:
        """Continue transfers and removals that wait for another leader."""
        now, node = self._clock.monotonic(), self._node
        moving, self._moving = self._moving, []
        for deadline, target, moved in moving:
            if node.leader == target:
                moved(None)
            elif now > deadline:
                moved(TRANSFER_TIMEOUT)
            else:
                self._moving.append((deadline, target, moved))
        leaving, self._leaving = self._leaving, []
        for one in leaving:
            self._go_on(one, now)

    def _go_on(self, one: "_Leaving", now: float) -> None:
        node, asked = self._node, one.asked
        again = self._persistent(asked, one.reply, one.deadline)
        if asked.id in node.members.removed:
            one.reply(node.members.members)
        elif now > one.deadline:
            one.reply(Lost.UNKNOWN)
        elif node.is_leader and node.member_id == asked.id:
            node.hand_over()
            self._leaving.append(one)
        elif one.passed_on:
            one.reply(Lost.NOT_LEADER)  # who passed it on asks the next leader
        elif node.is_leader:
            node.change_members(asked, 0, again)
        else:
            self._pass_on(asked, again)


def _welcome(
    known: Configuration, members: tuple[MemberInfo, ...], name: str, peer: str
) -> Joined | str:
    """Return id and member list for a joining member whose name was just committed."""
    now = msgspec.structs.replace(known, members=members)
    member = place_of(now, name, peer)
    return member if isinstance(member, str) else told(now, member, first=True)


@dataclass(frozen=True, slots=True)
class _Leaving:
    """A member removal that waits until a new leader is elected."""

    asked: RemoveMember
    reply: MembersReply
    deadline: float
    passed_on: bool


def _members(answer: messages.Between | Lost) -> tuple[MemberInfo, ...] | MemberError | Lost:
    match answer:
        case messages.Members():
            return answer.members
        case messages.MembersRefused():
            return MemberError(answer.code, answer.message)
        case messages.Failed(_, messages.RETRY, why):
            return Lost(why)
        case Lost():
            return answer
        case _:
            return Lost.UNKNOWN


def members_answer(
    number: int, got: tuple[MemberInfo, ...] | MemberError | Lost
) -> messages.Members | messages.MembersRefused | messages.Failed:
    """Return the message that answers a change or a listing of the members."""
    if got is Lost.UNKNOWN:  # not to be asked again blindly: it may be done
        return messages.Failed(number, messages.INVALID, "etcdserver: request timed out")
    if isinstance(got, Lost):
        return messages.Failed(number, messages.RETRY, got.value)
    if isinstance(got, MemberError):
        return messages.MembersRefused(number, got.code, got.message)
    return messages.Members(number, got)
