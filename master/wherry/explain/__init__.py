"""Explanations: why an object is as it is, and what would help."""
