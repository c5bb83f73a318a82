"""Leads the API server's calls of a Service to a port of this machine.

Hollow pods have no processes, so the Service of a webhook or a conversion leads
nowhere. A forwarded Service is dialled on loopback instead. Its server is verified under the
Service's name as ever, by the cluster's authority and by the `caBundle` of the manifest, which is
often empty or a placeholder until cert-manager fills it.
"""

import base64
import binascii
import ssl
from dataclasses import replace
from random import Random

from wherry.api.errors import UnavailableError
from wherry.apiserver.registry.registry import Registry
from wherry.apiserver.tunnel.outbound import Backend, Headers, Outbound, pem_certificates, tls_of
from wherry.apiserver.tunnel.routes import Way
from wherry.testing.loop import ClusterLoop


class LocalOutbound(Outbound):
    """`Outbound` with forwarded Services, whose time-outs are real time."""

    def __init__(self, loop: ClusterLoop, registry: Registry, rng: Random) -> None:
        super().__init__(registry, rng)
        self._loop = loop
        self._ca = registry.config.root_ca
        self.ports: dict[tuple[str, str], int] = {}
        """By namespace and name of a Service."""

    async def locate(self, backend: Backend) -> tuple[Way, ssl.SSLContext]:
        """See `Outbound.locate`."""
        if backend.service not in self.ports:
            return await super().locate(backend)
        try:
            own = pem_certificates(base64.b64decode(backend.ca_bundle).decode("latin-1"))
        except binascii.Error:
            own = []
        bundle = base64.b64encode("".join((self._ca, *own)).encode()).decode()
        way = Way("127.0.0.1", self.ports[backend.service], secure=True)
        return way, tls_of(replace(backend, ca_bundle=bundle))

    async def fetch(
        self,
        backend: Backend,
        method: str,
        target: str,
        headers: Headers,
        body: bytes = b"",
        *,
        timeout_s: float,
    ) -> tuple[int, bytes]:
        """See `Outbound.fetch`."""
        with self._loop.real_time():
            try:
                return await super().fetch(
                    backend, method, target, headers, body, timeout_s=timeout_s
                )
            except UnavailableError as error:
                if backend.service is None or backend.service in self.ports:
                    raise
                remedy = (
                    f"forward({'/'.join(backend.service)!r}) leads this Service to a local port"
                )
                raise UnavailableError(f"{error}; {remedy}") from error
