"""Disaster recovery: the recovery file, and restoring a cluster from it (docs/restore.md).

Begin with `file.py`, which defines the recovery file: a cluster's backup location and passwords.

While the cluster runs:

    setup                writes the recovery file, and gives the cluster its backup location
    backup_secrets       reads and writes the Secrets of the backup add-on
    master_archive_hook  writes a master's archive for that add-on

In a restore (`../backup/steps.py`):

    location        fetches the masters' archive
    rehearsal       changes the archive so that the restored cluster can run beside the original
    volume_restore  the running cluster gets its volumes back
"""
