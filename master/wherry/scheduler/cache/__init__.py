"""The scheduler's picture of the cluster: nodes, their pods, and assumed changes.

Begin with `cache.py`, whose `SchedulerCache` holds that picture. The other modules are its parts:

    node_info   a node with its pods and their sums, and a pod with its requests
    resource    requests and capacities in whole units
    node_set    sets of nodes as bitmaps
    assumed     volumes, devices and their claims, with the changes that the scheduler has assumed

`nomination.py` tracks the pods that wait for the victims of their preemption to end.
"""
