"""The view of a ClusterLink, which the command, the controller and the gateway share (ADR 131).

    spec                               `wherry cluster link`; the controller adds the peer's key
    status.gateway, exports, imports   the controller: which node forwards what
    status.report, peer                the gateway: how the tunnel is, and what the peer exports

`Offer` and `Peer` come from the other cluster. Their types are the validation: what decodes is fit
for an object's name, a port of a Service and a rule of nftables.
"""

from base64 import b64decode, b64encode
from ipaddress import IPv4Address
from typing import Annotated, Final, Literal

from msgspec import Meta

from wherry.api.kinds import Kind
from wherry.api.objects.link_names import TUNNEL_RANGE
from wherry.api.objects.meta import Condition, ObjectMeta
from wherry.api.objects.view import View

CLUSTER_LINK: Final = Kind(
    "multicluster.wherry.io", "v1alpha1", "ClusterLink", "clusterlinks", namespaced=False
)
NAMESPACE: Final = "kube-system"
NAME: Final = "wherry-multicluster"
"""Of the Secret with the private keys, and of the Lease on which gateways note their heartbeats."""
OWNER: Final = "wherry:multicluster"
"""The ClusterRole that owns the add-on's objects, so that they go when it is switched off."""
OWN_KEY: Final = "cluster.key"
"""The Secret's entry with this cluster's own key; a token's key is stored under the id of its
link."""
LOCAL: Final = "local"
"""What a cluster calls itself; no link has this name."""
MAX_OFFERS: Final = 1000
FIRST_PORT: Final = 61000
"""The add-on's ports lie above those that Linux gives to clients, and above node ports."""
_TUNNELS: Final = IPv4Address(TUNNEL_RANGE.partition("/")[0])

_LABEL: Final = "[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?"
_QUALIFIED: Final = rf"({_LABEL}(\.{_LABEL})*/)?[A-Za-z0-9]([-\w.]{{0,61}}[A-Za-z0-9])?"
Label = Annotated[str, Meta(pattern=rf"\A{_LABEL}\Z")]
Key = Annotated[str, Meta(pattern=r"\A[A-Za-z0-9+/]{42}[AEIMQUYcgkosw048]=\Z")]
LinkId = Annotated[str, Meta(pattern=r"\A[0-9a-f]{16}\Z")]
Address = Annotated[str, Meta(pattern=r"\A([0-9]{1,3}\.){3}[0-9]{1,3}\Z")]
HostPort = Annotated[
    str, Meta(pattern=r"\A([A-Za-z0-9][-A-Za-z0-9.]{0,252}|\[[0-9a-fA-F:]{2,39}\]):[0-9]{1,5}\Z")
]
Port = Annotated[int, Meta(ge=1, le=65535)]
LinkPort = Annotated[int, Meta(ge=FIRST_PORT, le=65535)]
Protocol = Literal["TCP", "UDP", "SCTP"]
PortKey = tuple[str, str, int]
"""A Service's `namespace/name`, protocol and port: what makes two clusters' ports the same."""


class Offer(View, frozen=True, kw_only=True):
    """A port of an exported Service.

    It answers on `link_port` of its cluster's tunnel address.
    """

    namespace: Label
    service: Label
    name: Annotated[str, Meta(pattern=rf"\A({_LABEL})?\Z")] = ""
    protocol: Protocol = "TCP"
    port: Port
    app_protocol: Annotated[str, Meta(pattern=rf"(?a)\A({_QUALIFIED})?\Z", max_length=317)] = ""
    affinity_seconds: Annotated[int, Meta(ge=0, le=86400)] = 0
    link_port: LinkPort = FIRST_PORT
    ready: bool = False

    @property
    def key(self) -> PortKey:
        """Return (`namespace/name` of the Service, protocol, port)."""
        return f"{self.namespace}/{self.service}", self.protocol, self.port


Offers = Annotated[tuple[Offer, ...], Meta(max_length=MAX_OFFERS)]


class Export(View, frozen=True, kw_only=True):
    """An exported Service port with its ready endpoints, which are not sent to the peer."""

    offer: Offer
    backends: tuple[tuple[Address, Port], ...] = ()


class Import(View, frozen=True, kw_only=True):
    """A peer cluster's Service port, which nodes reach on the gateway's `gateway_port`.

    `address` is the ClusterSet IP while its connections go to the peer, for the gateway's own pods.
    """

    service: str
    protocol: Protocol
    port: Port
    link_port: LinkPort
    gateway_port: LinkPort
    address: Address | None = None
    sticky: bool = False

    @property
    def key(self) -> PortKey:
        """Return (`namespace/name` of the Service, protocol, port)."""
        return self.service, self.protocol, self.port


class Gateway(View, frozen=True, kw_only=True):
    """The node that runs a ClusterLink's tunnel; `term` grows each time a node is chosen."""

    node: str = ""
    term: int = 0


class Report(View, frozen=True, kw_only=True):
    """A gateway's report on its link; `address` is the gateway's own in the pod network.

    `claimed_key` is the public key of the cluster that has presented the token.
    """

    node: str = ""
    address: str = ""
    connected: bool = False
    error: str = ""
    claimed_key: str = ""


class Peer(View, frozen=True, kw_only=True):
    """The ports that the peer cluster exports, as last received."""

    offers: Offers = ()


class Invitation(View, frozen=True, kw_only=True):
    """The public key and expiry time of a ClusterLink's join token that is still unused."""

    public_key: Key
    expires: str


class LinkSpec(View, frozen=True, kw_only=True):
    """`.spec` of a ClusterLink.

    The cluster that made the join token has `listen_port`; the other cluster has `endpoints`.
    """

    id: LinkId
    listen_port: int = 0
    endpoints: tuple[HostPort, ...] = ()
    gateways: tuple[str, ...] = ()
    peer_public_key: Key | None = None
    invitation: Invitation | None = None

    def tunnel_addresses(self) -> tuple[str, str]:
        """Return this side's address in the tunnel, and the peer's."""
        first = _TUNNELS + int(self.id[:4], 16) // 2 * 4
        listener = str(first + 1)
        dialer = str(first + 2)
        return (listener, dialer) if self.listen_port else (dialer, listener)


class LinkStatus(View, frozen=True, kw_only=True):
    """`.status` of a ClusterLink; `peer` is None until the peer has been heard once."""

    gateway: Gateway = Gateway()
    exports: tuple[Export, ...] = ()
    imports: tuple[Import, ...] = ()
    report: Report = Report()
    peer: Peer | None = None
    conditions: tuple[Condition, ...] = ()


class ClusterLink(View, frozen=True, kw_only=True):
    """A tunnel to another cluster; the object's name is this cluster's name for the peer."""

    metadata: ObjectMeta = ObjectMeta()
    spec: LinkSpec
    status: LinkStatus = LinkStatus()

    @property
    def connected(self) -> bool:
        """Tell whether the current gateway node reports a working tunnel to the peer cluster."""
        report = self.status.report
        return report.connected and report.node == self.status.gateway.node

    @property
    def offers(self) -> tuple[Offer, ...]:
        """Return the Service ports that the peer cluster exports; () before first contact."""
        return self.status.peer.offers if self.status.peer else ()


def derive_public_key(private_key: str) -> str:
    """Return the public key of a WireGuard private key; both are in base64."""
    # Processes that only read the view need not load the library.
    from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

    key = X25519PrivateKey.from_private_bytes(b64decode(private_key))
    return b64encode(key.public_key().public_bytes_raw()).decode()
