"""The view of a ServiceCIDR: a range of cluster IPs for each IP family. Pure."""

from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Final

from wherry.api.families import IpNetwork
from wherry.api.objects.meta import Condition, ObjectMeta
from wherry.api.objects.view import View

DEFAULT_SERVICE_CIDR: Final = "kubernetes"
"""The one that shows the API server's `--service-cluster-ip-range`."""


class ServiceCIDRSpec(View, frozen=True, kw_only=True):
    """`.spec` of a ServiceCIDR."""

    cidrs: list[str] = []


class ServiceCIDRStatus(View, frozen=True, kw_only=True):
    """`.status` of a ServiceCIDR."""

    conditions: list[Condition] = []


class ServiceCIDR(View, frozen=True, kw_only=True):
    """A ServiceCIDR."""

    metadata: ObjectMeta = ObjectMeta()
    spec: ServiceCIDRSpec = ServiceCIDRSpec()
    status: ServiceCIDRStatus = ServiceCIDRStatus()

    @property
    def is_default(self) -> bool:
        """Whether it only shows the ranges of the API server's flag."""
        return self.metadata.name == DEFAULT_SERVICE_CIDR

    @property
    def usable(self) -> bool:
        """Whether new Services may get its addresses; that needs no controller manager."""
        ready = all(c.status == "True" for c in self.status.conditions if c.type == "Ready")
        return ready and not self.metadata.deleting

    @property
    def networks(self) -> list[IpNetwork]:
        """The ranges; one that an earlier release stored without validation is left out."""
        found = []
        for cidr in self.spec.cidrs:
            with suppress(ValueError):
                found.append(ip_network(cidr))
        return found


def offers(network: IpNetwork, address: str) -> bool:
    """Tell whether a Service may have the address: not a range's first, nor IPv4's broadcast."""
    ip = ip_address(address)
    return ip in network and ip != network[0] and (ip.version == 6 or ip != network[-1])
