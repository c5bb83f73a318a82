"""The plan of every command that goes back: the restores, a rollback and a purge.

plan_inputs.py        the inputs: a cluster as it is, or as a command would leave it
stateful_features.py  what a step back does to each setting, add-on and key of Wherry's own
consequences.py       compares two states
revocations.py        the writes that keep removed users out of a restored store
plan_format.py        a plan and its refusals as text
store_state.py        reads a store into a state, and writes revocations into one
current_state.py      reads the present, as far as it can be read
snapshot_restore_plan.py, rollback.py, purge.py, ../backup/prepare.py: the two states of each
command
"""
