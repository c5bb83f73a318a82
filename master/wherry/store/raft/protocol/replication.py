"""Replication on the leader: it sends entries, reads acknowledgements, and commits.

Each follower gets the entries from its `Progress.next_index` on, or a snapshot if the log in memory
begins later. A message without entries is the heartbeat. On a slow link heartbeats wait behind
entries, so a `Ping` overtakes them (ADR 190).
"""

import msgspec

from wherry.store.raft import message as msg
from wherry.store.raft.divergence import entry_checksum
from wherry.store.raft.entry import NOOP, batch_from
from wherry.store.raft.protocol.member import Member
from wherry.store.raft.protocol.membership import Membership
from wherry.store.raft.protocol.progress import Progress
from wherry.store.raft.protocol.read_rounds import ReadRounds
from wherry.store.raft.transfer import SnapshotTransfer

_MAX_APPEND_BYTES = 512 << 10  # a broken connection loses the message that is under way


class Replication:
    """Replicates the log during one term of leadership, which it begins with an empty entry.

    Attributes:
        first_index: The index of that entry.
        heartbeat_at: When every follower must be sent something again.
    """

    def __init__(self, member: Member, membership: Membership, reads: ReadRounds) -> None:
        self._member = member
        self._membership = membership
        self._reads = reads
        self._wal = member.wal
        self.term = member.terms.term
        self.heartbeat_at = 0.0
        membership.reset_progress()
        self.first_index = self.append(NOOP)

    def append(self, entry: bytes) -> int:
        """Append an entry of this term to the leader's log, and return its index."""
        index = self._wal.last_index + 1
        self._wal.append(entry, index, self.term)
        return index

    # ---- committing

    @property
    def has_committed(self) -> bool:
        """Whether an entry of this term is committed, and with it those of all earlier terms."""
        return self._wal.commit >= self.first_index

    def advance_commit(self) -> None:
        """Commit the entries that are on the disks of the leader and of enough others.

        Say the leader of five has synced entry 7, and the others have acknowledged 9, 9, 9 and 4.
        Raft would allow to commit entry 9. The leader commits 7, because followers assume that its
        disk has what it commits, and after a crash they would take it for rolled back.

        An entry of an earlier term may still be overwritten although a majority has it (figure 8 of
        the Raft paper). It is committed only together with one of this term.
        """
        index = self._wal.durable_index
        if voters := self._membership.voters:
            descending = sorted((peer.match_index for peer in voters.values()), reverse=True)
            index = min(index, descending[self._membership.quorum - 2])
        if index >= self.first_index and index > self._wal.commit:
            self._wal.commit = index

    # ---- sending

    def send_appends(self) -> None:
        """Send entries, a piece of a snapshot, or a heartbeat to every member."""
        member = self._member
        heartbeat_s = member.config.heartbeat_s
        commit = self._wal.commit
        now = member.now()
        self.heartbeat_at = now + heartbeat_s
        for name, peer in self._membership.peers.items():
            if not member.latencies.is_connected(name):
                continue
            held = peer.highest_index_held(commit)
            if peer.is_ping_due(commit=commit, heartbeat_s=heartbeat_s, now=now):
                member.link.send(name, msg.Ping(self.term, self._reads.number, held, commit))
            if peer.next_index > self._wal.entries[0][1]:
                self._send_entries(name, peer, held)
            else:
                self._send_snapshot(name, peer, held)

    def _send_entries(self, name: str, peer: Progress, held: int) -> None:
        log = self._wal.entries
        while True:
            entries = batch_from(log, peer.next_index, _MAX_APPEND_BYTES)
            prev = log[peer.next_index - 1 - log[0][1]]
            append = msg.Append(
                self.term,
                self._reads.number,
                self._wal.commit,
                prev_index=prev[1],
                prev_term=prev[2],
                entries=entries,
                held=held,
                prev_checksum=0 if peer.match_index else entry_checksum(prev),
            )
            if not self._member.link.send(name, append):
                return
            peer.next_index += len(entries)
            if peer.next_index > log[-1][1]:
                return

    def _send_snapshot(self, name: str, peer: Progress, held: int) -> None:
        if peer.snapshot is None:
            peer.snapshot = SnapshotTransfer(self._member.disk)
        number = self._reads.next_number()
        chunk = peer.snapshot.next_chunk(self.term, number, self._member.now())
        message = chunk or msg.Heartbeat(self.term, number)
        self._member.link.send(name, msgspec.structs.replace(message, held=held))

    # ---- acknowledgements

    def on_ack(self, name: str, ack: msg.Ack | msg.SnapshotAck) -> bool:
        """Record a member's acknowledgement; return whether there is more to commit or to send."""
        peer = self._membership.peers.get(name)
        if peer is None or ack.term != self.term:
            return False
        if isinstance(ack, msg.Ack) and not self._accept_disk(peer, ack):
            return False
        peer.heard_at = self._member.now()
        if not ack.fresh:  # a new disk may have forgotten a later term
            peer.confirmed_round = max(peer.confirmed_round, ack.read)
        if isinstance(ack, msg.SnapshotAck):
            self._on_snapshot_ack(name, peer, ack)
            return False
        if ack.success or ack.reset:
            peer.acknowledged_at = peer.heard_at
        if ack.reset and peer.record_rejection(ack, self._wal.last_index):
            peer.rewound_in = self._reads.next_number()
            self.heartbeat_at = 0.0
            return True
        before = max(peer.match_index, self._wal.commit)
        if ack.success:
            peer.record_success(ack, self._wal.last_index)
        return peer.match_index > before

    def _accept_disk(self, peer: Progress, ack: msg.Ack) -> bool:
        """Note which disk `ack` comes from; refuse any but the member's own and a new one."""
        membership = self._membership
        is_new_disk = ack.fresh and ack.id not in membership.configuration.removed
        if ack.id not in (0, peer.info.id) and not is_new_disk:
            membership.notify_if_removed(peer.info.key, ack.id)
            return False
        peer.acked_id = ack.id or peer.info.id
        peer.is_fresh = ack.fresh
        peer.room = ack.room
        return True

    def _on_snapshot_ack(self, name: str, peer: Progress, ack: msg.SnapshotAck) -> None:
        if ack.offset == msg.DAMAGED:
            self._member.owner.verify_snapshot(ack.index, ack.snapshot_term)
        if peer.snapshot is not None and peer.snapshot.record_ack(ack, peer.heard_at):
            self._send_snapshot(name, peer, peer.highest_index_held(self._wal.commit))
