"""The volume drivers that are built into the agent, one for each kind of volume.

Each driver extends `BuiltInDriver` in `base.py`. Read `empty_dir.py` first; `host_path.py`,
`local.py`, `nfs.py` and `projected.py` have the same form.

Two modules are not drivers. `local_path.py` is the node's part of the local-path provisioner, whose
volumes `local.py` sets up. `local_path_survey.py` compares the directories of those volumes with
the PersistentVolumes, and repairs the differences that a restore of the store has caused.
"""
