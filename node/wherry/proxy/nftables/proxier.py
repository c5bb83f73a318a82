"""Writes the rules of Service ports by `nft`, in one transaction for each pass."""

import logging
from collections.abc import Sequence

from wherry.host.nft import Nft, removal
from wherry.host.thread import HostError
from wherry.proxy.config import Facts
from wherry.proxy.nftables.render import Shared, render
from wherry.proxy.nftables.table import Table, diff, parse
from wherry.proxy.portal import Portal

log = logging.getLogger(__name__)


class NftablesProxier:
    """The `Proxier` for nftables mode.

    Shared chains that an update leaves unused stay until the next sync.
    """

    def __init__(self, nft: Nft, *, ipv6: bool = False) -> None:
        self._nft = nft
        self._table = "ip6 kube-proxy" if ipv6 else "ip kube-proxy"
        self._shared = Shared()

    async def sync(self, portals: Sequence[Portal], facts: Facts) -> None:
        """Read the nftables table back, and repair it to match all Service ports."""
        self._shared = Shared().including(portals)
        desired = render(portals, self._shared, facts)
        listing = await self._nft.read(self._table, numeric=True)
        try:
            await self._write(desired, parse(listing))
        except HostError as error:
            # The type of a map and the hook of a chain cannot be changed. Replacing the table
            # is the second choice, because it forgets the clients' affinity.
            if not listing:
                raise
            log.warning("replacing table %s, which cannot be repaired: %.300s", self._table, error)
            await self._nft.apply(removal(self._table) + diff(self._table, desired, Table()))

    async def update(self, old: Sequence[Portal], new: Sequence[Portal], facts: Facts) -> None:
        """Replace the rules of the Service ports `old` by those of `new`, writing differences."""
        before = render(old, self._shared, facts)
        self._shared = self._shared.including(new)
        await self._write(render(new, self._shared, facts), before)

    async def cleanup(self) -> bool:
        """Delete the nftables table `kube-proxy`; return whether it existed."""
        if found := await self._nft.read(self._table, elements=False):
            await self._nft.apply(removal(self._table))
        return bool(found)

    async def _write(self, desired: Table, actual: Table) -> None:
        if script := diff(self._table, desired, actual):
            await self._nft.apply(script)
