"""The container runtime interface, implemented by containerd (`cri`) and in memory (`hollow`)."""
