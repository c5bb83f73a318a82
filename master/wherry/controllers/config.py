"""The settings of the controller manager, from its flags. Pure."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from wherry.controllers.autoscaler.controller import AutoscalerConfig
from wherry.controllers.node.ipam import PodRange
from wherry.controllers.node.lifecycle import GRACE_S, STARTUP_GRACE_S
from wherry.controllers.node.zones import EvictionRates
from wherry.controllers.volume.reclaim import RECYCLER_IMAGE
from wherry.pki.subject import KeyPair

SIGNING_S: Final = 365 * 86_400.0


@dataclass(frozen=True, slots=True)
class ControllerManagerConfig:
    """The settings of the controller manager.

    Attributes:
        identity: Unique for this incarnation of the process.
        controllers: Which controllers run, in the words of `--controllers`.
        leader_elect: Compete for the Lease; without, lead from the start.
        lease_s: Silence after which others take over.
        renew_s: How long a leader tries to renew before it stops.
        retry_s: Pause between attempts.
        masters: File with the names of all masters; a lone one renews its Lease less often.
        lock_id: See `LeaderElector`.
        manifests: Directory whose files are applied, None for none.
        manifests_masters: File with the names of the masters that have such a directory, this one
            first; None if their files are not compared.
        manifests_key: File of the key with which the files' fingerprints are made.
        node_grace_s: Silence after which a node counts as lost.
        node_startup_grace_s: The same for a node that has never posted its status.
        eviction_rates: How fast nodes that are lost may lose their pods.
        pod_ranges: Where nodes get their podCIDRs from; (): the overlay sets them.
        terminated_pod_threshold: Ended pods that may stay, 0 for any number.
        reserved_ports: Further ports that no load balancer gets on the nodes' addresses.
        reserved_addresses: Addresses that no load balancer gets, although the pool has them.
        recycler_image: Of the pod that empties a volume with the reclaim policy Recycle.
        root_ca: The authority that every namespace gets, PEM; "" for none.
        token_key: Signs the tokens in Secrets, PEM; without, such Secrets stay empty.
        signing_ca: The authority that signs nodes' certificates; without, none are.
        signing_s: The longest life of a certificate that it signs.
        csi_drivers: The sockets of CSI drivers whose Controller service it calls, by name.
        autoscaler: How HorizontalPodAutoscalers act.
    """

    identity: str
    controllers: tuple[str, ...] = ("*",)
    leader_elect: bool = True
    lease_s: float = 15.0
    renew_s: float = 10.0
    retry_s: float = 2.0
    masters: Path | None = None
    lock_id: str = ""
    manifests: Path | None = None
    manifests_masters: Path | None = None
    manifests_key: Path | None = None
    node_grace_s: float = GRACE_S
    node_startup_grace_s: float = STARTUP_GRACE_S
    eviction_rates: EvictionRates = field(default_factory=EvictionRates)
    pod_ranges: tuple[PodRange, ...] = ()
    terminated_pod_threshold: int = 12500
    reserved_ports: tuple[int, ...] = ()
    reserved_addresses: tuple[str, ...] = ()
    recycler_image: str = RECYCLER_IMAGE
    root_ca: str = ""
    token_key: str = field(default="", repr=False)
    signing_ca: KeyPair | None = None
    signing_s: float = SIGNING_S
    csi_drivers: dict[str, str] = field(default_factory=dict)
    autoscaler: AutoscalerConfig = field(default_factory=AutoscalerConfig)
