"""How the cluster works: the masters, the way of a write, of a packet, and of calls in the mesh."""
