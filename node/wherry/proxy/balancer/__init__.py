"""Announces the addresses of the load balancer's pool by ARP, each from one node.

Begin with `election.py`, the state machine that elects the node which answers for an address.

    component         assembles the announcer, as a task of `wherry proxy`
    announceable_ips  decides which addresses this node can serve, and so may announce
    announcer         runs an election for each of them, on each interface in its subnet
    arp, arp_socket   the format of ARP packets, and the socket that sends and receives them

`floating.py` uses the same election for the floating address of the API servers, and
`silent_holder.py` leaves that address to a holder that is only busy.
"""
