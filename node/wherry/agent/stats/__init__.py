"""The resource usage of the node and its pods, measured on request for the server and eviction."""
