"""A pod's spec: the agent's views of it, its requests and limits, its environment variables.

A view is a typed class with the fields of an API object that the agent reads. Begin with
`views.py`, which has the views of Pods, ConfigMaps and Secrets. Parts of a pod's view are in
`lifecycle_views.py`, `security_views.py` and `volume_views.py`.

Two modules compute from these views. `resources.py` sums a pod's requests and limits, and finds its
QoS class. `environment.py` builds a container's environment variables and its command line.
"""
