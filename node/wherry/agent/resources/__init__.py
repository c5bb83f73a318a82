"""The node's resources: the machine's capacity, what is allocatable, cgroups and devices."""
