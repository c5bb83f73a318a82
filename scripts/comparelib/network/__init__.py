"""What `scripts/compare proxy` and `dns` share: an API server, and the count of differences.

Begin with `control_plane.py`, which starts the API server and the processes that watch its
Services. `tally.py` has the common flags, and reports the known and the unlisted differences.
"""
