"""API servers and their parts, and servers that they call."""
