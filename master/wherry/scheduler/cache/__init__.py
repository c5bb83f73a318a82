"""The scheduler's picture of the cluster: nodes, their pods, and assumed changes."""
