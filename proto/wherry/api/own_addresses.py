"""The record of the Gateways and IngressClasses that have, or had, an address of their own. Pure.

A router forwards to an address, whoever has it. So the record outlives its objects: the ingress
controller writes it, and never puts a recorded name on the shared address; the load balancer reads it,
and gives a name its former address.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import msgspec

RECORD_NAME: Final = "wherry-ingress-addresses"
RECORD_KEY: Final = f"kube-system/{RECORD_NAME}"
"""The ConfigMap, with a key for each Service's name."""
OWNER_ANNOTATION: Final = "wherry.io/address-of"
"""Marks a Service that must not get the nodes' addresses; the value is as `Gateway/home/internal`."""


class AddressRecord(msgspec.Struct, frozen=True, omit_defaults=True):
    """The last address of an object, when its name was first seen, and since when it is deleted."""

    address: str = ""
    since_s: float = 0
    deleted_s: float = 0

    def precedes(self, other: "AddressRecord") -> bool:
        """Tell whether this object was deleted before the name of `other` first appeared."""
        return 0 < self.deleted_s < other.since_s


def parse_records(data: Mapping[str, str]) -> dict[str, AddressRecord]:
    """Parse the ConfigMap's `data`; a key whose value is unreadable still counts."""
    found = dict.fromkeys(data, AddressRecord())
    for name, text in data.items():
        with suppress(msgspec.DecodeError):
            found[name] = msgspec.json.decode(text, type=AddressRecord)
    return found
