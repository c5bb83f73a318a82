"""Ends the connections that the Service `kubernetes` has led to an API server which is lost.

A watch is silent most of the time, so over HTTP/1.1 its client cannot tell a hung server from a
quiet one (ADR 20). The proxy ends the connections to an API server that is overdue
(`apiserver_absence.py`) and fails `/readyz`, while an endpoint of the Service answers. The
connections are read from conntrack each time, so a restarted proxy finds them too.
"""

import asyncio
import logging
import math
import ssl
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import cache
from http import HTTPStatus
from typing import Final

from wherry.api.clock import Clock
from wherry.api.errors import UnavailableError
from wherry.api.families import family_of
from wherry.host.netns_thread import HostError
from wherry.http.client import ClientConnection, send_request
from wherry.pki.server_trust import insecure_context
from wherry.proxy.apiserver_absence import ApiServerAbsences
from wherry.proxy.conntrack import Conntrack
from wherry.proxy.service_port import ServiceBackend, ServicePortal
from wherry.proxy.stale_conntrack import Flow

log = logging.getLogger(__name__)
SERVICE: Final = "default/kubernetes"
_PROBE_S: Final = 2.0
_AGAIN_S: Final = 3.0
_ANSWERS: Final = (HTTPStatus.OK, HTTPStatus.UNAUTHORIZED)
"""An API server with `--anonymous-auth=false` does not tell the proxy whether it is ready."""
Probe = Callable[[ServiceBackend], Awaitable[int | None]]


class LostMasterDisconnector:
    """Ends the connections to lost API servers, for the Service's address of one IP family."""

    def __init__(self, conntrack: Conntrack, probe: Probe, clock: Clock) -> None:
        self._conntrack = conntrack
        self._probe = probe
        self._clock = clock
        self._absences = ApiServerAbsences()
        self._portals: Sequence[ServicePortal] = ()
        self._changed = asyncio.Event()

    def record_ports(self, portals: Sequence[ServicePortal]) -> None:
        """Record the Service's ports, once the rules for them are in the kernel."""
        if portals != self._portals:
            self._portals = portals
            endpoints = (each for portal in portals for each in portal.cluster)
            self._absences.record_endpoints(endpoints, self._clock.monotonic())
            self._changed.set()

    async def run(self) -> None:
        """Check the connections whenever an API server becomes overdue, until cancelled."""
        checked_at = -math.inf
        again_at = math.inf
        while True:
            self._changed.clear()
            due = min(self._absences.next_due(after=checked_at) or math.inf, again_at)
            now = self._clock.monotonic()
            if now < due:
                with suppress(TimeoutError):
                    async with asyncio.timeout(None if due == math.inf else due - now):
                        await self._changed.wait()
                continue
            checked_at = now
            again_at = now + _AGAIN_S
            try:
                if await self._reset_lost_connections():
                    again_at = math.inf
            except HostError as error:
                log.warning("connections to lost API servers not closed: %s", error)

    async def _reset_lost_connections(self) -> bool:
        """End the connections to the API servers that are lost.

        Return True if no connection to an overdue API server is left.
        """
        flows: dict[ServiceBackend, list[Flow]] = {}
        for portal in self._portals:
            family = family_of(portal.cluster_ip)
            for flow in await self._conntrack.list_established(portal.port, family):
                server = ServiceBackend(flow.answered_by, flow.answered_port)
                if flow.destination == portal.cluster_ip and self._is_overdue(server):
                    flows.setdefault(server, []).append(flow)
        if not flows:
            return True
        servers = [*flows, *self._absences.present]
        status = dict(zip(servers, await asyncio.gather(*map(self._probe, servers)), strict=True))
        if not any(status.get(each) in _ANSWERS for each in self._absences.present):
            return False
        lost = [each for each in flows if status[each] != HTTPStatus.OK and self._is_overdue(each)]
        for server in lost:
            log.warning("API server %s is lost: closing %d connections", server, len(flows[server]))
            await self._conntrack.reset_connections(flows[server])
        return len(lost) == len(flows)

    def _is_overdue(self, server: ServiceBackend) -> bool:
        return self._absences.is_overdue(server, self._clock.monotonic())


async def probe_readyz(server: ServiceBackend) -> int | None:
    """Return the status code of an API server's `/readyz`; None if it does not answer in time."""
    with suppress(OSError, TimeoutError, UnavailableError):
        async with asyncio.timeout(_PROBE_S):
            connection = ClientConnection(
                *await asyncio.open_connection(*server, ssl=_insecure_tls_context())
            )
            answer = await send_request(connection, "GET", "/readyz", [("Host", str(server))])
            connection.writer.transport.abort()
            return answer.status
    return None


@cache
def _insecure_tls_context() -> ssl.SSLContext:
    """Return a context that accepts any certificate: the probe sends no credentials."""
    return insecure_context()
