"""The port on which the cluster's DNS really listens. Pure.

Port 53 of the host belongs to its owner: a socket on 10.96.0.10:53 would exclude dnsmasq or Pi-hole on
0.0.0.0:53. The dns process therefore redirects 10.96.0.10:53 to this port of the same address.
NetworkPolicies are enforced after that translation, so the proxy must know the port, too.
"""

from typing import Final

DNS_PORT: Final = 53
REDIRECTED_PORT: Final = 10253
