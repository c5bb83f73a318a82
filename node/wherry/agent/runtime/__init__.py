"""The container runtime interface, implemented by containerd (`cri`) and in memory (`hollow`).

Begin with `interface.py`, which defines `Runtime` and the values that it returns.

    config     the configurations of sandboxes and containers that a `Runtime` takes
    cri/       the `Runtime` of a real node, which calls containerd
    hollow/    the `Runtime` of a hollow node, which simulates containers
    cache      a pod worker's copy of what the runtime has, read again only after a change
    log_files  where containers' log files are, and their rotation
    logs       reads and follows those files
"""
