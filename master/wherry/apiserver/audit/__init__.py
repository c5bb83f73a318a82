"""The audit log: `policy` selects requests, `event` describes them, `file` writes and rotates."""
