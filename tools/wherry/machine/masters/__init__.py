"""The list of masters, and this machine's membership in their store.

Begin with `membership.py`, which decides the steps by which a machine becomes a voting member of
the store. Go on to `learner_promotion.py`, which takes those steps.

    cluster_file    the format of `cluster.yaml`: the masters, and the flags that they share
    address_files   the files of a data directory that list the masters
    remote_stores   sends requests to the stores of the other masters
    peer_check      asks those stores whether they still belong to this cluster
    node_label      labels the Node of a master as control-plane
    former_masters  the masters of the cluster that a restored master has left
    replaced_stores sets a store aside, as `store.replaced-N`
    leave           removes this master from the members, for `wherry uninstall`
    skipped_release refuses an upgrade that would run beside a release before the last one
"""
