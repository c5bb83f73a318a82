"""The files of deleted local-path volumes; `wherry.api.volumes.kept` has the protocol.

Begin with `volumes.py`, which keeps, restores and erases those files. It uses these modules:

    directory  stores the kept files and their records on the node's disk
    marks      records where the files of superseded directories have gone
    owners     records which PVC the files of each volume's directory belong to
    retention  decides which kept volumes are erased
    uptime     counts the agent's running time, so that a wrong date expires no volume early

`flags.py` has the flag `--keep-deleted-volumes`.
"""
