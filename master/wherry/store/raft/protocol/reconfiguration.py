"""How a leader changes the members: one at a time, each by an entry of the log (thesis, 4.1).

* It makes a change only when an entry of its own term and the previous change are both committed.
  Without the first condition, two leaders could commit with majorities that do not overlap.
* It never removes itself: it transfers leadership before (`members/changes.py`). So a leader is
  always a voter.
* It recognises a new disk by another id under a known name. It makes that member a learner under
  the new id, and a voter when it has caught up.
"""

import logging
from collections.abc import Callable
from typing import Final

from wherry.store.members.membership import (
    UNHEALTHY,
    Change,
    MemberConfiguration,
    MemberError,
    MemberInfo,
    PromoteMember,
    ReplaceMember,
    apply_change,
    encode,
)
from wherry.store.raft.entry import CONFIGURATION
from wherry.store.raft.protocol.member import Member
from wherry.store.raft.protocol.membership import Membership
from wherry.store.raft.protocol.replication import Replication
from wherry.store.raft.state_machine import NoResult

log = logging.getLogger(__name__)

_LOOK_S: Final = 0.1  # how often the leader tries to replace and promote members with new disks
MembersReply = Callable[[tuple[MemberInfo, ...] | MemberError | NoResult], None]


class Reconfiguration:
    """The changes of members during one term of leadership."""

    def __init__(self, member: Member, membership: Membership, replication: Replication) -> None:
        self._member = member
        self._membership = membership
        self._replication = replication
        self._pending: dict[int, MembersReply] = {}  # by the index of the change's entry
        self._look_again_at = 0.0

    def check(self, change: Change, new_id: int) -> MemberConfiguration | MemberError | NoResult:
        """Return the configuration after a change, or why it cannot be made now."""
        membership = self._membership
        if membership.latest[0] > self._member.wal.commit or not self._replication.has_committed:
            return NoResult.BUSY
        progress = membership.replication_progress
        return apply_change(membership.configuration, change, new_id, progress)

    def propose(self, change: Change, new_id: int, reply: MembersReply) -> None:
        """Change the configuration; `reply` gets the members once that is applied."""
        wanted = self.check(change, new_id)
        if not isinstance(wanted, MemberConfiguration):
            reply(wanted)
            return
        own = wanted.find_by_name(self._member.config.name)
        if own is None or own.learner:
            reply(UNHEALTHY)
            return
        self._pending[self._replication.append(CONFIGURATION + encode(wanted))] = reply
        self._membership.adopt_latest()
        self._replication.heartbeat_at = 0.0
        self._member.owner.schedule_tick()

    def on_applied(self, index: int) -> None:
        if reply := self._pending.pop(index, None):
            reply(self._membership.agreed.members)

    def give_up(self) -> None:
        """Answer a pending change with UNKNOWN, because the next leader may commit it."""
        while self._pending:
            self._pending.popitem()[1](NoResult.UNKNOWN)

    def replace_and_promote(self, now: float) -> None:
        """Replace members with new disks by learners, and promote those that have caught up."""
        if now < self._look_again_at:
            return
        self._look_again_at = now + _LOOK_S
        configuration = self._membership.configuration
        changes: list[tuple[Change, int]] = [
            (PromoteMember(member_id), 0) for member_id in configuration.returning
        ]
        for peer in self._membership.peers.values():
            has_new_disk = peer.acked_id not in (0, peer.info.id, *configuration.removed)
            if has_new_disk and configuration.is_replaceable(peer.info):
                changes.append((ReplaceMember(peer.info.id), peer.acked_id))
        for change, new_id in changes:
            if isinstance(self.check(change, new_id), MemberConfiguration):
                facts = {"change": str(change), "id": f"{new_id:x}"}
                log.info("a member has a new disk", extra=facts)
                self.propose(change, new_id, lambda _: None)
                return
