"""The store's own protocol: between clients and members, and among members.

Begin with `messages.py`, which defines the protocol, and go on to `client.py` and `server.py`.

The client:

    client                implements `Store`
    choice, selector      choose the store that requests and watches use, from the stores' reports
    attempts              sends a request again, and keeps listening for the earlier answers
    channel               connects to stores, and matches answers to requests
    cluster_pin           keeps the client from using a store of another cluster
    probe, member_status  ask one store, or all members, for their status

The member:

    server                serves the API servers
    forwarding            sends a follower's requests to the leader
    peer                  carries Raft's messages between members

Below both:

    framed_connections    sends length-prefixed frames over Unix sockets and TLS
    certificate_reload    loads a renewed certificate without a restart
    peer_trust            refuses peers whose CA was removed
    shared_revision       shares the newest revision with API servers of the same machine
"""
