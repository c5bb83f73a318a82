"""What the parts of the service mesh agree on: Pilot, injection, the agent and the ingress. Pure.

Ports, the user and the container's name are Istio's, so that its users' tools and habits fit.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from wherry.api.objects import ObjectMeta

SIDECAR: Final = "istio-proxy"
SIDECAR_UID: Final = 1337
IDENTITY_VOLUME: Final = "wherry-identity"
IDENTITY_DIR: Final = "/var/run/secrets/mesh"
"""Where the sidecar mounts `IDENTITY_VOLUME`, which has the next three files."""
CHAIN_FILE: Final = "tls.crt"
KEY_FILE: Final = "tls.key"
ROOTS_FILE: Final = "ca.crt"
CONFIG_DIR: Final = "/var/run/wherry/mesh"
"""Where the sidecar finds the next two files, which the agent's relay provides."""
BOOTSTRAP_FILE: Final = "bootstrap.json"
SOCKET_FILE: Final = "xds.sock"

ADMIN_PORT: Final = 15000
OUTBOUND_PORT: Final = 15001
INBOUND_PORT: Final = 15006
PILOT_PORT: Final = 15012
HEALTH_PORT: Final = 15021
METRICS_PORT: Final = 15090
HEALTH_PATH: Final = "/healthz/ready"
METRICS_PATH: Final = "/stats/prometheus"

ALPN: Final = "wherry-mesh"
"""Tells a sidecar's TLS from an application's own."""
TRUST_DOMAIN: Final = "cluster.local"
SIGNER: Final = "wherry.io/mesh"
INJECTION: Final = "wherry-mesh"
"""The MutatingAdmissionPolicy, and its binding, which exists while pods get sidecars."""
NAMESPACE_LABEL: Final = "istio-injection"
INJECT_LABEL: Final = "sidecar.istio.io/inject"
INBOUND_PORTS: Final = "traffic.sidecar.istio.io/includeInboundPorts"


def spiffe_id(namespace: str, account: str) -> str:
    """Return the identity of a ServiceAccount."""
    return f"spiffe://{TRUST_DOMAIN}/ns/{namespace}/sa/{account or 'default'}"


def has_sidecar(init_containers: Iterable[str], volumes: Iterable[str]) -> bool:
    """Tell by the names in its spec whether a pod is in the mesh; unlike labels, they never change."""
    return SIDECAR in init_containers and IDENTITY_VOLUME in volumes


def takes_inbound(annotations: Mapping[str, str]) -> bool:
    """Tell whether a pod's sidecar gets the connections to the pod; that of an ingress does not."""
    return annotations.get(INBOUND_PORTS) != ""


def service_name(pod: ObjectMeta) -> str:
    """Return `APP.NAMESPACE`, a pod's name in traces and in the graph of calls."""
    labels = pod.labels
    app = labels.get("app.kubernetes.io/name") or labels.get("app")
    if not app:
        owner = pod.controller.name if pod.controller else pod.name
        app = owner.removesuffix(f"-{labels.get('pod-template-hash')}")
    return f"{app}.{pod.namespace}"
