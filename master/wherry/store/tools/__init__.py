"""Operator's tools: inspect a member's files, copy its state, and build a directory from a state.

Begin with `inspection.py`. `wherry store`, `wherry backup` and `wherry restore` use these modules:

    read_only_directory.py     opens a member's directory for reading only
    inspection.py              finds what log and snapshots hold, and what is wrong (verify)
    wal_dump.py                describes records, commands and snapshots in words (dump)
    snapshot_file.py           saves and reads snapshot files (snapshot save, snapshot status)
    data_directory_builder.py  writes a new member's directory from a state (wherry restore)
    old_cluster.py             checks whether the cluster to be replaced still has a quorum

A member's own process uses `diverged_directory.py`, which sets aside a directory whose history is
not its cluster's, and `revision_jump.py`, with which a sole voter starts.
"""
