"""Operator's tools: inspect a member's files, back up, restore, recover.

    read_only_directory.py     a member's directory, opened for reading only
    inspection.py              what log and snapshots hold, and what is wrong with them   (verify)
    wal_dump.py                records, commands and snapshots in words                   (dump)
    snapshot_file.py           snapshot files: save, status                               (snapshot ...)
    offline_state_copy.py      a copy of a stopped member's state                         (wherry backup)
    data_directory_builder.py  a new member's directory out of a state                    (snapshot restore)
    recovery.py                a cluster of one out of the survivors                      (recover)
    rejoin.py                  a place in that cluster for those who lost theirs          (rejoin)
    command.py, recover_command.py, rejoin_command.py: the subcommands of `wherry store`;
    `snapshot restore` is in cli/maintain/store.py

Nothing here runs in a member. The tools only read a member's directory, except `recover` and
`rejoin`, which put a new one in its place and keep the old one beside it.
"""
