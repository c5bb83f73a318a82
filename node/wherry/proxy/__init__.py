"""The proxy: Services as rules of iptables or nftables.

Begin with `service_port.py`, which turns a Service and its EndpointSlices into one value for each
port. `proxy.py` watches the API and passes those values to a `Proxier` (`proxier.py`), which
`iptables/` and `nftables/` implement. The other modules each add one feature to that path, such as
clearing stale conntrack entries.

`command.py` builds the process from flags, and `modes.py` creates the `Proxier` of the chosen mode.
Three packages run beside the Service rules in that process:

    policy/    enforces NetworkPolicies
    balancer/  announces the addresses of load balancers by ARP
    link/      is the gateway to linked clusters
"""
