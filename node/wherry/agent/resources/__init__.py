"""What the node offers and its pods get: allocatable resources, cgroups and devices."""
