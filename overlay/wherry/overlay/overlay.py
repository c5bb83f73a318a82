r"""The overlay component: holds this node's lease, and keeps the host as the leases demand.

    leases, config, node --informers--> what is wanted --plan--> kernel, iptables, CNI file
                        \--allocate--> own lease, renewed each hour

Two loops share one view of the world (`lease_cache.py`). `LeaseHolder` makes sure that the API
server has our lease; `_program_loop` makes sure that the host has what the leases say: after every
change, when the kernel reports one, and every `resync_s`, reading the actual tables back each time.
What was known last is kept in a file: a host that boots while every master is dead programs itself
from it, and nothing is taken away until an API server has answered. `Prober` then tries whether
packets really arrive. Problems go to the log, and to Events about the Node.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from random import Random

import msgspec

from wherry.api import kinds
from wherry.api.clock import Clock
from wherry.api.errors import (
    ConfigError,
    ConflictError,
    NotFoundError,
    StatusError,
    UnavailableError,
)
from wherry.client.api import Api
from wherry.client.backoff import Backoff
from wherry.client.events import EventRecorder
from wherry.host.file import AtomicFile
from wherry.host.iptables import Iptables, ensure_chains
from wherry.host.netlink import HostEvents
from wherry.host.netns_thread import HostError
from wherry.overlay.diff import diff
from wherry.overlay.kernel import Kernel
from wherry.overlay.lease import parse_lease_name
from wherry.overlay.lease_cache import (
    LeaseCheckpoint,
    OverlayConfig,
    OverlayInformers,
    find_underlays,
    network_from_config,
    wait_for_event,
)
from wherry.overlay.lease_holder import LeaseHolder
from wherry.overlay.network import WIREGUARD
from wherry.overlay.node_condition import network_available_patch
from wherry.overlay.plan import (
    CNI_FILE,
    OWNED_CHAINS,
    HostNetworkPlan,
    delegates_to_overlay,
    plan_host_network,
    preferred_cni_file,
    with_chained_plugins,
)
from wherry.overlay.probe import PacketSender, ProbeFinding, Prober
from wherry.overlay.rtnetlink import RefusedEntryError
from wherry.overlay.wireguard_key import load_or_create_key_pair
from wherry.process.failure_log import FailureLogger

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class OverlayFiles:
    """The files that the overlay reads and writes on a node.

    Attributes:
        state: The checkpoint.
        cni: The CNI conflist that containerd reads.
        subnet_env: The subnet.env in flannel's format.
        key: The private key for WireGuard.
        cni_configs: Returns the text of each file in the directory of `cni`, by its name.
    """

    state: AtomicFile
    cni: AtomicFile
    subnet_env: AtomicFile
    key: AtomicFile
    cni_configs: Callable[[], Mapping[str, str]] = dict


async def program_host(
    wanted: HostNetworkPlan, kernel: Kernel, iptables: Mapping[int, Iptables]
) -> None:
    """Give the host the plan's devices, tables and rules; `iptables` is keyed by IP version.

    Raises:
        RefusedEntryError: everything is done but the entries for some peers.
        HostError: the host refused another step.
    """
    refused = None
    await kernel.ensure_tunnels([f.tunnel for f in wanted.families if f.tunnel is not None])
    await kernel.ensure_bridge(wanted.bridge)
    for family in wanted.families:
        await kernel.enable_forwarding(family.underlay)
        await ensure_chains(iptables[family.subnet.version], family.rules, owned=OWNED_CHAINS)
        if ops := diff(family.tables, await kernel.read(family.underlay, family.tunnel)):
            log.info("kernel entries: %d changes", len(ops))
            try:
                await kernel.apply(ops, family.underlay, family.tunnel)
            except RefusedEntryError as error:
                refused = error
    if refused:
        raise refused


class Overlay:
    """Holds one node's subnet lease, and programs its devices and routes from all leases."""

    def __init__(
        self,
        config: OverlayConfig,
        api: Api,
        kernel: Kernel,
        iptables: Mapping[int, Iptables],
        packets: PacketSender,
        files: OverlayFiles,
        events: HostEvents,
        clock: Clock,
        rng: Random,
    ) -> None:
        self._config = config
        self._api = api
        self._clock = clock
        self._kernel = kernel
        self._iptables = iptables
        self._files = files
        self._events = events
        self._rng = rng
        self._programmed = False
        self._problem = ""
        self._refused: set[str] = set()
        self._cni_used = CNI_FILE
        self._other_pod_cidr = ""
        self._recorder = EventRecorder(api, clock, "overlay", config.node, rng=rng)
        self._prober = Prober(packets, self._report_finding)
        self._program_wake = asyncio.Event()
        self._condition_wake = asyncio.Event()
        self._views = OverlayInformers(api, config.node, rng, self._on_change)
        self._memory = LeaseCheckpoint(files.state, self._program_wake.set)
        self._holder = LeaseHolder(
            config, api, kernel, files.key, self._views, self._memory, clock, rng
        )

    def not_ready_reason(self) -> str | None:
        """Return why this node's pod network is not ready; None once the host is programmed."""
        if self._programmed:
            return None
        return self._problem or self._holder.problem or "no subnet lease applied yet"

    async def run(self) -> None:
        """Hold the lease and keep the host programmed, until cancelled."""
        self._memory.load_checkpoint()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._views.run(), name="overlay-views")
            tasks.create_task(self._holder.run(), name="overlay-hold")
            tasks.create_task(self._program_loop(), name="overlay-program")
            tasks.create_task(self._condition_loop(), name="overlay-condition")
            tasks.create_task(self._watch_host(), name="overlay-host")
            tasks.create_task(self._prober.run(), name="overlay-probe")
            tasks.create_task(self._recorder.run(), name="overlay-events")

    def _on_change(self) -> None:
        self._holder.wake()
        self._program_wake.set()

    async def _condition_loop(self) -> None:
        """Set the Node's NetworkUnavailable to False after each pass that has set up the host."""
        failures = FailureLogger(log, "the condition NetworkUnavailable is written again")
        while True:
            await self._condition_wake.wait()
            self._condition_wake.clear()
            node = self._views.nodes.get(self._config.node)
            if node is None or not (patch := network_available_patch(node, self._clock.now())):
                continue
            body = msgspec.json.encode(patch)
            try:
                await self._api.patch(kinds.NODE, self._config.node, body, subresource="status")
                failures.record_success()
            except (ConflictError, NotFoundError):
                continue  # the change of the Node causes another pass
            except (StatusError, UnavailableError) as error:
                failures.record_failure(f"condition NetworkUnavailable not written: {error}")

    # -- the host ----------------------------------------------------------------

    async def _watch_host(self) -> None:
        while True:
            await self._events.wait_for_change()
            self._program_wake.set()

    async def _program_loop(self) -> None:
        backoff = Backoff(self._rng, first_s=1.0, most_s=self._config.resync_s)
        while True:
            wait_s = self._config.resync_s
            self._program_wake.clear()
            try:
                if await self._program_once():
                    await asyncio.sleep(self._config.settle_s)
                backoff.reset()
            except (HostError, ConfigError) as error:
                wait_s = backoff.next_s()
                self._problem = str(error)
                self._report_finding(
                    ProbeFinding("PodNetworkFailed", f"host not configured: {error}")
                )
            await wait_for_event(self._program_wake, wait_s)

    async def _program_once(self) -> bool:
        """Configure the host from the known leases; return False while this node has none."""
        network = network_from_config(self._memory.known.config, self._config.backend)
        own = self._memory.known.own
        if network is None or not own:
            return False
        underlays = await find_underlays(network, self._config, self._kernel)
        leases = self._memory.leases(self._views)
        private_key = (
            load_or_create_key_pair(self._files.key)[0] if network.backend.type == WIREGUARD else ""
        )
        wanted = plan_host_network(
            network, parse_lease_name(own), leases, underlays, self._config.options, private_key
        )
        self._report_plan_problems(wanted)
        self._report_other_pod_cidr(str(wanted.families[0].subnet))
        try:
            await program_host(wanted, self._kernel, self._iptables)
        except RefusedEntryError:
            self._write_cni_files(
                wanted
            )  # one peer's bad lease must not keep every new node NotReady
            raise
        self._write_cni_files(wanted)
        return True

    def _write_cni_files(self, wanted: HostNetworkPlan) -> None:
        _save_if_changed(self._files.subnet_env, wanted.subnet_env)
        _save_if_changed(self._files.cni, with_chained_plugins(wanted.cni, self._files.cni.load()))
        self._programmed = True
        self._condition_wake.set()
        self._prober.update_paths(wanted)

    def _report_plan_problems(self, wanted: HostNetworkPlan) -> None:
        """Report refused leases and a foreign CNI configuration, each only once.

        A refused lease is logged without an Event, because every node sees the same lease.
        """
        for message in sorted(set(wanted.refused) - self._refused):
            log.error("%s", message)
        self._refused = set(wanted.refused)
        configs = self._files.cni_configs()
        used = preferred_cni_file(configs)
        if used not in (CNI_FILE, self._cni_used) and not delegates_to_overlay(configs[used]):
            message = (
                f"containerd uses the CNI configuration {used!r} instead of {CNI_FILE}: unless "
                "it delegates to ours, pods get addresses that other nodes cannot reach; "
                "remove that file, or switch Wherry's pod network off with --disable overlay"
            )
            self._report_finding(ProbeFinding("ForeignCNIConfig", message))
        self._cni_used = used

    def _report_other_pod_cidr(self, leased: str) -> None:
        """Report once that the Node's podCIDR is not the subnet from which its pods get
        addresses.
        """
        node = self._views.nodes.get(self._config.node)
        other = node.spec.pod_cidr if node and node.spec.pod_cidr != leased else ""
        if other not in ("", self._other_pod_cidr):
            message = (
                f"pods get addresses from {leased}, but the Node's podCIDR is {other}, which "
                "another network plug-in would use: drain the node, delete the Node, and restart "
                "Wherry on it"
            )
            self._report_finding(ProbeFinding("PodCIDRMismatch", message))
        self._other_pod_cidr = other

    def _report_finding(self, finding: ProbeFinding) -> None:
        level = logging.INFO if finding.type == "Normal" else logging.WARNING
        log.log(level, "%s", finding.message)
        # `kubectl describe node` looks for events whose uid is the node's name, as the kubelet's.
        node = {"kind": "Node", "name": self._config.node, "uid": self._config.node}
        self._recorder.event(node, finding.type, finding.reason, finding.message)


def _save_if_changed(file: AtomicFile, data: bytes) -> None:
    if file.load() != data:
        file.save(data)
