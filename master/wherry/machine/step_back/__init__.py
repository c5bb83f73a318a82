"""The plan of every command that goes back: the restores, a rollback and a purge.

state.py          the inputs: a cluster as it is, or as a command would leave it
features.py       what a step back does to each setting, add-on and key of Wherry's own
plan.py           compares two states
revocations.py    the writes that keep removed users out of a restored store
report.py         a plan and its refusals as text
stores.py         reads a store into a state, and writes revocations into one
current_state.py  reads the present, as far as it can be read
snapshot.py, rollback.py, purge.py, ../backup/prepare.py: the two states of each command
"""
