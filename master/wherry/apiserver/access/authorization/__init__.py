"""Authorization: the Node authorizer, RBAC and the default roles.

Begin with `authorizer.py`, which asks the Node authorizer and RBAC in turn.

    node            the Node authorizer: an agent reads only what its node's pods refer to
    node_graph      finds the objects that belong to a node, by way of `pod_references`
    rbac            an index of roles and bindings, and the decisions made from it
    rule            which requests one PolicyRule allows
    grant_time      since when RBAC has allowed a request
    decision_cache  caches RBAC's results
    default_roles   the roles and bindings of every cluster; Kubernetes' own roles are in `roles/`
"""
