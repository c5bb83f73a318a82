"""`scripts/compare proxy`: kube-proxy as the oracle of `wherry proxy`, in both modes.

Begin with `command.py`, which runs the rounds. It uses these modules:

    generate           makes random Services, changes of them, and probes
    proxies            runs both proxies in both modes, each on its own copy of one node
    node               that node: a network namespace into which packets are written
    addresses, packet  the addresses around the node, and the packets of TCP and UDP flows
    judge              sends a probe through two proxies, and names the differences
"""
