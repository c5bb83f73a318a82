"""Deletion of what has lost its owner, its namespace or its node."""
