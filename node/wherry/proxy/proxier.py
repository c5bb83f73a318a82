"""The interface of a proxy mode."""

from collections.abc import Sequence
from typing import Protocol

from wherry.proxy.config import Facts
from wherry.proxy.portal import Portal


class Proxier(Protocol):
    """The rules of one IP family on one host. Every method raises `HostError`."""

    async def sync(self, portals: Sequence[Portal], facts: Facts) -> None:
        """Read the host's rules, and write what differs from those of all these portals."""
        ...

    async def update(self, old: Sequence[Portal], new: Sequence[Portal], facts: Facts) -> None:
        """Replace the rules of some portals, without reading.

        The call before it must have succeeded, with the same facts.
        """
        ...

    async def cleanup(self) -> bool:
        """Remove all rules of this mode; tell whether there were any."""
        ...
