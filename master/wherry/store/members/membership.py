"""The member list that Raft replicates, and the rules for changing it. Pure.

    initial -> MemberConfiguration <-- AddMember, PromoteMember, RemoveMember, UpdateMember
    (from flags)          |           (one at a time: old and new majorities always overlap)
                          v
         an entry of the log, in force from the moment that it is appended

A configuration is written whole, never as a difference, so the last one in the log is sufficient. A
learner receives the log and does not count in majorities. An id is never used twice: a member that
lost its disk returns under another one, and ids of removed members are kept for ever. Rules and
error texts are etcd's (`--strict-reconfig-check`), because clients match on them.
"""

import hashlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final

import msgspec

MAX_VOTERS: Final = 7
MAX_LEARNERS: Final = 1
_IN_SYNC: Final = 0.9  # of the leader's log, as in etcd ...
_BEHIND: Final = 1000  # ... and no more entries than this behind


class MemberInfo(msgspec.Struct, frozen=True, array_like=True):
    """One member of the store's Raft cluster; `name` is empty until its first start.

    Attributes:
        id: 64 bits, never given twice.
        name: What its certificate names.
        peer: host:port for the other members; empty where the link needs none.
        learner: Whether it only receives the log, without counting in majorities.
    """

    id: int
    name: str
    peer: str
    learner: bool = False

    @property
    def key(self) -> str:
        """Return the member's key in Raft: its name, or its id until it has one."""
        return self.name or f"#{self.id:x}"


class MemberConfiguration(msgspec.Struct, frozen=True, array_like=True, dict=True):
    """The membership of the Raft cluster, as it is stored in the log.

    Attributes:
        members: In the order of their ids.
        removed: The ids of removed members, which are never used again.
        returning: Learners that were voters before they lost their disks; the leader promotes
            them by itself when they have everything.
    """

    members: tuple[MemberInfo, ...]
    removed: tuple[int, ...] = ()
    returning: tuple[int, ...] = ()

    @cached_property
    def voters(self) -> tuple[MemberInfo, ...]:
        """Return the voting members."""
        return tuple(one for one in self.members if not one.learner)

    @property
    def learners(self) -> tuple[MemberInfo, ...]:
        """Return the non-voting members (learners)."""
        return tuple(one for one in self.members if one.learner)

    def find_by_id(self, number: int) -> MemberInfo | None:
        """Return the member with the id `number`, or None."""
        return next((one for one in self.members if one.id == number), None)

    def find_by_name(self, name: str) -> MemberInfo | None:
        """Return the member called `name` (`#ID` for one that has not started), or None."""
        return next((one for one in self.members if one.key == name), None)

    def is_replaceable(self, member: MemberInfo) -> bool:
        """Whether `member` may get a new id after losing its disk: any but a plain learner."""
        return not member.learner or member.id in self.returning


class AddMember(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A membership change that adds a voter or learner at the address `peer`.

    If `name` is empty, the first process that joins from that address supplies it.
    """

    name: str
    peer: str
    learner: bool = False


class PromoteMember(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """A membership change that makes the learner `id` a voting member."""

    id: int


class RemoveMember(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Removes a member for good: its id is never used again."""

    id: int


class UpdateMember(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """A membership change that sets a member's peer address, and its name at first start."""

    id: int
    peer: str
    name: str = ""


class ReplaceMember(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """A membership change that replaces a member with a new disk by a learner with a new id.

    Only the leader itself makes this change.
    """

    id: int


Change = AddMember | PromoteMember | RemoveMember | UpdateMember | ReplaceMember


@dataclass(frozen=True, slots=True)
class MemberError:
    """Why a membership change is refused: a gRPC status code's name, and etcd's message."""

    code: str
    message: str


NOT_FOUND: Final = MemberError("NOT_FOUND", "etcdserver: member not found")
ID_EXISTS: Final = MemberError("FAILED_PRECONDITION", "etcdserver: member ID already exist")
PEER_EXISTS: Final = MemberError("FAILED_PRECONDITION", "etcdserver: Peer URLs already exists")
NOT_IN_SYNC: Final = MemberError(
    "FAILED_PRECONDITION",
    "etcdserver: can only promote a learner member which is in sync with leader",
)
NOT_LEARNER: Final = MemberError(
    "FAILED_PRECONDITION", "etcdserver: can only promote a learner member"
)
TOO_MANY_LEARNERS: Final = MemberError(
    "FAILED_PRECONDITION", "etcdserver: too many learner members in cluster"
)
TOO_FEW_STARTED: Final = MemberError(
    "FAILED_PRECONDITION",
    "etcdserver: re-configuration failed due to not enough started members",
)
UNHEALTHY: Final = MemberError("UNAVAILABLE", "etcdserver: unhealthy cluster")
STARTED: Final = MemberError(
    "FAILED_PRECONDITION", "wherry: the member has started before, under a name of its own"
)
TOO_MANY_VOTERS: Final = MemberError(
    "FAILED_PRECONDITION", f"wherry: a cluster has at most {MAX_VOTERS} voting members"
)
NAMELESS: Final = MemberError(
    "FAILED_PRECONDITION",
    "wherry: the second voting member must be added as a learner first, or by its name "
    "(wherry store member add)",
)
NOT_LEADER: Final = MemberError("FAILED_PRECONDITION", "etcdserver: not leader")
BAD_TRANSFEREE: Final = MemberError("FAILED_PRECONDITION", "etcdserver: bad leader transferee")
TRANSFER_TIMEOUT: Final = MemberError(
    "UNAVAILABLE", "etcdserver: request timed out, leader transfer took too long"
)
REMOVED: Final = "the member has been permanently removed from the cluster"


@dataclass(frozen=True, slots=True)
class ReplicationProgress:
    """Which members are up, and how far their logs match, as the leader knows it.

    Attributes:
        active: Ids heard of within an election timeout, the leader's own included.
        matched: The last index that each is known to hold.
        last: The last index of the leader's log.
        unsure: Ids whose disks may have forgotten something: they cannot vote yet.
    """

    active: Collection[int]
    matched: Mapping[int, int]
    last: int
    unsure: Collection[int] = ()

    def in_sync(self, number: int) -> bool:
        """Whether a learner is up and has nearly the whole log."""
        matched = self.matched.get(number, 0)
        near = max(_IN_SYNC * self.last, self.last - _BEHIND)
        return number in self.active and number not in self.unsure and matched >= near

    def members_catching_up(self, now: MemberConfiguration) -> tuple[str, ...]:
        """Return the members that are up but do not count as voters until they have caught up."""
        behind = {one.id for one in now.voters if one.id in self.unsure} | set(now.returning)
        return tuple(sorted(m.key for m in now.members if m.id in behind and m.id in self.active))


def derive_member_id(*parts: str) -> int:
    """Derive a non-zero 64-bit member id from `parts` by hashing, the same on every member."""
    digest = hashlib.sha256("\0".join(parts).encode()).digest()
    return int.from_bytes(digest[:8], "big") or 1


def initial_configuration(
    cluster: str, names: Sequence[str], peers: Sequence[str] = ()
) -> MemberConfiguration:
    """Return the configuration that a new cluster starts with, from its flags.

    Ids follow from the cluster's identity (token and names) and the member's name, not from
    its address: that may differ at the next start.
    """
    addresses = peers or [""] * len(names)
    members = (
        MemberInfo(derive_member_id(cluster, name), name, peer)
        for name, peer in zip(names, addresses, strict=True)
    )
    return MemberConfiguration(_sorted_by_id(members))


def with_peer_addresses(
    before: MemberConfiguration, peers: Mapping[str, str]
) -> MemberConfiguration:
    """Return the configuration with the peer addresses in `peers`, keyed by member name."""
    members = tuple(
        msgspec.structs.replace(one, peer=peers.get(one.name) or one.peer) for one in before.members
    )
    return msgspec.structs.replace(before, members=members)


def apply_change(
    before: MemberConfiguration, change: Change, new_id: int, progress: ReplicationProgress
) -> MemberConfiguration | MemberError:
    """Apply a change to the configuration, or return the refusal. An added member gets `new_id`."""
    match change:
        case AddMember():
            return _add_member(before, change, new_id, progress)
        case PromoteMember(number):
            return _promote_member(before, number, progress)
        case RemoveMember(number):
            return _remove_member(before, number, progress)
        case UpdateMember():
            return _update_member(before, change)
        case ReplaceMember(number):
            return _replace_member(before, number, new_id, progress)


def _add_member(
    before: MemberConfiguration, command: AddMember, new_id: int, progress: ReplicationProgress
) -> MemberConfiguration | MemberError:
    if any(one.peer == command.peer for one in before.members):
        return PEER_EXISTS
    taken = {one.id for one in before.members} | set(before.removed)
    if new_id in taken or (command.name and before.find_by_name(command.name) is not None):
        return ID_EXISTS
    no_room = _limit_or_quorum_error(before, command)
    if no_room is not None:
        return no_room
    if any(one.id not in progress.active for one in before.voters):
        return UNHEALTHY
    return _with_member_replaced(
        before, 0, MemberInfo(new_id, command.name, command.peer, command.learner)
    )


def _limit_or_quorum_error(before: MemberConfiguration, command: AddMember) -> MemberError | None:
    """Return the error if a member limit or the quorum forbids adding `command`, else None.

    A new voter is refused if the cluster would have no majority until that voter has started.
    """
    if command.learner:
        waiting = [one for one in before.learners if one.id not in before.returning]
        return TOO_MANY_LEARNERS if len(waiting) >= MAX_LEARNERS else None
    count = len(before.voters)
    if count >= MAX_VOTERS:
        return TOO_MANY_VOTERS
    if count == 1 and not command.name:
        return NAMELESS
    started = sum(bool(one.name) for one in before.voters)
    alone = (started, count) == (1, 1)
    return None if alone or started >= _quorum_size(count + 1) else TOO_FEW_STARTED


def _promote_member(
    before: MemberConfiguration, number: int, progress: ReplicationProgress
) -> MemberConfiguration | MemberError:
    member = before.find_by_id(number)
    if member is None:
        return NOT_FOUND
    if not member.learner:
        return NOT_LEARNER
    if not progress.in_sync(number):
        return NOT_IN_SYNC
    if len(before.voters) >= MAX_VOTERS:
        return TOO_MANY_VOTERS
    if _count_active(before.voters, progress) + 1 < _quorum_size(len(before.voters) + 1):
        return UNHEALTHY
    promoted = msgspec.structs.replace(member, learner=False)
    return _with_member_replaced(before, number, promoted)


def _remove_member(
    before: MemberConfiguration, number: int, progress: ReplicationProgress
) -> MemberConfiguration | MemberError:
    member = before.find_by_id(number)
    if member is None:
        return NOT_FOUND
    if not member.learner:
        rest = [one for one in before.voters if one.id != number]
        if not rest or sum(bool(one.name) for one in rest) < _quorum_size(len(rest)):
            return TOO_FEW_STARTED
        if _count_active(rest, progress) < _quorum_size(len(rest)):
            return UNHEALTHY
    return _with_member_replaced(before, number)


def _update_member(
    before: MemberConfiguration, command: UpdateMember
) -> MemberConfiguration | MemberError:
    member = before.find_by_id(command.id)
    if member is None:
        return NOT_FOUND
    others = [one for one in before.members if one.id != command.id]
    if any(one.peer == command.peer for one in others):
        return PEER_EXISTS
    if command.name and any(one.name == command.name for one in others):
        return ID_EXISTS
    if command.name and member.name:
        return STARTED  # so one disk at most is told that the id is its own
    updated = msgspec.structs.replace(member, peer=command.peer, name=member.name or command.name)
    return _with_member_replaced(before, command.id, updated)


def _replace_member(
    before: MemberConfiguration, number: int, new_id: int, progress: ReplicationProgress
) -> MemberConfiguration | MemberError:
    """Replace the member `number`, which lost its disk, by a learner with the id `new_id`.

    This is a single change that removes only one voter. It is refused if the remaining voters have
    no active majority.
    """
    member = before.find_by_id(number)
    if member is None:
        return NOT_FOUND
    rest = [one for one in before.voters if one.id != number]
    if not rest or _count_active(rest, progress) < _quorum_size(len(rest)):
        return UNHEALTHY
    learner = MemberInfo(new_id, member.name, member.peer, learner=True)
    after = _with_member_replaced(before, number, learner)
    return msgspec.structs.replace(after, returning=(*after.returning, new_id))


def _with_member_replaced(
    before: MemberConfiguration, number: int, *instead: MemberInfo
) -> MemberConfiguration:
    """Return the configuration with the member `number` replaced by the members `instead`."""
    kept = [one for one in before.members if one.id != number]
    members = _sorted_by_id((*kept, *instead))
    gone = {one.id for one in before.members} - {one.id for one in members}
    learners = {one.id for one in members if one.learner}
    returning = tuple(one for one in before.returning if one in learners)
    return MemberConfiguration(members, (*before.removed, *sorted(gone)), returning)


def _sorted_by_id(members: Iterable[MemberInfo]) -> tuple[MemberInfo, ...]:
    return tuple(sorted(members, key=lambda one: one.id))


def _quorum_size(count: int) -> int:
    return count // 2 + 1


def _count_active(voters: Sequence[MemberInfo], progress: ReplicationProgress) -> int:
    return sum(one.id in progress.active for one in voters)


_encoder = msgspec.msgpack.Encoder()
_decode_configuration = msgspec.msgpack.Decoder(MemberConfiguration).decode


def encode(configuration: MemberConfiguration) -> bytes:
    """Encode a membership configuration as msgpack."""
    return _encoder.encode(configuration)


def decode(data: bytes) -> MemberConfiguration:
    """Decode a configuration; raises `msgspec.MsgspecError` for other bytes."""
    return _decode_configuration(data)


def cluster_id(members: Sequence[str], token: str = "wherry") -> str:  # noqa: S107  # not a secret
    """Return a cluster's identity, computed from the names of its first members."""
    text = "\0".join([token, *sorted(members)])
    return hashlib.sha256(text.encode()).hexdigest()[:16]
