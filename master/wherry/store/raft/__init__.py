"""Raft: terms and votes by PySyncObj 0.3.17; log, replication and reads of our own.

Begin with `node.py`, the one class that other packages use, and go on to `core.py`.

    node.py             runs one member in the event loop
    core.py             passes ticks and messages to the parts below, and applies entries
    member.py           the log, connections and clock that these parts share
    state_machine.py    the interface of what is replicated, `RaftConfig` and `NoResult`
    message.py          the messages between members
    link.py             the interface by which they are sent; the store's rpc package implements it

Elections:

    election.py         the election timer, pre-vote, and the rules for new disks
    syncobj.py          term, vote and role; the only module that imports PySyncObj
    rollback_guard.py   distrusts a member's vote right after its start
    handover.py         how a leader transfers leadership, or resigns

Replication:

    leader.py           one term of leadership
    replication.py      the leader sends entries, and commits
    progress.py         what it knows about one follower
    proposals.py        the commands that wait for the log, and for their results
    read_rounds.py      the reads that wait for a round of heartbeats
    follower.py         a follower appends entries, and acknowledges
    log_matching.py     decides which of them it keeps, appends or cuts
    acks.py             the acknowledgements that it has yet to send
    divergence.py       detects that its history differs from the cluster's

Membership:

    membership.py       the configuration in force, and this member's id
    reconfiguration.py  how a leader changes the configuration

The disk:

    wal.py              the write-ahead log
    wal_format.py       its records and segment files
    entry.py            the entries that it holds
    wal_write.py        one write to the log
    wal_syncer.py       decides whether that write runs in the event loop or in a thread
    served_marker.py    a file beside the log that reveals a log whose end is missing
    snapshot.py         snapshot files
    snapshotter.py      decides when a snapshot is taken or installed
    transfer.py         sends a snapshot to a follower, piece by piece
    disk.py             the file operations that these modules need

Timing:

    latency.py          computes the election timeout from measured times
    latency_monitor.py  measures those times
    health.py           decides whether a leader hands over, and whether a member is ready

Why not all of PySyncObj: docs/adr/0001.
"""

import sys
from types import ModuleType

# pysyncobj's own encryption is not used (links are mTLS), but importing it would load the
# library of cryptography, 8 MB, into every store.
_unused = ModuleType("pysyncobj.encryptor")
_unused.HAS_CRYPTO = False  # type: ignore[attr-defined]
_unused.getEncryptor = None  # type: ignore[attr-defined]
sys.modules.setdefault(_unused.__name__, _unused)
