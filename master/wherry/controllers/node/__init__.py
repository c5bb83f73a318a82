"""The controllers of Nodes: nodes that stop answering, the eviction of their pods, and podCIDRs.

Begin with `lifecycle.py`, which sets a node without heartbeats to NotReady and taints it.
`zones.py` limits how fast the nodes of one zone get the NoExecute taint. `taint_eviction.py` then
deletes the pods that do not tolerate that taint.

`ipam.py` works independently of these, and gives each Node a podCIDR if `--allocate-node-cidrs` is
set.
"""
