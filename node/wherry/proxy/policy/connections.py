"""Deletes the conntrack entries of an address, by the program `conntrack`.

The whole table has to be searched at each start of a pod, for which pyroute2 is too slow.
"""

import logging
import shutil
from collections.abc import Iterable
from itertools import product

from wherry.host.thread import HostError, HostThread

log = logging.getLogger(__name__)


async def forget_connections(host: HostThread, addresses: Iterable[str]) -> None:
    """Delete the conntrack entries from and to `addresses`; raise `HostError` on failure."""
    if shutil.which("conntrack") is None:
        log.warning("a new pod may inherit its address's connections: install conntrack")
        return
    for address, side in product(addresses, ("--orig-src", "--reply-src")):
        try:
            await host.run(["conntrack", "--delete", side, address])
        except HostError as error:
            if " 0 flow entries" not in str(error):
                raise
