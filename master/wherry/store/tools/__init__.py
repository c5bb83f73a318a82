"""Operator's tools: inspect a member's files, back up, restore, recover.

Begin with `inspection.py`. The commands of `wherry store`, in `wherry.cli.store`, use
these modules:

    read_only_directory.py     opens a member's directory for reading only
    inspection.py              finds what log and snapshots hold, and what is wrong (verify)
    wal_dump.py                describes records, commands and snapshots in words (dump)
    snapshot_file.py           saves and reads snapshot files (snapshot save, snapshot status)
    offline_state_copy.py      copies the state of a stopped member (wherry backup)
    data_directory_builder.py  writes a new member's directory from a state (snapshot restore)
    recovery.py                makes a cluster of one from the survivors (recover)
    rejoin.py                  prepares another member to join that cluster (rejoin)
    old_cluster.py             checks whether the cluster to be replaced still has a quorum

The tools only read a member's directory, except `recover` and `rejoin`, which put a new one in its
place and keep the old one beside it.

A member's own process uses `diverged_directory.py`, which sets aside a directory whose history is
not its cluster's, and `revision_jump.py`, with which a sole voter starts.
"""
