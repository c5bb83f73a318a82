"""Snapshots that a running member saves, on request or on a schedule."""
