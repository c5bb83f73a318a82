"""Graceful node shutdown: the agent delays a shutdown or reboot until it has stopped its pods."""
