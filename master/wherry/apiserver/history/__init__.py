"""The history: every change of an object, with its time and user, in an SQLite file on each master.

    store --watch, every few seconds--> recorder --> database
    rest/history_raft_routes.py --> reader --> database

Begin with `recorder.py`, which copies the store's changes into the file, and go on to `reader.py`,
which answers questions about them. Ordinary API requests never wait for the history (ADR 127).

    database        the SQLite file; the only module that speaks SQL
    grants          finds since when a reader has held a right, before which nothing is shown
    recorded_keys   decides what is recorded
    version_blocks  packs and encrypts the versions of objects
    secret_values   keeps the values of deleted Secrets for a day, for `wherry undo`
    difference      names the fields that a change touched
    flags           the limits of the history's age and size
    trimming        chooses the namespace that loses its oldest changes when the history is full
"""
