"""The gateway of linked clusters. The proxy imports it only while the add-on is on.

Begin with `gateway.py`, which follows the ClusterLinks that name this node and reports their
status. It uses the other modules for each link:

    render.py     renders nftables rules for the traffic that enters and leaves the tunnel
    session.py    runs the tunnel: finds the peer, and exchanges the lists of exported Services
    wireguard.py  manages the tunnel's WireGuard device

Why linked clusters talk only through their tunnel: docs/adr/0131.
"""
