"""How the agent asks the proxy to enforce NetworkPolicies for a new sandbox. Pure.

The agent writes a `PolicyRequest` as one line of JSON to the socket. The proxy answers with one
line: `ENFORCED`, or the reason why the pod has to wait. Both files are in the proxy's
`--state-dir`.
"""

from collections.abc import Iterable
from typing import Final

import msgspec

from wherry.api.objects import ContainerPort, ObjectMeta

SOCKET: Final = "policy.sock"
CHECKPOINT: Final = "policy.json"
"""Is empty if the cluster had no NetworkPolicy and no fence when the proxy last saw it."""
ENFORCED: Final = "ok"


class PodIdentity(msgspec.Struct, frozen=True):
    """A pod's names, labels, IPs and named ports, as NetworkPolicies can refer to them.

    A named port is (name, protocol, number).
    """

    namespace: str
    name: str
    node: str
    labels: dict[str, str]
    addresses: tuple[str, ...]
    named_ports: tuple[tuple[str, str, int], ...] = ()

    @property
    def key(self) -> str:
        """Return `namespace/name`."""
        return f"{self.namespace}/{self.name}"


class PolicyRequest(msgspec.Struct, frozen=True):
    """The agent's request to enforce NetworkPolicies for a pod before its containers start.

    Attributes:
        present: The keys of the node's pods in the API.
        in_use: The addresses of the node's sandboxes that have not ended. The pod of one may be
            gone from the API, or its name may have passed to a successor.
    """

    pod: PodIdentity
    present: frozenset[str]
    in_use: frozenset[str] = frozenset()


def build_pod_identity(
    meta: ObjectMeta, node: str, addresses: Iterable[str], ports: Iterable[ContainerPort]
) -> PodIdentity:
    """Build a pod's `PodIdentity` for NetworkPolicies; only the named `ports` are kept."""
    named = tuple((p.name, p.protocol, p.container_port) for p in ports if p.name)
    return PodIdentity(meta.namespace, meta.name, node, meta.labels, tuple(addresses), named)
