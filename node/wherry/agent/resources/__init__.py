"""The node's resources: the machine's capacity, what is allocatable, cgroups and devices.

Begin with `allocatable.py`, which computes what the node offers to pods and checks that a new pod
fits.

    machine_info  reads the machine's size, from which the capacity is computed
    own_cgroup    reads the limits of the container, if the node itself runs in one
    cgroups/      enforces the requests and limits of pods
    devices/      gives the devices of device plugins to containers
    dra/          prepares the ResourceClaims of dynamic resource allocation
"""
