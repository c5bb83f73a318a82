"""The leader's side of a snapshot transfer: one piece at a time to each member.

A piece is sent again only when it is known to be lost: on a slow link, a copy would delay the next
piece. While the leader waits, it sends an empty piece once a second. That arrives behind the real
one, and its answer says how much the member has. A transfer begins so too, and therefore goes on
where a broken connection has left it.
"""

from wherry.store.raft.disk import Disk
from wherry.store.raft.message import DAMAGED, SnapshotAck, SnapshotChunk
from wherry.store.raft.snapshot import PIECE_BYTES, SnapshotId, list_snapshots

ASK_S = 1.0
INSTALL_S = 60.0  # a member that took longer than this to install one is sent another


class _Transfer:
    def __init__(self, identity: SnapshotId, size: int) -> None:
        self.id = identity
        self.size = size
        self.offset = 0
        self.is_piece_due = False  # the member has asked for the piece at `offset`
        self.sent_in = 0  # the round of the last piece; answers to earlier rounds are outdated
        self.ask_at = 0.0


class SnapshotTransfers:
    """The leader's snapshot transfers to followers; `now` is the loop's time in seconds."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._transfers: dict[str, _Transfer] = {}

    def next_chunk(self, member: str, term: int, read: int, now: float) -> SnapshotChunk | None:
        """Return the next snapshot piece for `member`, an empty one, or None if neither is due.

        `read` must be higher with each call.
        """
        transfer = self._transfers.get(member)
        if transfer is None:
            available = list_snapshots(self._disk)
            if not available:
                raise AssertionError("the log was cut off without a snapshot")
            newest = available[-1]
            transfer = _Transfer(newest, self._disk.size(newest.name))
            self._transfers[member] = transfer
        if not transfer.is_piece_due and now < transfer.ask_at:
            return None
        size = PIECE_BYTES if transfer.is_piece_due else 0
        try:
            data = self._disk.read(transfer.id.name, transfer.offset, size)
        except FileNotFoundError:  # two newer ones were taken meanwhile
            del self._transfers[member]
            return self.next_chunk(member, term, read, now)
        if transfer.is_piece_due:
            transfer.is_piece_due = False
            transfer.sent_in = read
        transfer.ask_at = now + ASK_S
        return SnapshotChunk(
            term,
            read,
            transfer.id.index,
            transfer.id.term,
            transfer.offset,
            transfer.size,
            data,
        )

    def record_ack(self, member: str, ack: SnapshotAck, now: float) -> bool:
        """Record a member's ack of a snapshot piece; return whether to send the next at once."""
        transfer = self._transfers.get(member)
        if transfer is None or transfer.id != SnapshotId(ack.index, ack.snapshot_term):
            return False
        if ack.offset == DAMAGED:
            transfer.offset = 0
            transfer.ask_at = now + ASK_S  # see `Snapshotter.schedule_recheck`
            return False
        if ack.offset >= transfer.size:
            # The member has everything, and installs it. Should it not acknowledge that within
            # `INSTALL_S`, the leader asks again how much it has.
            transfer.offset = 0
            transfer.ask_at = now + INSTALL_S
            return False
        if ack.read < transfer.sent_in:
            return False
        transfer.offset = ack.offset
        transfer.is_piece_due = True
        return True

    def finish_if_caught_up(self, member: str, index: int) -> None:
        """End the snapshot transfer to `member` if its log, up to `index`, covers the snapshot."""
        transfer = self._transfers.get(member)
        if transfer is not None and transfer.id.index <= index:
            del self._transfers[member]

    def oldest_needed_index(self, index: int) -> int:
        """Return the lowest of `index` and the indexes of the snapshots being transferred.

        The log must be kept from there on, because the receivers will need it.
        """
        return min([index, *(one.id.index for one in self._transfers.values())])

    def stop(self, member: str) -> None:
        """Cancel the snapshot transfer to `member`, if there is one."""
        self._transfers.pop(member, None)

    def clear(self) -> None:
        """Cancel the snapshot transfers to all members."""
        self._transfers.clear()
