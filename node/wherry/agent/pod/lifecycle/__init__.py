"""The decisions about one pod: which containers start, restart, are resized and stop.

Begin with `sync_types.py`, which has the input and the output, and go on to `sync.py`, which turns
one into the other. It asks the other modules:

    state        whether the pod is initialized, or has to end
    restart      whether and when a container that has ended restarts
    resize       which containers get new resources
    termination  the order and the deadline in which containers stop

`resize_queue.py` orders the resizes of all pods of the node.
"""
