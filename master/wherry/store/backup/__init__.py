"""Snapshots that a running member saves, on request or on a schedule.

Begin with `stream.py`, which produces the bytes of a snapshot while writes go on. `saver.py` writes
them to a directory and deletes old snapshots. `schedule.py` decides when a snapshot is due and
which ones are kept, and `flags.py` has the flags for that.
"""
