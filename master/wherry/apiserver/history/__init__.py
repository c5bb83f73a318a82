"""The history: every change of an object, with its time and user, in an SQLite file on each master.

    store --watch, every few seconds--> recorder --> database <-- reader <-- rest/history_raft_routes.py

`recorded_keys` decides what is recorded, `version_blocks` packs and encrypts versions, and
`difference` names the fields that a change touched. Ordinary API requests never wait for the
history (ADR 127).
"""
