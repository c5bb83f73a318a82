"""etcd's v3 gRPC API: a server for clients such as etcdctl, and a client for a real etcd.

For the server, begin with `server.py`. Each of etcd's services has a module; read `kv.py` first.

    kv, watch, lease      the services for keys, watches and leases
    lock, election        the services for locks and elections
    cluster_service       the service that lists and changes members
    maintenance           the Maintenance service
    service               what all services share: admission, headers and errors
    messages              converts etcd's messages to and from the store's types
    local_client          the client by which the services reach their own member

For the client, begin with `client.py`, which implements `Store` on a real etcd cluster.

    endpoints             keeps a channel to each member, and chooses the current one
    credentials           reads the client's TLS files, and explains a failed handshake
    client_messages       converts the store's types to and from etcd's messages
    client_watch          runs a watch on one member
    large_transaction     fits a large transaction into etcd's limit on operations
    cluster_identity_key  the key that says whose objects an etcd holds, and how revisions count
"""
