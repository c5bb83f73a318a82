"""The cgroups of pods and of their QoS classes.

Begin with `hierarchy.py`, which shows the tree of cgroups and sizes those above the pods.
`resource_conversion.py` converts requests and limits to cgroup values. `cgroupfs.py` creates the
cgroups and writes those values, on cgroup v1 and v2. Where the runtime leaves cgroups to systemd,
it asks for a slice through `systemd.py` instead.
"""
