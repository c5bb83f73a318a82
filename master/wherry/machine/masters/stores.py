"""Requests to the stores of the other masters, with a master's certificate."""

import asyncio
from collections.abc import Sequence
from random import Random
from typing import Final, Protocol

from wherry.api.errors import UnavailableError
from wherry.machine.masters.cluster_file import ClusterFile
from wherry.machine.masters.membership import masters_of
from wherry.machine.plan import at
from wherry.pki.tls import TlsFiles, client_context
from wherry.store.members.membership import MemberInfo
from wherry.store.rpc.client import StoreClient
from wherry.store.rpc.net import Sockets

ANSWER_S: Final = 3.0
"""A running store answers within this time, even without a majority."""
AGREE_S: Final = 10.0
"""A cluster with a majority elects a leader within this time."""


class Stores(Protocol):
    """The requests of `wherry join --role master` to the running stores."""

    async def members(self, cluster: ClusterFile) -> tuple[Sequence[MemberInfo], set[str]]:
        """Return the members, and the names of those whose stores answer.

        Raises:
            UnavailableError: no store answers.
        """
        ...


class RemoteStores:
    """`Stores` over the network.

    Args:
        tls: A certificate that opens stores.
        rng: Jitter.
    """

    def __init__(self, tls: TlsFiles, *, rng: Random) -> None:
        self._tls = tls
        self._rng = rng

    async def members(self, cluster: ClusterFile) -> tuple[Sequence[MemberInfo], set[str]]:
        """See `Stores`; the list of a majority, or without one that of any store."""
        port = cluster.ports["store-rpc"]
        endpoints = [at(master.address, port) for master in cluster.masters]
        try:
            members = await self._ask(endpoints, AGREE_S, agreed=True)
        except UnavailableError:
            members = await self._ask(endpoints, ANSWER_S, agreed=False)
        hosts = masters_of(members)
        answers = await asyncio.gather(*(self._answers(at(h.address, port)) for h in hosts))
        return members, {h.name for h, there in zip(hosts, answers, strict=True) if there}

    async def _ask(
        self, endpoints: Sequence[str], timeout_s: float, *, agreed: bool
    ) -> tuple[MemberInfo, ...]:
        client = self._client(endpoints, timeout_s)
        try:
            return await client.members(serializable=not agreed)
        finally:
            await client.close()

    async def _answers(self, endpoint: str) -> bool:
        client = self._client([endpoint], ANSWER_S)
        try:
            await client.status()
        except UnavailableError:
            return False
        finally:
            await client.close()
        return True

    def _client(self, endpoints: Sequence[str], timeout_s: float) -> StoreClient:
        network = Sockets(client_tls=client_context(self._tls))
        return StoreClient(endpoints, network, self._rng, timeout_s=timeout_s)
