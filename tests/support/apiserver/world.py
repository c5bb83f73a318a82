"""A whole API server on loopback over a store in memory, for integration tests."""

import asyncio
import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

from prometheus_client import CollectorRegistry

from support.apiserver.open_gate import OpenGate
from support.pki.certificates import TestPki
from wherry.api.clock import Clock
from wherry.apiserver.access.gate import AuthGate
from wherry.apiserver.aggregation.front_proxy import FrontProxyFlags
from wherry.apiserver.audit.log import AuditLog
from wherry.apiserver.metrics import RequestMetrics
from wherry.apiserver.registry.config import RegistryConfig
from wherry.apiserver.registry.registry import Registry
from wherry.apiserver.serving.server import ApiServer, ServerConfig
from wherry.client.clock import SystemClock
from wherry.client.credentials import StaticCredentials
from wherry.client.kubeconfig import ClientConfig
from wherry.http import Limits
from wherry.pki.tls import TlsFiles
from wherry.store.kv import Store
from wherry.store.memory import MemoryStore


@dataclass
class Running:
    """A server that runs, and how to reach it."""

    server: ApiServer
    registry: Registry
    gate: OpenGate
    pki: TestPki
    admin: TlsFiles

    @property
    def url(self) -> str:
        return f"https://127.0.0.1:{self.server.http.port}"

    @property
    def client_config(self) -> ClientConfig:
        """The administrator's, for `RestApi`."""
        admin = StaticCredentials(certificate=self.admin.cert, key=self.admin.key)
        return ClientConfig(self.url, self.admin.ca, admin)

    @property
    def grpc_address(self) -> str:
        return f"127.0.0.1:{self.server.grpc.port}"


@asynccontextmanager
async def running_apiserver(
    pki: TestPki,
    *,
    store: Store | None = None,
    secure_port: int = 0,
    grpc_port: int = 0,
    limits: Limits | None = None,
    registry_config: RegistryConfig | None = None,
    dialer: Any = None,
    front_proxy: FrontProxyFlags | None = None,
    clock: Clock | None = None,
    access: Callable[[Registry], AuthGate] | None = None,
    audit: AuditLog | None = None,
    fairness: bool = False,
    counted: CollectorRegistry | None = None,
) -> AsyncIterator[Running]:
    """Run a server until the block ends; it is ready when the block begins.

    Its gate is an `OpenGate`, unless `access` makes another.
    """
    clock = clock or SystemClock()
    store = store or MemoryStore(clock)
    registry = Registry(store, clock=clock, rng=random.Random(1), config=registry_config)
    tls = pki.files("kube-apiserver", server=True)
    gate = OpenGate()
    server = ApiServer(
        ServerConfig(
            tls=tls,
            agent_tls=tls,
            bind_address="127.0.0.1",
            secure_port=secure_port,
            grpc_port=grpc_port,
            front_proxy=front_proxy or FrontProxyFlags(),
            limits=limits or Limits(drain_s=2),
            fairness=fairness,
        ),
        store,
        registry,
        access(registry) if access is not None else gate,
        clock=clock,
        dialer=dialer,
        audit=audit,
        metrics=RequestMetrics(counted or CollectorRegistry()),
    )
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(server.run())
        async with asyncio.timeout(60):
            await server.http.listening.wait()
            await server.grpc.listening.wait()
            await registry.synced.wait()
            while not server.is_ready:  # a probe, no event
                await asyncio.sleep(0.01)
        try:
            yield Running(server, registry, gate, pki, pki.admin())
        finally:
            task.cancel()
