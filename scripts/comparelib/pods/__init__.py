"""Runs generated pods on Wherry's agent and on a real kubelet, and compares what users see.

Begin with `__main__.py`, which runs the pods and reports the differences. `generate.py` makes the
random pods. `outcome.py` reduces a pod's status and Events to what must be equal on both sides.
"""
