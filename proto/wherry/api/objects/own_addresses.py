"""The record of the Gateways and IngressClasses that have, or had, an address of their own. Pure.

A router forwards to an address, whoever has it. So the record outlives its objects: the ingress
controller writes it, and never puts a recorded name on the shared address; the load balancer reads
it, and gives a name its former address.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import msgspec

RECORD_NAME: Final = "wherry-ingress-addresses"
RECORD_KEY: Final = f"kube-system/{RECORD_NAME}"
"""The ConfigMap, with a key for each Service's name."""
OWNER_ANNOTATION: Final = "wherry.io/address-of"
"""Marks a Service that must not get the nodes' addresses; the value is as
`Gateway/home/internal`.
"""
HOLDERS_ANNOTATION: Final = "wherry.io/shared-address-of"
"""On the ConfigMap: who has the shared address unasked, as `Gateway/home/external`; "" is nobody.

It is no key of the data, because 0.6.0 takes each of those for the name of a Service.
"""
_MAX_LIFETIMES: Final = 8


class AddressRecord(msgspec.Struct, frozen=True, omit_defaults=True):
    """The last address of a name, and the lifetimes of the objects that have had that name.

    `since_s` and `deleted_s` are those of the latest object. `earlier` has both times for each
    object before it.
    """

    address: str = ""
    since_s: float = 0
    deleted_s: float = 0
    earlier: tuple[tuple[float, float], ...] = ()

    def recreated(self, now_s: float) -> "AddressRecord":
        """Return the record with a new lifetime; beyond a bound, the oldest ones count as one."""
        earlier = self.lifetimes()
        if len(earlier) > _MAX_LIFETIMES:
            earlier = ((earlier[0][0], earlier[1][1]), *earlier[2:])
        return AddressRecord(self.address, now_s, 0, earlier)

    def has_coexisted(self, other: "AddressRecord") -> bool:
        """Tell whether objects of the two names have ever existed at the same time."""
        return any(
            begin <= other_end and other_begin <= end
            for begin, end in self.lifetimes()
            for other_begin, other_end in other.lifetimes()
        )

    def lifetimes(self) -> tuple[tuple[float, float], ...]:
        """Return begin and end of each object of this name."""
        return (*self.earlier, (self.since_s, self.deleted_s or float("inf")))


def parse_records(data: Mapping[str, str]) -> dict[str, AddressRecord]:
    """Parse the ConfigMap's `data`; a key whose value is unreadable still counts."""
    found = dict.fromkeys(data, AddressRecord())
    for name, text in data.items():
        with suppress(msgspec.DecodeError):
            found[name] = msgspec.json.decode(text, type=AddressRecord)
    return found


def parse_holders(annotations: Mapping[str, str]) -> list[str] | None:
    """Return the names in the ConfigMap's `HOLDERS_ANNOTATION`; None if nothing is decided yet."""
    text = annotations.get(HOLDERS_ANNOTATION)
    return None if text is None else [name for name in text.split() if "/" in name]
