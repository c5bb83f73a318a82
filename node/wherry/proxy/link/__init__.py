"""The gateway of linked clusters (ADR 131). The proxy imports it only while the add-on is on.

gateway.py    follows the ClusterLinks that name this node, and reports
render.py     what enters and leaves a tunnel, as nftables rules
session.py    one tunnel: finds the peer, and exchanges the lists of exports
wireguard.py  the devices
"""
