"""Decides which load balancer IPs this node may announce: those whose traffic it can serve.

A proxy that restarts while every master is dead takes them from a file. The file counts for one
boot only: after a reboot the node's own endpoints are gone, and the other nodes know better.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

import msgspec

from wherry.api.families import IPV4
from wherry.api.load_balancer import EXCLUDE_LABEL, POOL_ADDRESS, origin_of
from wherry.api.objects import Service
from wherry.host.file import AtomicFile
from wherry.host.netns_thread import HostError
from wherry.proxy.address import parse_addresses
from wherry.proxy.proxy import Proxy

log = logging.getLogger(__name__)
SETTLE_S: Final = 0.1


class CandidateIpTracker:
    """Computes the load balancer IPs that this node can serve, from the caches of `proxy`.

    `stand_for` is called with the IPs whenever they change.
    """

    def __init__(
        self,
        node: str,
        proxy: Proxy,
        stand_for: Callable[[list[str]], None],
        checkpoint: AtomicFile,
        boot_id: str,
    ) -> None:
        self._node = node
        self._proxy = proxy
        self._stand_for = stand_for
        self._checkpoint = checkpoint
        self._boot_id = boot_id
        self._wake = asyncio.Event()
        proxy.services.add_index("origin", lambda s: filter(None, [origin_of(s)]))
        for informer in (proxy.services, proxy.slices, proxy.nodes):
            informer.add_listener(self._on_change)

    async def run(self) -> None:
        """Report the servable load balancer IPs at each change and save them, until cancelled."""
        current = self._load_checkpoint()
        self._stand_for(current)
        await self._proxy.synced.wait()
        while True:
            self._wake.clear()
            if (addresses := sorted(set(self._servable_addresses()))) != current:
                current = addresses
                self._stand_for(current)
                await asyncio.to_thread(self._save, current)
            await asyncio.sleep(SETTLE_S)
            await self._wake.wait()

    def _on_change(self, _old: object, _new: object) -> None:
        self._wake.set()

    def _servable_addresses(self) -> Iterator[str]:
        node = self._proxy.nodes.get(self._node)
        if node is None or EXCLUDE_LABEL in node.metadata.labels:
            return
        for service in self._proxy.services.by_index("origin", POOL_ADDRESS):
            if service.spec.type == "LoadBalancer" and self._can_serve(service):
                ingress = service.status.load_balancer.ingress
                yield from parse_addresses((each.ip for each in ingress), IPV4)

    def _can_serve(self, service: Service) -> bool:
        return service.spec.external_traffic_policy != "Local" or any(
            endpoint.node_name == self._node and endpoint.conditions.ready is not False
            for each in self._proxy.slices.by_index("service", service.metadata.key)
            if each.ports  # a pod without the named port is listed, and gets no traffic
            for endpoint in each.endpoints
        )

    def _load_checkpoint(self) -> list[str]:
        with suppress(msgspec.DecodeError):
            saved = msgspec.json.decode(self._checkpoint.load() or b"{}", type=dict[str, list[str]])
            return saved.get(self._boot_id, [])
        return []

    def _save(self, addresses: list[str]) -> None:
        try:
            self._checkpoint.save(msgspec.json.encode({self._boot_id: addresses}))
        except HostError as error:
            log.warning("load balancer addresses not saved: %s", error)
