"""The addresses around the compared node, in both IP families."""

from dataclasses import dataclass

NODE_NAME = "here"
ZONE = "near"
POD_CIDRS = "10.244.0.0/16,fd00:244::/32"


@dataclass(frozen=True)
class Family:
    """Templates of addresses; `bits` is the prefix length of the LAN and of a node's pods."""

    name: str
    bits: int
    lan_template: str
    pod_template: str
    service_template: str

    def lan(self, host: int) -> str:
        return self.lan_template.format(host)

    def pod(self, node: int, host: int) -> str:
        """Return a pod's address; node 1 is the compared one."""
        return self.pod_template.format(node, host)

    def cluster_ip(self, number: int) -> str:
        return self.service_template.format(number)

    @property
    def node(self) -> str:
        return self.lan(1)

    @property
    def held(self) -> str:
        """A second address of the node, which a load balancer may use."""
        return self.lan(200)

    @property
    def bridge(self) -> str:
        return self.pod(1, 1)


FAMILIES = (
    Family("IPv4", 24, "192.0.2.{}", "10.244.{}.{}", "10.96.1.{}"),
    Family("IPv6", 64, "2001:db8::{}", "fd00:244:{}::{}", "fd00:96::1{:03}"),
)
NODE_ADDRESSES = {each for f in FAMILIES for each in (f.node, f.held, f.bridge)}
