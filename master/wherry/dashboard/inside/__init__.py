"""Dashboard pages on how the cluster works: masters, a write's effects, packets and mesh calls."""
