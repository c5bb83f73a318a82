"""A cluster whose store is an etcd that its owner runs (ADR 160).

flags.py                `--datastore-endpoint` and its files
etcd_key_copy.py        Wherry's own keys in etcd, and copying all others into it or out of it
startup_store_check.py  the checks before a master's start
master_registration.py  the list of masters
move.py                 `wherry datastore move`
move_follower.py        a master's part in a move
health.py               what `wherry status` asks etcd
"""
