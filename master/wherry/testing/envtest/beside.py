"""Controllers, and perhaps the scheduler and hollow nodes, in the API server's process.

The parts are those of `wherry.testing.components`, in real time. envtest keeps the keys of its
authorities to itself, so the nodes' port and certificate requests have an authority of their own.
"""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from wherry.agent.hollow_fleet import FleetConfig, HollowFleet
from wherry.agent.node.objects import NodeIdentity
from wherry.agent.runtime.hollow.rules import KIT_RULES
from wherry.agent.server.routes import listen
from wherry.api.kinds import NODE
from wherry.api.objects import Node
from wherry.apiserver.serving.server import ApiServer
from wherry.apiserver.tunnel.agent import AgentAddress, TlsDialer
from wherry.apiserver.verbs import User
from wherry.client.api import Api
from wherry.controllers.component import ControllerManager
from wherry.controllers.config import ControllerManagerConfig
from wherry.http import HttpServer
from wherry.http.client import Connection
from wherry.pki.node import HOLLOW_NODES, NODES
from wherry.pki.tls import client_context, server_context
from wherry.process.run import Runtime
from wherry.scheduler.component import Scheduler, SchedulerConfig
from wherry.testing.credentials import LOOPBACK, Pki

GC: Final = (
    "garbage-collector-controller",
    "namespace-controller",
    # Admission gives claims and volumes a finalizer, which would keep their namespace for ever.
    "persistentvolume-protection-controller",
    "persistentvolumeclaim-protection-controller",
)
_STEP_S: Final = 0.01


class Beside:
    """See the module. It is also the API server's `Dialer`.

    Args:
        directory: Gets the nodes' certificates.
        runtime: Of this process.
        nodes: How many hollow nodes; None runs only the controllers of `GC`.
        root_ca: What pods are to trust, PEM.
        token_key: Signs the tokens in Secrets, PEM.
    """

    def __init__(
        self, directory: Path, runtime: Runtime, nodes: int | None, *, root_ca: str, token_key: str
    ) -> None:
        self._runtime = runtime
        self._nodes = nodes
        self._pki = pki = Pki(directory)
        to_agents = pki.files("apiserver-kubelet-client")
        self._dialer = TlsDialer(partial(client_context, to_agents, check_hostname=False))
        self._agents: HttpServer | None = None
        self._config = ControllerManagerConfig(
            "envtest",
            GC if nodes is None else ("*",),
            leader_elect=False,
            root_ca=root_ca,
            token_key=token_key,
            signing_ca=pki.ca,
        )

    async def dial(self, address: AgentAddress) -> Connection:
        """Connect to the hollow nodes, whose Nodes name a nominal port."""
        port = self._agents.port if self._agents else 0
        return await self._dialer.dial(replace(address, host=LOOPBACK, port=port))

    async def start(self, server: ApiServer, tasks: asyncio.TaskGroup) -> None:
        """Start the parts in `tasks`, and return when they work."""
        clock, rng = self._runtime.clock, self._runtime.rng
        api_of: Callable[..., Api] = partial(_api_of, server)
        api = api_of("system:kube-controller-manager")
        manager = ControllerManager(self._config, api, clock=clock, rng=rng, acting_as=api_of)
        tasks.create_task(manager.run())
        if self._nodes is not None:
            config = SchedulerConfig("envtest", leader_elect=False)
            scheduler = Scheduler(config, api_of("system:kube-scheduler"), clock=clock, rng=rng)
            tasks.create_task(scheduler.run())
        if self._nodes:
            nodes = tuple(NodeIdentity(f"node-{number}", LOOPBACK) for number in range(self._nodes))
            own = api_of(HOLLOW_NODES, NODES)
            fleet = HollowFleet(FleetConfig(nodes, rules=KIT_RULES), own, clock, rng)
            tls = server_context(self._pki.files("hollow"), require_client=False)
            agents = list(fleet.agents.values())
            self._agents = listen(agents, own, clock, host=LOOPBACK, port=0, tls=tls)
            tasks.create_task(fleet.run())
            tasks.create_task(self._agents.run())
        while manager.not_ready() or await _schedulable(api) < (self._nodes or 0):  # noqa: ASYNC110
            await asyncio.sleep(_STEP_S)


def _api_of(server: ApiServer, user: str, *groups: str) -> Api:
    if user.startswith("system:serviceaccount:"):
        groups = ("system:serviceaccounts", "system:serviceaccounts:kube-system")
    return server.in_process(User(user, (*groups, "system:authenticated")))


async def _schedulable(api: Api) -> int:
    """Count the nodes that have lost the taint with which each begins."""
    nodes = (msgspec.json.decode(raw, type=Node) for raw in (await api.list(NODE)).items)
    return sum(not node.spec.taints for node in nodes)
