"""Nodes that stop answering, and the eviction of their pods."""
