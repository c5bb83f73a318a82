"""Graceful node shutdown: the agent delays a shutdown or reboot until it has stopped its pods.

Begin with `graceful.py`, which stops ordinary pods first and critical pods after them. It uses
`logind.py` to hold systemd-logind's inhibitor lock and to learn that a shutdown has begun.
"""
