"""Static pods, which run from files of the node with or without a master.

Begin with `pods.py`, which reads the directory and passes a pod for each file to the agent's
workers. `manifest.py` converts one file to one pod. `mirror.py` keeps a mirror pod in the API for
each static pod, so that kubectl and the scheduler see it.
"""
