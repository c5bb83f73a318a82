"""Gives a backup or an export the files of several volumes as they were at one moment (ADR 221).

Begin with `capture.py`, which has the steps, and the proof that their result is of one moment.

    survey         walks a volume, and tells when each directory last changed
    plan           decides which directories are read in place, and which are copied
    local_copy     keeps a copy of a volume on the node up to date, in passes
    freezer        finds the cgroups of pods, and pauses them
    freezer_guard  the process that freezes these cgroups, and thaws them whatever the agent does
"""
