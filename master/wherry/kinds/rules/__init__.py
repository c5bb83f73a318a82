"""Validation and defaulting that kinds share: names, numbers, addresses, selectors, metadata."""
