"""Types and annotations for volume backups and moves, shared by agents, controllers and CLI.

Each module describes one agreement between those components. Read `claim_hold.py` first.

    claim_hold       keeps a PVC's pods stopped while its volume is moved
    kept             the files that a node keeps of deleted volumes, and how they are restored
    superseded       keeps a volume from going back to a directory that it has left
    old_directories  tells which of a node's directories no PersistentVolume uses
    backup           the kind BackupTask, and the annotations of the backup add-on
    host_paths       finds the data in hostPath volumes, which no backup has
    rehearsal        marks a cluster that was restored as a rehearsal
"""
