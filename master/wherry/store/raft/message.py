"""The Raft messages between members of the store; an unknown message ends the connection.

Every message is a msgpack array, whose first element is its type. Raft's own carry the sender's
term, acknowledgements too, so that a late message of an old term is ignored. New fields go to the
end and have a default: members of older releases ignore them, but end the connection at an unknown
type. So `Ping`, `Probe` and `ProbeReply` go only to members that have a control connection
(`rpc/peer.py`).
"""

from enum import IntEnum
from typing import Final

import msgspec

from wherry.store.raft.entry import Entry

MAX_MESSAGE_BYTES = 16 << 20


class DiskSpaceLevel(IntEnum):
    """How much free space a member's disk has, as it reports to the leader."""

    ENOUGH = 0
    LOW = 1  # no room for a segment and a snapshot
    NONE = 2  # the log's reserved segment is nearly full too


class PreVote(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Pre-vote: asks whether a member would vote for the sender in `term`; no term changes."""

    term: int
    last_index: int
    last_term: int
    id: int = 0  # the sender's, which may have been removed
    longest_election_s: float = 0.0  # of all voters, as far as the sender knows


class PreVoteGranted(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Grants a pre-vote; `fresh` means that the voter's disk is new and may lack votes and entries.

    `unchecked`: it has just started, and no leader has seen yet whether its disk is an older copy.
    """

    term: int
    fresh: bool
    unchecked: bool = False
    longest_election_s: float = 0.0


class RequestVote(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Requests a vote; `unanimous`: the candidate needs the votes of all members.

    `known` then has the ids of voters and of removed members, from the candidate's log.
    """

    term: int
    last_index: int
    last_term: int
    unanimous: bool
    known: tuple[int, ...] = ()


class Vote(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Grants a vote in `term`; sent only once the vote is durable on the voter's disk."""

    term: int


class Append(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """Raft's AppendEntries: the entries after (prev_index, prev_term); with none, a heartbeat.

    `read` numbers the leader's ReadIndex rounds; acknowledgements return it. `held` is an index
    that the receiver's log is known to have reached. `prev_checksum` is `divergence.entry_checksum`
    of the entry at `prev_index`, sent until the receiver has acknowledged something; 0: not given.
    """

    term: int
    read: int
    commit: int
    prev_index: int
    prev_term: int
    entries: list[Entry]
    held: int = 0
    prev_checksum: int = 0


class Heartbeat(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """A heartbeat to a member that is being sent a snapshot; it compares no logs.

    The ordinary heartbeat is not this message, but an `Append` without entries.
    `held` is an index that the receiver's log is known to have reached.
    """

    term: int
    read: int
    held: int = 0


class Ack(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """A follower's reply to `Append`: `success` up to before `next_index`, or `reset` to it.

    `fresh`: the disk is new, and may lack what was acknowledged before (`wal.py`). `id` is that of
    the sender; a new disk without one proposes one.
    """

    term: int
    read: int
    next_index: int
    success: bool
    reset: bool
    fresh: bool = False
    id: int = 0
    room: DiskSpaceLevel = DiskSpaceLevel.ENOUGH


class SnapshotChunk(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """A piece of a snapshot file, sent by the leader; `size` is the whole file's length.

    The snapshot ends with the log entry (`index`, `snapshot_term`). An empty piece asks how much
    has arrived.
    """

    term: int
    read: int
    index: int
    snapshot_term: int
    offset: int
    size: int
    data: bytes
    held: int = 0


DAMAGED: Final = -1


class SnapshotAck(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """Acknowledges a snapshot's file up to `offset`, or reports it as `DAMAGED`.

    `fresh` means that the sender's disk is new, so this reply does not count for ReadIndex.
    """

    term: int
    read: int
    index: int
    snapshot_term: int
    offset: int
    fresh: bool = False


class StaleTerm(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """The reply to a Raft message from an old term; it carries the current term."""

    term: int


class TimeoutNow(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """Leadership transfer: the receiver campaigns at once."""

    term: int


class Payload(msgspec.Struct, frozen=True, array_like=True, tag=12):
    """An opaque message between replicas, such as a forwarded request, which Raft only carries."""

    data: bytes


class Removed(msgspec.Struct, frozen=True, array_like=True, tag=13):
    """Tells the receiver that the member `id` was permanently removed from the cluster.

    `replaced`: a member of that name goes on under a newer id, so the receiver's disk is an old
    one.
    """

    id: int
    replaced: bool = False


class Ping(msgspec.Struct, frozen=True, array_like=True, tag=14):
    """A heartbeat that overtakes entries; its `Ack` says nothing about the follower's log.

    `commit` is the leader's commit index.
    """

    term: int
    read: int
    held: int
    commit: int = 0


class Probe(msgspec.Struct, frozen=True, array_like=True, tag=15):
    """Measures the round trip, and tells the sender's fsync time, election timeout and round trips.

    A probe without `padding` overtakes entries, on a connection of its own. With `padding` it is a
    *queued probe*, which waits behind the entries and reports nothing.

    A leader that seems slow sets `wants_trial`. Its followers then make a *trial*: they send each
    other padded probes, and report in `trials_s` how long those took (`health.py`).
    """

    sent_at: float
    fsync_s: float
    election_s: float
    round_trips_s: dict[str, float] = {}  # to the members that answer it
    trials_s: dict[str, float] = {}
    wants_trial: bool = False
    padding: bytes | None = None


class ProbeReply(msgspec.Struct, frozen=True, array_like=True, tag=16):
    """Returns a `Probe`'s time."""

    sent_at: float
    is_queued: bool = False


Message = (
    PreVote
    | PreVoteGranted
    | RequestVote
    | Vote
    | Append
    | Heartbeat
    | Ack
    | SnapshotChunk
    | SnapshotAck
    | StaleTerm
    | TimeoutNow
    | Payload
    | Removed
    | Ping
    | Probe
    | ProbeReply
)

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Message] = msgspec.msgpack.Decoder(Message)


def encode(message: Message) -> bytes:
    """Encode a Raft message as msgpack."""
    return _encoder.encode(message)


def decode(data: bytes) -> Message:
    """Decode a message; raises `msgspec.MsgspecError` for other bytes."""
    return _decoder.decode(data)
