"""etcd's v3 gRPC API: served for etcdctl, and spoken to a real etcd."""
