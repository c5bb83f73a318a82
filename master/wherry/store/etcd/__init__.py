"""etcd's v3 gRPC API: a server for clients such as etcdctl, and a client for a real etcd."""
