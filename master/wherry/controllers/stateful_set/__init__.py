"""The StatefulSet controller, which runs pods that have stable names and their own PVCs.

Begin with `controller.py`, which decides the order in which pods are created, replaced and deleted.
`pod.py` gives each pod its name, its labels and its PVCs.
"""
