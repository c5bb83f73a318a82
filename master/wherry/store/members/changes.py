"""Changes of members from a replica's side: any member accepts them, the leader performs them.

A leader that is to be removed first transfers leadership, and the new leader removes it; so no
member leads a cluster to which it does not belong. A change during another one is refused
(`NoResult.BUSY`).
"""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Final

import msgspec

from wherry.api.clock import Clock
from wherry.store.members.join import find_joining_member, join_response
from wherry.store.members.membership import (
    BAD_TRANSFEREE,
    NOT_LEADER,
    TRANSFER_TIMEOUT,
    Change,
    MemberConfiguration,
    MemberError,
    MemberInfo,
    RemoveMember,
    UpdateMember,
)
from wherry.store.mvcc.log_commands import Outcome
from wherry.store.raft.node import RaftNode
from wherry.store.raft.protocol.reconfiguration import MembersReply
from wherry.store.raft.state_machine import JoinResult, NoResult
from wherry.store.rpc import messages

MovedReply = Callable[[MemberError | NoResult | None], None]
Ask = Callable[
    [Callable[[int], messages.Between], Callable[[messages.Between | NoResult], None]], None
]
_LEAVE_S: Final = 5.0  # a leader that is to go has so long to be followed by another
_MOVE_S: Final = 1.0


class MembershipChanges:
    """Carries out membership changes and leader transfers on one replica of the store.

    `ask` forwards a request to the leader. Call `continue_pending` a few times a second.
    """

    def __init__(self, node: RaftNode[Outcome], ask: Ask, clock: Clock, rng: Random) -> None:
        self._node = node
        self._ask = ask
        self._clock = clock
        self._rng = rng
        self._leaving: list[_PendingRemoval] = []
        self._moving: list[tuple[float, str, MovedReply]] = []

    @property
    def has_pending_changes(self) -> bool:
        """Whether a leadership transfer or the removal of a member is pending.

        While one is, the caller must call `continue_pending`.
        """
        return bool(self._leaving or self._moving)

    def request_change(
        self, change: Change, reply: MembersReply, *, passed_on: bool = False
    ) -> None:
        """Apply a membership change if this member leads, otherwise forward it to the leader.

        `reply` gets the outcome. `passed_on` means that another replica forwarded the request.
        """
        if self._node.is_leader:
            if isinstance(change, RemoveMember) and change.id == self._node.member_id:
                self._remove_after_leader_transfer(change, reply, passed_on=passed_on)
            else:
                self._node.change_members(change, self._rng.getrandbits(63) | 1, reply)
        elif isinstance(change, RemoveMember):  # perhaps of the leader, who goes meanwhile
            self._forward_to_leader(
                change, self._retrying_reply(change, reply, self._removal_deadline())
            )
        else:
            self._forward_to_leader(change, reply)

    def _forward_to_leader(self, change: Change, reply: MembersReply) -> None:
        self._ask(
            lambda number: messages.ChangeMembers(number, change),
            lambda answer: reply(_parse_members_answer(answer)),
        )

    def _removal_deadline(self) -> float:
        return self._clock.monotonic() + _LEAVE_S

    def _retrying_reply(
        self, command: RemoveMember, reply: MembersReply, deadline: float
    ) -> MembersReply:
        """Wrap `reply` so that a removal without a result is retried until `deadline`.

        The retry is safe, because the removal of a member is idempotent.
        """

        def on_reply(got: tuple[MemberInfo, ...] | MemberError | NoResult) -> None:
            if isinstance(got, NoResult) and self._clock.monotonic() < deadline:
                self._leaving.append(_PendingRemoval(command, reply, deadline, passed_on=False))
            else:
                reply(got)

        return on_reply

    def _remove_after_leader_transfer(
        self, command: RemoveMember, reply: MembersReply, *, passed_on: bool
    ) -> None:
        refused = self._node.check_change(command, 0)
        if isinstance(refused, MemberError | NoResult):
            reply(refused)
            return
        self._node.transfer_leadership()
        self._leaving.append(
            _PendingRemoval(command, reply, self._removal_deadline(), passed_on=passed_on)
        )

    def move_leader(self, member: int, reply: MovedReply) -> None:
        """Transfer leadership to a member; as in etcd, only the leader accepts this."""
        node = self._node
        target = node.members.find_by_id(member)
        if not node.is_leader:
            reply(NOT_LEADER)
        elif target is None or target.learner:
            reply(BAD_TRANSFEREE)
        elif target.id == node.member_id:
            reply(None)
        else:
            node.transfer_leadership(target.key)
            within_s = max(_MOVE_S, self._node.latencies.election_s)
            self._moving.append((self._clock.monotonic() + within_s, target.key, reply))

    def handle_join(self, name: str, peer: str, reply: Callable[[JoinResult | str], None]) -> None:
        """Answer a joining process with its member id and the member list, or with a refusal."""
        member = find_joining_member(self._node.configuration, name, peer)
        if isinstance(member, str):
            reply(member)
            return
        if member.name:
            reply(join_response(self._node.configuration, member))
            return

        def on_name_committed(got: tuple[MemberInfo, ...] | MemberError | NoResult) -> None:
            if isinstance(got, MemberError):
                reply(got.message)
            elif isinstance(got, NoResult):
                reply(got.value)
            else:
                reply(_join_reply(self._node.configuration, got, name, peer))

        self.request_change(UpdateMember(member.id, peer, name), on_name_committed)

    def continue_pending(self) -> None:
        """Continue transfers and removals that wait for another leader."""
        now = self._clock.monotonic()
        node = self._node
        moving = self._moving
        self._moving = []
        for deadline, target, moved in moving:
            if node.leader == target:
                moved(None)
            elif now > deadline:
                moved(TRANSFER_TIMEOUT)
            else:
                self._moving.append((deadline, target, moved))
        leaving = self._leaving
        self._leaving = []
        for one in leaving:
            self._continue_removal(one, now)

    def _continue_removal(self, one: "_PendingRemoval", now: float) -> None:
        node = self._node
        asked = one.asked
        again = self._retrying_reply(asked, one.reply, one.deadline)
        if asked.id in node.members.removed:
            one.reply(node.members.members)
        elif now > one.deadline:
            one.reply(NoResult.UNKNOWN)
        elif node.is_leader and node.member_id == asked.id:
            node.transfer_leadership()
            self._leaving.append(one)
        elif one.passed_on:
            one.reply(NoResult.NOT_LEADER)  # who passed it on asks the next leader
        elif node.is_leader:
            node.change_members(asked, 0, again)
        else:
            self._forward_to_leader(asked, again)


def _join_reply(
    known: MemberConfiguration, members: tuple[MemberInfo, ...], name: str, peer: str
) -> JoinResult | str:
    """Return id and member list for a joining member whose name was just committed."""
    now = msgspec.structs.replace(known, members=members)
    member = find_joining_member(now, name, peer)
    return member if isinstance(member, str) else join_response(now, member, first=True)


@dataclass(frozen=True, slots=True)
class _PendingRemoval:
    """A member removal that waits until a new leader is elected."""

    asked: RemoveMember
    reply: MembersReply
    deadline: float
    passed_on: bool


def _parse_members_answer(
    answer: messages.Between | NoResult,
) -> tuple[MemberInfo, ...] | MemberError | NoResult:
    match answer:
        case messages.Members():
            return answer.members
        case messages.MembersRefused():
            return MemberError(answer.code, answer.message)
        case messages.Failed(_, messages.RETRY, why):
            return NoResult(why)
        case NoResult():
            return answer
        case _:
            return NoResult.UNKNOWN


def members_answer(
    number: int, got: tuple[MemberInfo, ...] | MemberError | NoResult
) -> messages.Members | messages.MembersRefused | messages.Failed:
    """Return the message that answers a change or a listing of the members."""
    if got is NoResult.UNKNOWN:  # not to be asked again blindly: it may be done
        return messages.Failed(number, messages.INVALID, "etcdserver: request timed out")
    if isinstance(got, NoResult):
        return messages.Failed(number, messages.RETRY, got.value)
    if isinstance(got, MemberError):
        return messages.MembersRefused(number, got.code, got.message)
    return messages.Members(number, got)
