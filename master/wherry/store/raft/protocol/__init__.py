"""Raft's protocol, for one member. Begin with `core.py`.

    core.py             passes ticks and messages to the parts below, and applies entries
    member.py           the log, connections and clock that these parts share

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

Membership:

    membership.py       the configuration in force, and this member's id
    reconfiguration.py  how a leader changes the configuration
"""
