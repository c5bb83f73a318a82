"""The API server's process: listeners, objects of a new cluster, choice of the store, metrics.

Begin with `server.py`, which starts and stops the caches, the registry and the two listeners.

What the server is made from:

    stores                 opens the store that `--store` names
    access_flags           the flags for authentication
    service_account_flags  the flags for ServiceAccount tokens
    shared_port            shares the HTTPS port between REST and gRPC
    in_process             the API for a component that runs in the same process

The objects that the server maintains:

    bootstrap                         the objects of a new cluster, and the masters' addresses
    bootstrap_roles                   the default roles and bindings
    dns_endpoint                      the EndpointSlice of the Service kube-dns
    san_publisher                     the names in this server's certificate
    own_fields, field_manager_repair  make the server the field manager of its objects

`space_monitor.py` reports a store that takes no writes for lack of space. `retired_credentials.py`
keeps the listeners closed while the server holds a retired credential.
"""
