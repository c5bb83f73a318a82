"""One machine of a cluster: its data directory, its certificates and its processes."""
