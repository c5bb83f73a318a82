"""The leader's side of a snapshot transfer: one piece at a time.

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


class SnapshotTransfer:
    """The transfer of the newest snapshot to one follower; `now` is the loop's time in seconds.

    Attributes:
        id: The snapshot that is being sent. The follower will need the log from there on.
    """

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._begin()

    def _begin(self) -> None:
        available = list_snapshots(self._disk)
        if not available:
            raise AssertionError("the log was cut off without a snapshot")
        self.id = available[-1]
        self._size = self._disk.size(self.id.name)
        self._offset = 0
        self._is_piece_due = False  # the member has asked for the piece at `_offset`
        self._sent_in = 0  # the round of the last piece; answers to earlier rounds are outdated
        self._ask_at = 0.0

    def next_chunk(self, term: int, read: int, now: float) -> SnapshotChunk | None:
        """Return the next piece, an empty one, or None if neither is due.

        `read` must be higher with each call.
        """
        if not self._is_piece_due and now < self._ask_at:
            return None
        size = PIECE_BYTES if self._is_piece_due else 0
        try:
            data = self._disk.read(self.id.name, self._offset, size)
        except FileNotFoundError:  # two newer ones were taken meanwhile
            self._begin()
            return self.next_chunk(term, read, now)
        if self._is_piece_due:
            self._is_piece_due = False
            self._sent_in = read
        self._ask_at = now + ASK_S
        identity = self.id
        return SnapshotChunk(
            term, read, identity.index, identity.term, self._offset, self._size, data
        )

    def record_ack(self, ack: SnapshotAck, now: float) -> bool:
        """Record the member's ack of a piece; return whether to send the next at once."""
        if self.id != SnapshotId(ack.index, ack.snapshot_term):
            return False
        if ack.offset == DAMAGED:
            self._offset = 0
            self._ask_at = now + ASK_S  # see `Snapshotter.schedule_recheck`
            return False
        if ack.offset >= self._size:
            # The member has everything, and installs it. Should it not acknowledge that within
            # `INSTALL_S`, the leader asks again how much it has.
            self._offset = 0
            self._ask_at = now + INSTALL_S
            return False
        if ack.read < self._sent_in:
            return False
        self._offset = ack.offset
        self._is_piece_due = True
        return True
