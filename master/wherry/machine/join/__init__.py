"""Joining a cluster by a token, as a node or as a master."""
