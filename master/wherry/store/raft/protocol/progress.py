"""`Progress`: all that a leader knows about one other member.

    index      1  2  3  4  5  6  7      The follower has acknowledged the entries up to 3. Entries
    leader     x  x  x  x  x  x  x      4 to 6 are under way: the leader does not wait for an
                     ^           ^      acknowledgement before it sends more.
               match_index   next_index

If a message is lost, the follower rejects the next one, and `next_index` goes back.
"""

import math
from dataclasses import dataclass

from wherry.store.members.membership import MemberInfo
from wherry.store.raft.message import Ack, DiskSpaceLevel
from wherry.store.raft.transfer import SnapshotTransfer


@dataclass(slots=True)
class Progress:
    """One other member. Each term of leadership begins anew, with only `info` and `held_index`.

    Attributes:
        info: The member in the configuration in force.
        held_index: A committed index that its log is known to have reached, in any term.
        next_index: The next entry to send to it.
        match_index: Up to which entry its disk is known to match the leader's log.
        heard_at: When anything last arrived from it.
        acknowledged_at: When it last answered anything but a `Ping`.
        confirmed_round: The newest ReadIndex round that it has returned (`read_rounds.py`).
        rewound_in: The round in which `next_index` last went back.
        acked_id: The member id in its last acknowledgement. If that is not `info.id`, its disk is
            new, and asks for this id.
        is_fresh: Whether its disk is new or an older copy, and has not caught up.
        room: The free space on its disk.
        snapshot: The transfer of a snapshot to it, while one is under way.
    """

    info: MemberInfo
    held_index: int = 0
    next_index: int = 0
    match_index: int = 0
    heard_at: float = -math.inf
    acknowledged_at: float = -math.inf
    confirmed_round: int = 0
    rewound_in: int = 0
    acked_id: int = 0
    is_fresh: bool = False
    room: DiskSpaceLevel = DiskSpaceLevel.ENOUGH
    snapshot: SnapshotTransfer | None = None
    _ping_checked_at: float = -math.inf
    _ping_checked_commit: int = 0

    def record_success(self, ack: Ack, last_index: int) -> None:
        self.match_index = max(self.match_index, min(ack.next_index - 1, last_index))
        self.next_index = max(self.next_index, self.match_index + 1)
        if self.snapshot is not None and self.snapshot.id.index < ack.next_index:
            self.snapshot = None

    def record_rejection(self, ack: Ack, last_index: int) -> bool:
        """Go back to the entry that the member asks for; return False if that was done before.

        Each heartbeat that was under way is rejected too, and must not cause another copy. The
        match index falls only if the member's disk is new or went back.
        """
        self.match_index = min(self.match_index, ack.next_index - 1)
        if ack.read < self.rewound_in:
            return False
        self.next_index = min(ack.next_index, last_index + 1)
        return True

    def highest_index_held(self, commit: int) -> int:
        """Return the highest index that the member's log is known to have reached."""
        self.held_index = max(self.held_index, min(self.match_index, commit))
        return max(self.match_index, self.held_index)

    def is_ping_due(self, *, commit: int, heartbeat_s: float, now: float) -> bool:
        """Tell whether to send a `Ping`, which overtakes entries; at most one for each heartbeat.

        A follower needs one when its heartbeats wait behind entries or behind a lost packet. It may
        then be silent. Or it acknowledges one old message after another, and cannot tell that they
        are old.
        """
        if now - self._ping_checked_at < heartbeat_s:
            return False
        is_behind = self.match_index < self._ping_checked_commit
        is_silent = now - self.acknowledged_at > 1.5 * heartbeat_s
        self._ping_checked_at = now
        self._ping_checked_commit = commit
        return is_behind or is_silent
