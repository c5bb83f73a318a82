"""Deletes objects that have lost their owner, their namespace or their node.

Begin with `collector.py`, the garbage collector, which finds the dependents of an owner in
`owner_graph.py`. Two more controllers work independently of it. `namespace.py` empties a
terminating namespace and then deletes it. `podgc.py` deletes orphaned pods, and finished pods
beyond a threshold.
"""
