"""The plan of every command that goes back: the restores, a rollback and a purge.

A plan compares two states: the cluster as it is, and as the command would leave it. Begin with
`plan_inputs.py`, which defines such a state, and go on to `consequences.py`, which compares two.

    current_state      reads the present state, as far as it can be read
    store_state        reads a store into a state, and writes revocations into a store
    stateful_features  what a step back does to each setting, add-on and key of Wherry's own
    operator_status    finds the custom objects whose status differs, and those that keep theirs
    kept_addresses     keeps the record of who has which address of the ingress
    kept_volumes       names the kept volumes on this machine
    revocations        the writes that keep removed users out of a restored store
    plan_format        formats a plan and its refusals as text

Each command builds its two states in a module of its own: `rollback.py`, `purge.py` and
`../backup/prepare.py`.
"""
