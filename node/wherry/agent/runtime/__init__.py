"""The container runtime: one interface, with containerd (`cri`) or a simulation (`hollow`) behind it."""
