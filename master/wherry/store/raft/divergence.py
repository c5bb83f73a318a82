"""Detects that a member's committed log has diverged from its cluster's. Pure.

Raft assumes that a disk forgets nothing. A directory that is replaced by an older copy breaks that,
and in two situations a member then commits entries that its cluster does not have:

* The copy is from the time when the member was the only voter. It elects itself and needs nobody.
  Terms and indexes prove nothing here, because both histories count on from the same place. Member
  ids do: they are never used twice, so a committed configuration only ever adds to what is known.
  An only voter takes part in every commit, so it knows every committed configuration, unless its
  disk went back (`lacks_membership_change`).
* The member with the older copy and one that was behind elected a leader, while the only member
  with the newest entries was down. That one finds the leader's log in conflict with entries that it
  has committed (`first_conflict_index`).

Applied entries cannot be taken back, so the member stops with `DivergedError`. Its directory is
kept under another name, and it returns as a member with a new disk (`tools/diverged_directory.py`).
"""

import zlib
from collections.abc import Sequence

from wherry.api.errors import ConfigError
from wherry.store.members.membership import MemberConfiguration
from wherry.store.raft.entry import NOOP, Entry
from wherry.store.raft.message import Append


class DivergedError(ConfigError):
    """This member has committed entries that its cluster does not have.

    Attributes:
        cluster: The cluster's id.
        members: The cluster's members as far as they are known, encoded: whom to return to.
    """

    def __init__(self, finding: str, cluster: str, members: bytes) -> None:
        super().__init__(finding)
        self.cluster = cluster
        self.members = members


def cluster_moved_on_error(name: str, cluster: str, fellow: str, members: bytes) -> DivergedError:
    """Return the `DivergedError` for a sole voter whose cluster has gone on without it.

    `fellow` is the member of that cluster whose contact revealed the divergence.
    """
    return DivergedError(
        f"{name} was rolled back to a time when it was the only voter, or emptied, and "
        f"{fellow} belongs to the cluster that continued from there",
        cluster,
        members,
    )


def lacks_membership_change(own: MemberConfiguration, committed: MemberConfiguration) -> bool:
    """Whether the membership `committed` has a change that the membership `own` has never seen."""
    removed = set(own.removed)
    # A member that `own` has removed since may have been anything before.
    seen_as_voters = removed | {one.id for one in own.voters}
    seen_as_members = removed | {one.id for one in own.members}
    has_unseen_removal = not removed.issuperset(committed.removed)
    has_unseen_addition = any(one.id not in seen_as_members for one in committed.members)
    has_unseen_promotion = any(one.id not in seen_as_voters for one in committed.voters)
    return has_unseen_removal or has_unseen_addition or has_unseen_promotion


def entry_checksum(entry: Entry) -> int:
    """Return a checksum of a log entry's command, or 0 ("do not compare") for a no-op.

    After a snapshot is installed, `Wal.reset` puts a no-op in the place of its last entry, where
    other members have the real command.
    """
    return 0 if entry[0] == NOOP else zlib.crc32(entry[0]) | 1


def first_conflict_index(log: Sequence[Entry], commit: int, sent: Append) -> int | None:
    """Return the index at which a leader's entries contradict this log, or None.

    A leader has every committed entry, and two entries of one index and term are equal. The second
    rule can break when a member forgot its vote, so that a term had two leaders.
    """
    _, first, first_term = log[0]
    # The entry before the sent ones comes without its command, and is compared by its checksum.
    shown = [(None, sent.prev_index, sent.prev_term), *sent.entries]
    for command, index, term in shown:
        if index > log[-1][1]:
            break
        if index < first:  # in a snapshot; terms do not fall along a log
            if term > first_term:
                return index
            continue
        own_entry = log[index - first]
        own_command, _, own_term = own_entry
        if own_term != term:
            return index if index <= commit else None
        if own_command == NOOP:
            continue
        if command is None:
            if sent.prev_checksum not in (0, entry_checksum(own_entry)):
                return index
        elif command != own_command:
            return index
    return None
