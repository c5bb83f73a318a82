"""The leases and settings that a node knows: from the API server, or from its file."""

import asyncio
import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from random import Random

import msgspec

from wherry.api import kinds
from wherry.api.objects import Node
from wherry.client.api import Api
from wherry.client.informer import Informer
from wherry.host.file import AtomicFile
from wherry.host.netns_thread import HostError
from wherry.overlay.devices import Underlay
from wherry.overlay.kernel import Kernel
from wherry.overlay.lease import SubnetLease
from wherry.overlay.network import NetworkConfig, PodNetwork, parse_network
from wherry.overlay.plan import HostOptions

log = logging.getLogger(__name__)
CONFIG_NAME = "config"


@dataclass(frozen=True, slots=True)
class OverlayConfig:
    """Flags of `wherry overlay`.

    Attributes:
        node: Our node's name.
        interface: The underlay; "" for the one with `public_ip`, or of the default route.
        public_ip: Our address on the underlay; "" for the interface's first.
        public_ipv6: The same for IPv6.
        backend: Overrides the network configuration's Backend.Type; must be the same everywhere.
        options: The flags that affect the CNI configuration and iptables rules.
        resync_s: How often the host is read back and repaired.
        settle_s: Least time between two passes over the host.
    """

    node: str
    interface: str = ""
    public_ip: str = ""
    public_ipv6: str = ""
    backend: str = ""
    options: HostOptions = field(default_factory=HostOptions)
    resync_s: float = 30.0
    settle_s: float = 0.5


class OverlayInformers:
    """The overlay's informers for NetworkConfig, SubnetLeases and its own Node.

    `changed` is called after each change of any of these objects.
    """

    def __init__(self, api: Api, node: str, rng: Random, changed: Callable[[], None]) -> None:
        self.configs = Informer(
            api,
            kinds.NETWORK_CONFIG,
            NetworkConfig,
            fields=f"metadata.name={CONFIG_NAME}",
            rng=rng,
        )
        self.leases = Informer(api, kinds.SUBNET_LEASE, SubnetLease, rng=rng)
        self.nodes = Informer(api, kinds.NODE, Node, fields=f"metadata.name={node}", rng=rng)
        self._all = (self.configs, self.leases, self.nodes)
        for informer in self._all:
            informer.add_listener(lambda _old, _new: changed())

    async def run(self) -> None:
        """Run the overlay's three informers until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for informer in self._all:
                tasks.create_task(informer.run(), name=f"overlay-{informer.kind.plural}")

    async def wait_synced(self) -> None:
        """Wait until all the overlay's informers have completed their first list."""
        for informer in self._all:
            await informer.synced.wait()


class CheckpointData(msgspec.Struct, frozen=True):
    """The content of the overlay's checkpoint file; `node_uid` is "" until the Node was seen."""

    config: NetworkConfig | None = None
    own: str = ""
    node_uid: str = ""
    leases: list[SubnetLease] = []


class LeaseCheckpoint:
    """The overlay's checkpoint of leases and NetworkConfig, for starting without masters.

    Args:
        file: The checkpoint file.
        changed: Called when `known` has changed.
    """

    def __init__(self, file: AtomicFile, changed: Callable[[], None]) -> None:
        self.known = self._saved = CheckpointData()
        self._file = file
        self._changed = changed

    def load_checkpoint(self) -> None:
        """Load the checkpoint file into `known`; an undecodable file counts as missing."""
        raw = self._file.load()
        if raw is None:
            return
        try:
            self.known = self._saved = msgspec.json.decode(raw, type=CheckpointData)
        except msgspec.DecodeError as error:
            log.warning("last known state cannot be read: %s", error)
            return
        log.info(
            "loaded %d cached leases; this node's is %s", len(self.known.leases), self.known.own
        )
        self._changed()

    def save_checkpoint(self, views: OverlayInformers, own: SubnetLease, node: Node | None) -> None:
        """Checkpoint the name of this node's lease, the NetworkConfig and the Node's uid."""
        self._update_and_save(
            msgspec.structs.replace(
                self.known,
                config=views.configs.get(CONFIG_NAME),
                own=own.metadata.name,
                node_uid=node.metadata.uid if node else self.known.node_uid,
            )
        )

    def leases(self, views: OverlayInformers) -> Sequence[SubnetLease]:
        """Return all SubnetLeases: the informer's once it has synced, else the checkpoint's.

        New leases are saved before they are used.
        """
        if views.leases.synced.is_set():
            told = sorted(views.leases.values(), key=lambda lease: lease.metadata.name)
            self._update_and_save(msgspec.structs.replace(self.known, leases=told))
        return self.known.leases

    def _update_and_save(self, known: CheckpointData) -> None:
        if known != self.known:
            self.known = known
            self._changed()
        if known != self._saved:
            try:
                self._file.save(msgspec.json.encode(known))
                self._saved = known
            except HostError as error:  # the host is programmed nevertheless
                log.warning("last known state not saved: %s", error)


def network_from_config(config: NetworkConfig | None, backend: str) -> PodNetwork | None:
    """Parse `config`, with `backend` overriding its backend type; None without a config.

    Raises:
        ConfigError: the configuration cannot be used.
    """
    if config is None:
        return None
    if backend:
        chosen = msgspec.structs.replace(config.backend, type=backend)
        config = msgspec.structs.replace(config, backend=chosen)
    return parse_network(config)


async def find_underlays(
    network: PodNetwork, config: OverlayConfig, kernel: Kernel
) -> list[Underlay]:
    """Return the underlay of each family; IPv6 uses IPv4's interface unless its address is
    given.
    """
    found = [await kernel.find_underlay(config.interface, config.public_ip)]
    if len(network.ranges) > 1:
        interface = config.interface if config.public_ipv6 else found[0].interface
        found.append(await kernel.find_underlay(interface, config.public_ipv6, 6))
    return found


async def wait_for_event(event: asyncio.Event, timeout_s: float) -> None:
    """Wait until `event` is set or `timeout_s` seconds have passed."""
    try:
        async with asyncio.timeout(timeout_s):
            await event.wait()
    except TimeoutError:
        return
