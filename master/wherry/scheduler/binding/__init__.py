"""The writes that follow a decision: bindings, conditions and evictions.

Begin with `binder.py`, which has the requests that bind a pod, mark it unschedulable, or evict it.
`reporter.py` uses them to report a decision in the pod's status and to evict the victims of a
preemption.

Some plugins must write to volumes or ResourceClaims before the binding. They describe those writes
with the types in `pre_bind_writes.py`, and `pre_binder.py` performs them.
"""
