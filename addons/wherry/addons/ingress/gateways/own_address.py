"""The own address of a Gateway or IngressClass: a Service to private ports of HAProxy. Pure.

    192.168.1.240:443 --Service wherry-ingress-----------> HAProxy's port 443
    192.168.1.241:443 --Service gateway-home-internal-…--> HAProxy's port 63071

A private port follows from a hash, and is none that another of these Services targets. So Services
and HAProxy may be updated in any order, and a port that was given up is not the next to be handed
out.
"""

import hashlib
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from wherry.addons.ingress.cluster_view import NAMESPACE, IngressClusterView
from wherry.addons.ingress.routing_table import Port
from wherry.api.kinds import Kind
from wherry.api.load_balancer import NODE_ADDRESSES, addresses_of, origin_of
from wherry.api.objects import ObjectMeta, Service
from wherry.api.objects.own_addresses import OWNER_ANNOTATION

PRIVATE_PORTS: Final = range(61000, 65536)
"""Above those that Linux takes for HAProxy's outgoing connections."""


@dataclass(slots=True)
class OwnAddress:
    """What the Service of an own address should be.

    Attributes:
        service: As it is; empty if it does not exist yet.
        requested: The IP addresses that are asked for.
        ports: By the number that clients use.
    """

    kind: Kind
    meta: ObjectMeta
    service: Service
    requested: tuple[str, ...] = ()
    labels: Mapping[str, str] = field(default_factory=dict)
    annotations: Mapping[str, str] = field(default_factory=dict)
    ports: dict[int, Port] = field(default_factory=dict)

    @property
    def name(self) -> str:
        """Return the name of the Service."""
        return service_name(self.kind, self.meta)


def service_name(kind: Kind, meta: ObjectMeta) -> str:
    """Return the name of an object's Service; the hash tells `a-b/c` from `a/b-c`."""
    owner = f"{kind.kind}/{meta.key}"
    readable = re.sub("[^a-z0-9]", "-", owner.lower())[:50]
    return f"{readable}-{hashlib.sha256(owner.encode()).hexdigest()[:12]}"


class OwnAddresses:
    """Collects the own addresses of one pass, and allocates their private ports.

    Attributes:
        services: The existing Services of own addresses, by name.
        desired: By the Service's name.
        released: The names of those whose object is now at the shared address.
        holders: Who has the shared address unasked; None until that is decided.
    """

    def __init__(self, cluster: IngressClusterView) -> None:
        self.record = cluster.address_record
        self.services = {
            each.metadata.name: each
            for each in cluster.services.values()
            if each.metadata.namespace == NAMESPACE
            and OWNER_ANNOTATION in each.metadata.annotations
        }
        self.desired: dict[str, OwnAddress] = {}
        self.released: set[str] = set()
        self.holders: tuple[str, ...] | None = None
        self._shared = cluster.own_service
        self._port_users: dict[int | str, tuple[str, int]] = {
            port.target_port or port.port: (name, port.port)
            for name, service in (*sorted(self.services.items()), ("", self._shared))
            for port in service.spec.ports
        }
        self._held = {holder: number for number, holder in self._port_users.items()}

    def is_recorded(self, kind: Kind, meta: ObjectMeta) -> bool:
        """Tell whether an object of this name has, or had, an own address."""
        name = service_name(kind, meta)
        return name in self.record.data or name in self.services

    def add(self, kind: Kind, meta: ObjectMeta) -> OwnAddress:
        """Give the object an own address, without ports so far."""
        name = service_name(kind, meta)
        self.desired[name] = OwnAddress(kind, meta, self.services.get(name, Service()))
        return self.desired[name]

    def is_separate(self, address: OwnAddress) -> bool:
        """Tell whether the Service of `address` has an address of its own, or none yet.

        That is false if a load balancer gave it the shared address or the nodes' addresses.
        """
        given = set(addresses_of(address.service))
        return origin_of(address.service) != NODE_ADDRESSES and given.isdisjoint(
            addresses_of(self._shared)
        )

    def claim_shared_port(self, number: int) -> bool:
        """Take one of HAProxy's ports for the shared address; False if it is a private one."""
        return not self._port_users.setdefault(number, ("", number))[0]

    def open_port(self, address: OwnAddress, public: Port) -> Port | None:
        """Add a port to `address`, and return it with its private number; None if none is free."""
        if public.number not in address.ports:
            number = self._private_number((address.name, public.number))
            if number is None:
                return None
            address.ports[public.number] = replace(
                public, number=number, service_port=public.number
            )
        return address.ports[public.number]

    def _private_number(self, holder: tuple[str, int]) -> int | None:
        held = self._held.get(holder)
        if isinstance(held, int) and held in PRIVATE_PORTS:
            return held
        start = int.from_bytes(hashlib.sha256(repr(holder).encode()).digest()[:4])
        for step in range(len(PRIVATE_PORTS)):
            number = PRIVATE_PORTS[(start + step) % len(PRIVATE_PORTS)]
            if self._port_users.setdefault(number, holder) == holder:
                return number
        return None
