"""Joining a cluster by a token, as a node or as a master.

Begin with `join_entry_point.py`, which checks the request and then calls `node.py` or `master.py`.
Each of these two lists its steps at the top. So does `again.py`, for a master that has run before.

    join_token      the format of a token
    new_token       creates a token that expires
    standing_token  keeps one that works in `join.token`
    token_files     takes the join token of earlier releases out of `tokens.csv`
    rest_client     calls a master's REST port
    cluster_info    reads the ConfigMap from which a joining machine learns the CA
    master_files    encrypts the files that all masters share, for a joining master
    name_check      refuses the name of another node that is Ready
    own_cluster     refuses a machine that has founded a cluster of its own
"""
