"""The runtime of a hollow node, which simulates containers in memory.

Begin with `runtime.py`, whose `HollowRuntime` implements `Runtime`. It uses three modules:

    images          simulates the node's images
    simulated_exit  decides how a container ends, from its pod's annotations
    load            simulates a CPU load that several pods share

Rules set the behaviour of pods without a change to their manifests. `rules.py` defines them,
`flags.py` has their flags, and `rules_file.py` reads their file again while the nodes run.
"""
