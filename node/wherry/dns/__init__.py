"""Cluster DNS, on every node.

Begin with `zone.py`, which holds the records of Services and their endpoints, and `answer.py`,
which answers a question from them. `resolver.py` decides between that zone and the upstream
servers, `message.py` is the wire format, and `listener.py` has the sockets.

The process:

    command, dns                     the flags, and the component that watches the API
    redirect, firewall               the host's rules that let queries reach the sockets
    metrics                          metrics under CoreDNS's names

Queries and replies:

    cache, upstream                  cache and forward the queries for names outside of the cluster
    reply_cache                      keeps the encoded replies for names of the cluster
    truncation                       cuts a reply to the size that its client accepts
    address                          parses and formats IP addresses

The settings that the resolver applies:

    config_map                       follows a ConfigMap, and keeps its last valid content in a file
    settings                         parses and applies the ConfigMap kube-dns
    corefile, corefile_server_block  parse and apply k3s's ConfigMap coredns-custom
"""
