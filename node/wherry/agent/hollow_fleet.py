"""Many hollow nodes in one process, which share informers, writers and the server.

    one pods informer -> by nodeName -> the node's Agent -> its HollowRuntime
    one nodes informer (pod subnets), one heartbeat scheduler, one status writer

Tests pass in runtimes that outlive the agents, as containerd does.
"""

import asyncio
import ipaddress
import ssl
import zlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Protocol

from wherry.agent.node.agent import Agent, AgentConfig, AgentDependencies
from wherry.agent.node.heartbeat import HeartbeatScheduler
from wherry.agent.node.node_and_lease import NodeIdentity
from wherry.agent.plugins.events import Event
from wherry.agent.pod.checkpoint import NoCheckpoint
from wherry.agent.pod.configmap_secret_cache import ReferenceCache
from wherry.agent.pod.hollow_rules import RuleBasedPodHost
from wherry.agent.pod.runtime_config import NodePodSettings
from wherry.agent.pod.status.writer import StatusWriter
from wherry.agent.probe.runner import HollowProbeRunner
from wherry.agent.resources.allocatable import machine_capacity
from wherry.agent.resources.machine_info import HollowMachine
from wherry.agent.runtime.hollow.load import SharedLoad
from wherry.agent.runtime.hollow.rules import HollowRule
from wherry.agent.runtime.hollow.runtime import HollowRuntime
from wherry.agent.server.kept_volumes import KeptVolumeHandler
from wherry.agent.server.routes import create_server
from wherry.agent.spec.views import Pod
from wherry.agent.storage.drivers.local_path import LocalPathDirectories, Reclaimer
from wherry.agent.storage.drivers.local_path_survey import DirectorySurvey
from wherry.agent.storage.kept.flags import DEFAULT_KEEP_S
from wherry.agent.storage.kept.volumes import KeptVolumes
from wherry.agent.storage.lost_volumes import KnownMountPoints, LostVolumeGuard
from wherry.agent.storage.mark_writer import MarkWriter
from wherry.agent.storage.moved_directories import MovedDirectories
from wherry.agent.storage.volume_io_threads import VolumeThreads
from wherry.api.clock import Clock
from wherry.api.kinds import NODE, POD
from wherry.api.objects import Node
from wherry.client.api import Api
from wherry.client.events import EventRecorder
from wherry.client.informer import Informer


@dataclass(frozen=True, slots=True)
class FleetConfig:
    """Settings of a fleet of hollow (simulated) nodes.

    `quiet` drops the Normal events of pods; without `tls` no server starts.
    `gather_s`: how long a status waits for a newer one before it is written.
    With `local_path_dir`, each node has a folder there. Its pods write nothing, but what somebody
    puts at a volume's path is kept and erased as on a real node.
    """

    nodes: tuple[NodeIdentity, ...]
    quiet: bool = True
    gather_s: float = 0.1
    host: str = "127.0.0.1"
    port: int = 10250
    tls: ssl.SSLContext | None = None
    allowed_unsafe_sysctls: tuple[str, ...] = ()
    rules: tuple[HollowRule, ...] = ()
    local_path_dir: Path | None = None
    keep_deleted_s: float = DEFAULT_KEEP_S


class HollowFleet:
    """The hollow nodes of `wherry agent --runtime hollow`.

    Args:
        config: The nodes.
        api: The API server.
        clock: Time.
        rng: The random source.
        runtimes: Runtimes by node name that exist already; the others are made.
    """

    def __init__(
        self,
        config: FleetConfig,
        api: Api,
        clock: Clock,
        rng: Random,
        runtimes: Mapping[str, HollowRuntime] | None = None,
    ) -> None:
        names = [n.name for n in config.nodes]
        only = names[0] if len(names) == 1 else ""
        self._pods = Informer(
            api, POD, Pod, fields=f"spec.nodeName={only}" if only else "spec.nodeName!=", rng=rng
        )
        self._nodes = Informer(
            api, NODE, Node, fields=f"metadata.name={only}" if only else "", rng=rng
        )
        self._statuses = StatusWriter(
            api, rng, gather_s=config.gather_s, writers=min(4 * len(names), 128)
        )
        self._recorder = EventRecorder(api, clock, "kubelet", only or "hollow", rng=rng)
        self.runtimes = dict(runtimes or {})
        self.agents: dict[str, Agent] = {}
        """The agents of the nodes that are running, by node name."""
        self._new_agent: dict[str, Callable[[], Agent]] = {}
        self._tasks = asyncio.TaskGroup()
        self._running: dict[str, asyncio.Task[None]] = {}
        machine = HollowMachine()
        offer = machine_capacity(machine.info(), {"memory": 100 << 20})
        settings = NodePodSettings(
            log_root="/var/log/pods",
            node_memory_bytes=machine.info().memory_bytes,
            allocatable=offer.size,
            allowed_unsafe_sysctls=config.allowed_unsafe_sysctls,
            refreshes_volumes=False,
        )
        load = SharedLoad()
        self.rules = config.rules
        self._references = ReferenceCache(api, NoCheckpoint(), rng, self._references_changed)
        self.guards = _volume_guards(config, api, self._recorder.event, clock, rng)
        """By node, if the nodes have directories for volumes."""
        self._directories = {name: each.survey.directories for name, each in self.guards.items()}
        host = RuleBasedPodHost(api, self._references, lambda: self.rules, self.guards)
        for number, identity in enumerate(map(self._with_directory, config.nodes)):
            runtime = self.runtimes.setdefault(
                identity.name,
                HollowRuntime(
                    clock,
                    name=identity.name,
                    pod_cidr=_default_pod_cidr(names[0], number),
                    load=load,
                ),
            )
            parts = AgentDependencies(
                runtime=runtime,
                host=host,
                probes=HollowProbeRunner(clock, lambda: self.rules),
                machine=machine,
                offer=lambda: offer,
                checkpoint=NoCheckpoint(),
                statuses=self._statuses,
                event=_filtering_recorder(self._recorder.event)
                if config.quiet
                else self._recorder.event,
            )
            agent_config = AgentConfig(_with_fake_addresses(identity, names[0], number), settings)
            view = _PodsOfNode(self._pods, identity.name)
            new_agent = partial(Agent, agent_config, api, clock, rng, parts, view, self._nodes)
            self._new_agent[identity.name] = new_agent
            self.agents[identity.name] = new_agent()
        self._pods.add_index("node", lambda p: (p.spec.node_name,))
        self._pods.add_listener(self._pod_changed)
        self._nodes.add_listener(self._node_changed)
        self._reclaimer = Reclaimer(api, self._nodes, names, self._directories, rng)
        self._mark_writer = MarkWriter(api, self._nodes, self.guards)
        self._pods.add_relist_listener(self._statuses.pod_relisted)
        self._nodes.add_relist_listener(self._node_relisted)
        self._heartbeats = HeartbeatScheduler([a.heartbeat for a in self.agents.values()], rng)
        agents = list(self.agents.values())
        kept = {n: KeptVolumeHandler(api, each) for n, each in self.guards.items()}
        self.server = (
            create_server(
                agents, api, clock, host=config.host, port=config.port, tls=config.tls, kept=kept
            )
            if config.tls is not None
            else None
        )

    def _with_directory(self, node: NodeIdentity) -> NodeIdentity:
        if (directories := self._directories.get(node.name)) is None:
            return node
        return replace(node, local_path_dir=str(directories.root), keeps_volumes=True)

    def set_rules(self, rules: Sequence[HollowRule]) -> None:
        """Replace the rules that say how simulated containers behave.

        They apply to containers that start from now on; waiting pods retry at once.
        """
        self.rules = tuple(rules)
        for agent in self.agents.values():
            for worker in agent.workers():
                worker.references_changed()

    def is_stopped(self, name: str) -> bool:
        """Tell whether `name` is a node of this fleet that `stop_node` has stopped."""
        return name in self._new_agent and name not in self.agents

    async def stop_node(self, name: str) -> None:
        """Simulate a power loss of a hollow node: its containers end and its heartbeats stop.

        The API server is not told.
        """
        agent = self.agents.pop(name, None)
        if agent is None:
            return
        self._heartbeats.remove(name)
        for worker in agent.workers():
            self._statuses.forget(worker.ref.uid)
        running = self._running.pop(name)
        running.cancel()
        await asyncio.wait([running])
        self.runtimes[name].lose_power()

    def start_node(self, name: str) -> None:
        """Boot a stopped hollow node with a new agent, which finds the containers dead."""
        if self.is_stopped(name):
            agent = self.agents[name] = self._new_agent[name]()
            self._running[name] = self._tasks.create_task(agent.run(), name="Agent")
            self._heartbeats.add(agent.heartbeat)

    def _references_changed(self, uid: str) -> None:
        for agent in self.agents.values():
            agent.references_changed(uid)

    def _pod_changed(self, old: Pod | None, new: Pod | None) -> None:
        pod = new or old
        agent = self.agents.get(pod.spec.node_name) if pod is not None else None
        if agent is not None:
            agent.pod_changed(old, new)

    def _node_changed(self, _old: Node | None, new: Node | None) -> None:
        if new is not None and new.spec.pod_cidr and new.metadata.name in self.runtimes:
            self.runtimes[new.metadata.name].use_pod_cidr(new.spec.pod_cidr)

    def _node_relisted(self, node: Node) -> None:
        if agent := self.agents.get(node.metadata.name):
            agent.heartbeat.node_relisted(node)
        if guard := self.guards.get(node.metadata.name):
            guard.survey.look_again()

    def health_problem(self) -> str | None:
        """Return a health message with cause and remedy if a node's Node object was deleted.

        Only the first such node is named. Return None if there is none.
        """
        return next(
            filter(None, (a.heartbeat.health_problem() for a in self.agents.values())), None
        )

    async def run(self) -> None:
        """Run all agents, their shared informers and writers, and the server, until cancelled."""
        async with self._tasks as tasks:
            shared: tuple[_Component, ...] = (
                self._references,
                self._pods,
                self._nodes,
                self._statuses,
                self._recorder,
                self._heartbeats,
                self._reclaimer,
                self._mark_writer,
                *(each.kept for each in self._directories.values()),
                *(each.survey for each in self.guards.values()),
            )
            for component in shared:
                tasks.create_task(component.run(), name=type(component).__name__)
            for name, agent in self.agents.items():
                self._running[name] = tasks.create_task(agent.run(), name="Agent")
            if self.server is not None:
                tasks.create_task(self.server.run(), name="server")


class _Component(Protocol):
    async def run(self) -> None: ...


class _PodsOfNode:
    """One node's view of the pod informer that all hollow nodes share."""

    def __init__(self, pods: Informer[Pod], node: str) -> None:
        self._pods = pods
        self._node = node

    @property
    def synced(self) -> asyncio.Event:
        """Return the shared informer's `synced` event."""
        return self._pods.synced

    def values(self) -> list[Pod]:
        """Return the node's pods."""
        return self._pods.by_index("node", self._node)


def _volume_guards(
    config: FleetConfig, api: Api, event: Event, clock: Clock, rng: Random
) -> dict[str, LostVolumeGuard]:
    if config.local_path_dir is None:
        return {}
    root = config.local_path_dir.resolve()
    keep_s = config.keep_deleted_s
    threads = VolumeThreads()
    disks = KnownMountPoints(root / ".disks")
    guards = {}
    for node in config.nodes:
        kept = KeptVolumes(node.name, root / node.name, keep_s, event, clock, rng, threads)
        survey = DirectorySurvey(api, LocalPathDirectories(kept), None)
        moved = MovedDirectories(root / ".handles", kept.root)
        guards[node.name] = LostVolumeGuard(api, survey, disks, moved)
    return guards


def _default_pod_cidr(first: str, number: int) -> str:
    """Return a /24 pod range for hollow node `number`, for use until it has a podCIDR.

    Fleets in processes of their own count from different places, which the name of their
    first node decides, so that pods of several hollow hosts rarely share an address.
    """
    block = (zlib.crc32(first.encode()) + number // 256) % 64
    return f"10.{128 + block}.{number % 256}.0/24"


def _with_fake_addresses(node: NodeIdentity, first: str, number: int) -> NodeIdentity:
    """Give a hollow node made-up addresses if its IP is a loopback address.

    Endpoints of hostNetwork pods may not be loopback addresses. The new ones are in the benchmark
    ranges 198.18.0.0/16 and 2001:2::/48, and no component dials them. `first`, the name of the
    fleet's first node, decides where the numbering begins.
    """
    if not ipaddress.ip_address(node.ip).is_loopback:
        return node
    block, last = divmod(number, 250)
    offset = (zlib.crc32(first.encode()) + block) % 256 * 256 + last + 1
    ip, *others = (
        str(ipaddress.ip_address("2001:2::" if ":" in each else "198.18.0.0") + offset)
        for each in node.ips
    )
    return replace(node, ip=ip, additional_ips=tuple(others), agent_ip=node.ip)


def _filtering_recorder(record: Event) -> Event:
    def record_filtered(ref: dict[str, Any], type_: str, reason: str, message: str) -> None:
        if type_ == "Warning" or ref.get("kind") == "Node":
            record(ref, type_, reason, message)

    return record_filtered
