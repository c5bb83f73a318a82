"""Device plugins, which offer a node's hardware to containers.

Begin with `registry.py`, which tracks the plugins and the devices that they list. `allocator.py`
gives those devices to containers, each device to one pod at a time.
"""
