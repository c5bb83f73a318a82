"""The store's size quota, and a member's behaviour when space runs out.

Begin with `space.py`, which decides when the store refuses writes and which writes go on.
`disk_space_monitor.py` looks after a member's directory: it sets the quota, and reports a lack of
space.
"""
