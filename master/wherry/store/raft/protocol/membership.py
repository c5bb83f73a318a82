"""The configurations in one member's log, and that member's own id.

The newest configuration in the log is in force from the moment that it is appended, and no longer
when it is cut off (Raft's thesis, 4.1). Learners are sent everything, and count for no quorum.

A member has a name, which stays, and an id, which belongs to its disk. A new disk proposes a random
id in its acknowledgements, and has it once the leader's change of the configuration is committed
(`reconfiguration.py`).
"""

from collections.abc import Iterable

from wherry.store.members.membership import (
    MemberInfo,
    ReplicationProgress,
    decode,
    encode,
    initial_configuration,
    with_peer_addresses,
)
from wherry.store.raft.divergence import cluster_moved_on_error, lacks_membership_change
from wherry.store.raft.health import full_disks_needed
from wherry.store.raft.message import DiskSpaceLevel, Removed
from wherry.store.raft.protocol.member import Member
from wherry.store.raft.protocol.progress import Progress
from wherry.store.raft.state_machine import RaftConfig


def initial_membership(config: RaftConfig) -> bytes:
    """Return the encoded membership with which a member with an empty disk starts."""
    if config.joined is not None:
        return config.joined.encoded_membership
    return encode(initial_configuration(config.cluster, config.members, config.peers))


class Membership:
    """The configurations in one member's log, and a `Progress` for each other member.

    Attributes:
        configuration: The one in force, which may not be committed yet.
        latest: Its log index and its encoding.
        agreed: The newest one that is applied.
        peers: All other members, by name.
        voters: Those of `peers` that count for a quorum.
        is_voter: Whether this member does.
    """

    def __init__(self, member: Member) -> None:
        self._member = member
        self._wal = member.wal
        self._name = member.config.name
        addresses = dict(zip(member.config.members, member.config.peers, strict=False))
        first = with_peer_addresses(
            decode(member.wal.base or initial_membership(member.config)), addresses
        )
        self._base = (0, encode(first))  # the initial membership, or that of a snapshot
        self.latest = (-1, b"")
        self.configuration = self.agreed = first
        self.peers: dict[str, Progress] = {}
        self.voters: dict[str, Progress] = {}
        self.is_voter = False
        self.adopt_latest()

    @property
    def quorum(self) -> int:
        """Return how many voters are a majority, for a member that is a voter itself."""
        return (len(self.voters) + 1) // 2 + 1

    # ---- putting a configuration into force

    def adopt_latest(self) -> None:
        """Put the log's newest configuration into force, committed or not."""
        in_log = self._wal.configurations
        newest = in_log[-1] if in_log and in_log[-1][0] > self._base[0] else self._base
        if newest == self.latest:
            return
        self.latest = newest
        self.configuration = decode(newest[1])
        own = self.configuration.find_by_name(self._name)
        self.is_voter = own is not None and not own.learner
        self._track_peers()
        self._member.owner.members_changed(self.configuration)

    def reset_progress(self) -> None:
        """Forget what an earlier term of leadership has learned about the other members."""
        self.peers = {
            name: self._new_progress(peer.info, peer.held_index)
            for name, peer in self.peers.items()
        }
        self._track_peers()

    def _track_peers(self) -> None:
        known = self.peers
        self.peers = {}
        for info in sorted(self.configuration.members, key=lambda one: one.key):
            if info.key != self._name:
                peer = known.get(info.key)
                if peer is None or peer.info.id != info.id:
                    peer = self._new_progress(info)
                peer.info = info
                self.peers[info.key] = peer
        self.voters = {name: peer for name, peer in self.peers.items() if not peer.info.learner}

    def _new_progress(self, info: MemberInfo, held_index: int = 0) -> Progress:
        now = self._member.now()
        return Progress(
            info, held_index, next_index=self._wal.last_index + 1, heard_at=now, acknowledged_at=now
        )

    def commit(self, payload: bytes) -> None:
        """Record a committed configuration; a member with a new disk learns its id from it."""
        self.agreed = decode(payload)
        own = self.agreed.find_by_name(self._name)
        if own is not None and own.id == self._wal.spare and self._wal.fresh:
            self._wal.set_member_id(own.id)

    def restore(self, index: int, payload: bytes) -> None:
        """Adopt a snapshot's configuration; `payload` is empty in snapshots of old releases."""
        if payload:
            self._base = (index, payload)
        self.commit(self._base[1])
        self.adopt_latest()

    def configuration_at(self, index: int) -> tuple[int, bytes]:
        """Return the configuration in force at log `index`: its entry's index, and its encoding."""
        in_log = [one for one in self._wal.configurations if self._base[0] < one[0] <= index]
        return in_log[-1] if in_log else self._base

    @property
    def committed_members(self) -> bytes:
        """Return the log's newest committed configuration, encoded; b"" if there is none."""
        # A configuration is appended only when the one before is committed. So the one in force
        # just before the latest is committed, even if the commit index does not show that yet.
        index, payload = self.configuration_at(max(self._wal.commit, self.latest[0] - 1))
        return payload if index else b""

    # ---- ids

    @property
    def member_id(self) -> int:
        """Return this member's id as stored on disk, or the id that a new disk proposes."""
        if self._wal.member_id:
            return self._wal.member_id
        if self._wal.fresh:
            return self._wal.spare
        own = self.configuration.find_by_name(self._name)
        return own.id if own is not None else 0

    def adopt_configured_id(self) -> None:
        """Store the id that the configuration has for this member, unless the disk has one."""
        own = self.configuration.find_by_name(self._name)
        if own is not None and not self._wal.member_id:
            self._wal.set_member_id(own.id)

    @property
    def known_ids(self) -> tuple[int, ...]:
        """Return the ids of the current voters, and the ids of removed members."""
        return (*(one.id for one in self.configuration.voters), *self.configuration.removed)

    def lacks_original_voter(self, known_ids: Iterable[int]) -> bool:
        """Whether `known_ids` lack a voter that existed when this member joined.

        Such a configuration is old, so even a unanimous vote of its members proves nothing.
        """
        told = decode(self._wal.base).voters if self._wal.base else ()
        return not {one.id for one in told if one.key != self._name}.issubset(known_ids)

    def notify_if_removed(self, name: str, member_id: int) -> bool:
        """Send `Removed` to `name` if the removal of `member_id` is committed; tell if so."""
        is_removed = member_id in self.agreed.removed
        if is_removed:
            self._member.link.send(name, Removed(member_id, self.is_still_member(name)))
        return is_removed

    def is_still_member(self, name: str) -> bool:
        """Whether the member of this name still belongs to the cluster, possibly under a new id."""
        info = self.agreed.find_by_name(name)
        return info is not None and self.agreed.is_replaceable(info)

    def check_peer_membership(self, name: str, committed_members: bytes) -> None:
        """Check a connecting member's committed configuration for changes that this log lacks.

        Raises:
            DivergedError: this is the only voter, and yet others have changed the members.
        """
        if not (committed_members and self.is_voter) or self.voters or self._wal.fresh:
            return
        theirs = decode(committed_members)
        is_listed = theirs.find_by_name(self._name) is not None
        if is_listed and lacks_membership_change(self.configuration, theirs):
            cluster = self._member.config.cluster
            raise cluster_moved_on_error(self._name, cluster, name, committed_members)

    # ---- who is up

    def _is_active(self, peer: Progress) -> bool:
        """Whether this leader has lately heard the member, under the id that it should have."""
        member = self._member
        return (
            member.latencies.is_connected(peer.info.key)
            and peer.heard_at > member.now() - member.election_max_s
            and peer.acked_id == peer.info.id
        )

    @property
    def replication_progress(self) -> ReplicationProgress:
        """Return which members are up and how far their logs match, as this leader knows it."""
        peers = self.peers.values()
        last = self._wal.last_index
        own = self.configuration.find_by_name(self._name)
        own_id = own.id if own is not None else 0
        return ReplicationProgress(
            active={peer.info.id for peer in peers if self._is_active(peer)} | {own_id},
            matched={peer.info.id: peer.match_index for peer in peers} | {own_id: last},
            last=last,
            unsure={peer.info.id for peer in peers if peer.is_fresh},
        )

    @property
    def has_quorum_without_self(self) -> bool:
        """Whether the reachable voters would be a majority without this member."""
        if self._member.terms.is_leader:
            up = sum(map(self._is_active, self.voters.values()))
        else:  # followers acknowledge nothing to each other
            up = sum(map(self._member.latencies.is_connected, self.voters))
        return up > len(self.configuration.voters) // 2

    def full_disk_voters_needed(
        self, level: DiskSpaceLevel, own_room: DiskSpaceLevel
    ) -> tuple[str, ...]:
        """Return the voters whose disk is at least as full as `level`, if the quorum needs one.

        Return () on a follower, or if the other active voters are a majority without them.
        """
        if not self._member.terms.is_leader:
            return ()
        is_full = {
            name: peer.room >= level for name, peer in self.voters.items() if self._is_active(peer)
        }
        return full_disks_needed(is_full | {self._name: own_room >= level}, self.quorum)

    @property
    def members_catching_up(self) -> tuple[str, ...]:
        """Return the members whose disk is new or was rolled back, and that do not count yet.

        A follower reports only itself.
        """
        terms = self._member.terms
        if terms.is_leader:
            return self.replication_progress.members_catching_up(self.configuration)
        is_returning = self.member_id in self.configuration.returning
        return (self._name,) if is_returning or (self._wal.fresh and terms.term) else ()
