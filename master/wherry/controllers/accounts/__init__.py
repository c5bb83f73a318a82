"""Controllers for ServiceAccounts, their tokens, bootstrap tokens and aggregated ClusterRoles.

Each module is a controller that works independently of the others. Read
`namespace_default_objects.py` first, which keeps the default ServiceAccount and the ConfigMap
`kube-root-ca.crt` in every namespace.
"""
