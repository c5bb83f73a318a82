"""Why a pod fits no node, and the smallest change that would help.

Begin with `verdicts.py`, which asks every plugin about every node. `rejection_details.py` looks up
the facts behind a rejection, and proposes a change for each. `pod_node_changes.py` defines those
changes. `minimal_change_search.py` simulates them, and finds the smallest ones that make the pod
schedulable.
"""
