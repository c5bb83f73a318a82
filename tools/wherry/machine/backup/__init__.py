"""Saves a master to an archive, and restores one from any source.

Begin with `archive.py`, the file that holds a backup; `archive_metadata.py` has its table of
contents, and `archive_key.py` the key that encrypts it.

`save.py` writes that file. It takes the keys, tokens and settings from `file_collection.py`, and
containerd's settings from `runtime_settings.py`. `shares.py` notices a share that is not mounted.

`steps.py` lists the steps of a restore. `source.py` reads the state to go back to, `prepare.py`
compares it with the present without changing anything, and `restore.py` writes it. They use:

    restore_plan         decides which files are written, and the store's first revision
    old_masters          asks whether the old cluster still has a quorum
    encryption           the keys for encryption at rest, of the backup and of the present
    retired_credentials  keeps the present credentials where those of the backup were retired
    etcd_restore         restores the objects into an etcd

`last_backup.py` records the last backup for `wherry status`. `last_restore.py` records the files
that restores have created, for `wherry uninstall --purge`.
"""
