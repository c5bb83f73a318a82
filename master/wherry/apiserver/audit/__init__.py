"""The audit log: `policy` selects requests, `event` describes them, `rotated_file` writes and
rotates.
"""
