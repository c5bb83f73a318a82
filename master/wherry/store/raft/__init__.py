"""Raft: elections and bookkeeping by PySyncObj 0.3.17; log, messages and reads of our own.

    node.py      RaftNode: the one class that others use
    core.py      one member: elections, replication, changes of members, commands, reads
    syncobj.py     PySyncObj below it: the only module that imports it
    log_matching.py     pure: what a follower does with entries
    acks.py      what a follower owes its leader
    proposals.py     the commands that wait for the log, and for their results
    read_rounds.py     the reads that wait for a round of heartbeats
    divergence.py    pure: whether a member's history is not its cluster's
    message.py   what members say to each other
    link.py      how they reach each other (mTLS streams)
    wal.py       the log on disk, made of wal_format.py; entry.py: what it holds
    wal_write.py      one write to it; wal_syncer.py: whether that runs in the loop or in a thread
    latency.py   pure: the election timeout for measured times; latency_monitor.py measures them
    health.py    pure: whether a leader hands over, and whether a member is ready
    timers.py    pure: pings, leadership transfers, and the guard after a start
    snapshotter.py    when a snapshot is taken or installed; snapshot.py: what it is on disk
    disk.py      files, as far as these need them

Why not PySyncObj as it is: docs/adr/0001. Every deviation is explained where it is made.
"""

import sys
from types import ModuleType

# pysyncobj's own encryption is not used (links are mTLS), but importing it would load the
# library of cryptography, 8 MB, into every store.
_unused = ModuleType("pysyncobj.encryptor")
_unused.HAS_CRYPTO = False  # type: ignore[attr-defined]
_unused.getEncryptor = None  # type: ignore[attr-defined]
sys.modules.setdefault(_unused.__name__, _unused)
