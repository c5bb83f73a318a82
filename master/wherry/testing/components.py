"""API server, scheduler, controllers and hollow nodes in one event loop.

They are wired as `wherry up` wires its processes (`machine/plan.py`), with the same users and
certificates. What differs: the store is in memory, nobody is elected, components call the API server
without a wire, and the two listeners (REST, and the agents' for logs and usage) are run by the
caller, who closes them before a fork.
"""

from collections.abc import Callable, Coroutine
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import SystemRandom
from typing import Any, Final, cast

from wherry.agent.hollow_fleet import FleetConfig, HollowFleet
from wherry.agent.node.objects import NodeIdentity
from wherry.agent.runtime.hollow.rules import KIT_RULES
from wherry.agent.server.routes import listen
from wherry.api import kinds
from wherry.api.conditions import find
from wherry.api.errors import UnavailableError
from wherry.api.objects import Node
from wherry.api.objects.view import Decoder
from wherry.apiserver.access.authentication.tokens import TokenConfig
from wherry.apiserver.aggregation.front_proxy import FrontProxyFlags
from wherry.apiserver.registry.config import RegistryConfig
from wherry.apiserver.registry.registry import Registry
from wherry.apiserver.serving.access_flags import AccessFlags, set_up
from wherry.apiserver.serving.bootstrap import Bootstrap, BootstrapConfig
from wherry.apiserver.serving.server import ApiServer, ServerConfig
from wherry.apiserver.tunnel.agent import AgentAddress, TlsDialer
from wherry.apiserver.verbs import User, Verbs
from wherry.client.api import Api
from wherry.controllers.component import ControllerManager
from wherry.controllers.config import ControllerManagerConfig
from wherry.http import HttpServer, Limits
from wherry.http.client import Connection
from wherry.kinds.catalogue import BUILT_IN
from wherry.pki.node import HOLLOW_NODES, NODES
from wherry.pki.tls import client_context, server_context
from wherry.scheduler.component import Scheduler, SchedulerConfig
from wherry.store.memory import MemoryStore
from wherry.testing.credentials import LOOPBACK, Pki
from wherry.testing.front import Front, RealTimeWatches
from wherry.testing.loop import REAL, ClusterLoop, ListenerClock
from wherry.testing.webhooks import LocalOutbound

Spawn = Callable[[Coroutine[Any, Any, None]], object]
START_S: Final = 60.0
"""The most of the cluster's time that a start may take; it is skipped, not waited for."""
_STEP_S: Final = 0.05
_FOR_EVER_S: Final = 1e9
_LIMITS: Final = Limits(handshake_s=_FOR_EVER_S, goodbye_s=0.01, drain_s=0.1)
"""asyncio times a handshake by the loop's clock, which skips. A drain only precedes a fork."""
_decode_node = Decoder(Node)


class Components:
    """See the module.

    Args:
        loop: The running loop.
        directory: Gets the certificates.
        nodes: How many hollow nodes.
        intercept: Wraps the verbs of REST clients.
    """

    def __init__(
        self, loop: ClusterLoop, directory: Path, nodes: int, intercept: Callable[[Verbs], Verbs]
    ) -> None:
        self._loop = loop
        self._rng = rng = SystemRandom()  # it has no state that forks would share
        self._nodes = tuple(NodeIdentity(f"node-{number}", LOOPBACK) for number in range(nodes))
        self.pki = pki = Pki(directory)
        ca = pki.ca.certificate.decode()
        store = MemoryStore(loop)
        self.registry = registry = Registry(
            store,
            clock=loop,
            rng=rng,
            config=RegistryConfig(root_ca=ca, tokens=TokenConfig(pki.token_key)),
            outbound=partial(LocalOutbound, loop),
            token_clock=REAL,
        )
        self.outbound = cast("LocalOutbound", registry.outbound)
        serving, to_agents = pki.files("apiserver"), pki.files("apiserver-kubelet-client")
        self._gate = set_up(AccessFlags(), registry, store, ca_file=serving.ca, clock=REAL, rng=rng)
        proxy = pki.front_proxy
        self._server = server = ApiServer(
            ServerConfig(
                serving,
                to_agents,
                bind_address=LOOPBACK,
                limits=_LIMITS,
                front_proxy=FrontProxyFlags(
                    proxy_client_cert_file=proxy.cert,
                    proxy_client_key_file=proxy.key,
                    requestheader_client_ca_file=proxy.ca,
                    requestheader_allowed_names="front-proxy-client",
                ),
                fairness=True,
            ),
            store,
            registry,
            self._gate,
            clock=ListenerClock(loop),
            bootstrap=Bootstrap(registry, store, BootstrapConfig(LOOPBACK), rng=rng).run,
            dialer=self,
            rng=rng,
            intercept=lambda verbs: cast("Verbs", RealTimeWatches(intercept(verbs), loop)),
        )
        self._dialer = TlsDialer(partial(client_context, to_agents, check_hostname=False))
        self.rest = server.http
        self.rest.handler = self.front = Front(self.rest.handler, self._gate, loop)
        self.fleet: HollowFleet | None = None
        self.listeners: list[HttpServer] = [self.rest]

    def _api_of(self, user: str, *groups: str) -> Api:
        return self._server.in_process(User(user, (*groups, "system:authenticated")))

    def _controller_api(self, account: str) -> Api:
        """Return a client that impersonates a ServiceAccount, which changes no field manager."""
        groups = ("system:serviceaccounts", "system:serviceaccounts:kube-system")
        user = User(account, (*groups, "system:authenticated"))
        return self._server.in_process(user, "kube-controller-manager")

    async def dial(self, address: AgentAddress) -> Connection:
        """Connect to an agent. The port in its Node is nominal: each fork has another."""
        return await self._dialer.dial(
            replace(address, host=LOOPBACK, port=self.listeners[-1].port)
        )

    async def start(self, spawn: Spawn) -> None:
        """Start everything, and return when pods can be scheduled."""
        loop, rng, pki = self._loop, self._rng, self.pki
        spawn(self._server.run(listen=False))
        spawn(self._gate.run())
        await self._until("the API server", lambda: self._server.ready)
        manager = ControllerManager(
            ControllerManagerConfig(
                "kit",
                leader_elect=False,
                root_ca=pki.ca.certificate.decode(),
                token_key=pki.token_key.decode(),
                signing_ca=pki.ca,
            ),
            self._api_of("system:kube-controller-manager"),
            clock=loop,
            rng=rng,
            acting_as=self._controller_api,
        )
        spawn(manager.run())
        api = self._api_of("system:kube-scheduler")
        spawn(Scheduler(SchedulerConfig("kit", leader_elect=False), api, clock=loop, rng=rng).run())
        if self._nodes:
            api = self._api_of(HOLLOW_NODES, NODES)
            self.fleet = fleet = HollowFleet(
                FleetConfig(self._nodes, rules=KIT_RULES), api, loop, rng
            )
            spawn(fleet.run())
            tls = server_context(pki.files("hollow"), require_client=False)
            agents = list(fleet.agents.values())
            self.listeners.append(listen(agents, api, loop, host=LOOPBACK, port=0, tls=tls))
        await self._until("the controllers", lambda: manager.not_ready() is None)
        await self._until("the nodes", self._schedulable)
        await loop.advance(1.0)  # for the controllers' first objects, which no fork should repeat

    def _schedulable(self) -> bool:
        cache = self.registry.caches[BUILT_IN[kinds.NODE]]
        nodes = [_decode_node(entry.object) for entry in cache.scan()]
        ready = [find(node.status.conditions, "Ready") for node in nodes if not node.spec.taints]
        return sum(one is not None and one.status == "True" for one in ready) == len(self._nodes)

    async def _until(self, what: str, condition: Callable[[], bool]) -> None:
        while not condition():
            if self._loop.ahead_s > START_S:
                raise UnavailableError(f"{what} did not start")
            await self._loop.advance(_STEP_S)
