"""What the node and its pods use: measured on request, for the server's routes and for eviction."""
