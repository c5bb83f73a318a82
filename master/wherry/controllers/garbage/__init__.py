"""Deletes objects that have lost their owner, their namespace or their node."""
