"""The runtime of a real node: containerd, through the Container Runtime Interface."""
