"""Constants and helpers that Pilot, sidecar injection, the agent and the ingress share. Pure.

Ports, the user and the container's name are Istio's, so that its users' tools and habits fit.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from wherry.api.kinds import Kind
from wherry.api.objects import ObjectMeta

SIDECAR: Final = "istio-proxy"
SIDECAR_UID: Final = 1337
IDENTITY_VOLUME: Final = "wherry-identity"
IDENTITY_DIR: Final = "/var/run/secrets/mesh"
"""Where the sidecar mounts `IDENTITY_VOLUME`, with its certificate, key and trusted roots."""
CHAIN_FILE: Final = "tls.crt"
KEY_FILE: Final = "tls.key"
ROOTS_FILE: Final = "ca.crt"
CONFIG_DIR: Final = "/var/run/wherry/mesh"
"""Where the sidecar finds its bootstrap file and the socket of the agent's relay."""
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
CONTROLLER: Final = "wherry.io/mesh"
"""The mesh's `controllerName` in the status of an HTTPRoute."""
BINDING: Final = "wherry:mesh"
"""The ClusterRoleBinding that exists while the add-on is on."""
INJECTION: Final = "wherry-mesh"
"""The MutatingAdmissionPolicy, and its binding, which exists while pods get sidecars."""
NAMESPACE_LABEL: Final = "istio-injection"
INJECT_LABEL: Final = "sidecar.istio.io/inject"
SIDECAR_LABEL: Final = "wherry.io/sidecar"
INBOUND_PORTS: Final = "traffic.sidecar.istio.io/includeInboundPorts"

NETWORKING: Final = "networking.istio.io"
SECURITY: Final = "security.istio.io"
VIRTUAL_SERVICE: Final = Kind(NETWORKING, "v1", "VirtualService", "virtualservices")
DESTINATION_RULE: Final = Kind(NETWORKING, "v1", "DestinationRule", "destinationrules")
PEER_AUTHENTICATION: Final = Kind(SECURITY, "v1", "PeerAuthentication", "peerauthentications")
AUTHORIZATION_POLICY: Final = Kind(SECURITY, "v1", "AuthorizationPolicy", "authorizationpolicies")
DEFINITION_LABELS: Final = {"app.kubernetes.io/managed-by": "wherry-mesh"}
OFF: Final = "MeshOff"
"""The reason in statuses and in `wherry why` while the add-on is off."""
OFF_REMEDY: Final = (
    "start the masters with --enable mesh, or delete the policies and replace the pods that have a "
    f"sidecar (kubectl get pods -A -l {SIDECAR_LABEL})"
)


def is_own_definition(definition: ObjectMeta) -> bool:
    """Tell whether a CRD is the mesh add-on's, and has not been overwritten by real Istio's."""
    labels = definition.labels
    return DEFINITION_LABELS.items() <= labels.items() and "release" not in labels


def is_off(bindings: Collection[str]) -> bool:
    """Tell whether the mesh is off, from the names of all ClusterRoleBindings.

    Return False if no binding is known.
    """
    return bool(bindings) and BINDING not in bindings


def spiffe_id(namespace: str, account: str) -> str:
    """Return the SPIFFE ID of a ServiceAccount; an empty `account` means `default`."""
    return f"spiffe://{TRUST_DOMAIN}/ns/{namespace}/sa/{account or 'default'}"


def has_sidecar(init_containers: Iterable[str], volumes: Iterable[str]) -> bool:
    """Tell by a pod's init container and volume names whether it has the mesh sidecar.

    Unlike labels, these names never change.
    """
    return SIDECAR in init_containers and IDENTITY_VOLUME in volumes


def takes_inbound(annotations: Mapping[str, str]) -> bool:
    """Tell whether a pod's sidecar intercepts inbound connections; an ingress's does not."""
    return annotations.get(INBOUND_PORTS) != ""


def service_name(pod: ObjectMeta) -> str:
    """Return `APP.NAMESPACE`, a pod's name in traces and in the graph of calls."""
    labels = pod.labels
    app = labels.get("app.kubernetes.io/name") or labels.get("app")
    if not app:
        owner = pod.controller.name if pod.controller else pod.name
        app = owner.removesuffix(f"-{labels.get('pod-template-hash')}")
    return f"{app}.{pod.namespace}"
