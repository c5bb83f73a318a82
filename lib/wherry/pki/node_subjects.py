"""The subjects of a node's certificates, and names that a node may not have. Pure.

A node has one certificate for its agent, which is a client and a server, and one for each process
beside it. `wherry init` issues them, `wherry join` requests them, and the controller manager
approves the requests; all three use this module.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Final

from wherry.pki.subject import Subject

SIGNER: Final = "wherry.io/node"
"""`spec.signerName` of a request for one of the certificates below."""
API_CLIENT: Final = "kubernetes.io/kube-apiserver-client"
"""Kubernetes' signer of certificates for users; an administrator approves each request."""
KUBELET_CLIENT: Final = "kubernetes.io/kube-apiserver-client-kubelet"
KUBELET_SERVING: Final = "kubernetes.io/kubelet-serving"
"""Kubernetes' signers for kubelets. Wherry's agents do not use them, but operators do."""
NODE_PREFIX: Final = "system:node:"
NODES: Final = "system:nodes"
HOLLOW_NODES: Final = "system:hollow-nodes"
"""The user of a process that runs many hollow nodes."""
BOOTSTRAPPERS: Final = "system:bootstrappers"
MASTERS: Final = "system:masters"
LOCAL_NAMES: Final = ("localhost", "127.0.0.1")
SERVICE_NAMES: Final = (
    "kubernetes",
    "kubernetes.default",
    "kubernetes.default.svc",
    "kubernetes.default.svc.cluster.local",
)
"""Names of the API servers inside the cluster."""
HELPERS: Final[Mapping[str, Subject]] = {
    "proxy": Subject("system:kube-proxy", ("system:node-proxier",)),
    "dns": Subject("system:kube-dns"),
}
"""The processes beside the agent, by the names of their files. The overlay uses the agent's."""
HELPER_OF_USER: Final = {subject.user: name for name, subject in HELPERS.items()}
SIGNED_HELPERS: Final = (*HELPERS.values(), Subject("system:kube-overlay"))
"""A node of 0.6.0 renews only if it also gets the last one, which has no rights."""
_FOR_NODE: Final = f"{BOOTSTRAPPERS}:node:"

_NAME = re.compile(r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*")
_MAX_NAME = 64 - len(NODE_PREFIX)
"""A common name has at most 64 characters (X.520)."""


def node_subject(name: str, address: str) -> Subject:
    """Return the subject of the agent's certificate, as Kubernetes' Node authorizer expects it."""
    return Subject(
        f"{NODE_PREFIX}{name}",
        (NODES,),
        hosts=unique_hosts((name, address, *LOCAL_NAMES)),
        server=True,
    )


def node_certificate_subjects(name: str, address: str) -> dict[str, Subject]:
    """Return the subjects of all certificates that a node needs, by file name.

    The agent's certificate comes first.
    """
    return {f"agent-{name}": node_subject(name, address), **helper_subjects(name)}


def helper_subjects(node: str) -> dict[str, Subject]:
    """Return the subjects of the proxy and DNS on `node`, by file name."""
    return {name: replace(subject, node=node) for name, subject in HELPERS.items()}


def token_group(node: str) -> str:
    """Return the group of a join token that was made for `node`; such a group has no dots."""
    return _FOR_NODE + node.replace(".", ":")


def nodes_of_token(groups: Iterable[str]) -> list[str]:
    """Return the nodes for which a join token with these groups was made; [] for any new one."""
    return [g.removeprefix(_FOR_NODE).replace(":", ".") for g in groups if g.startswith(_FOR_NODE)]


def why_invalid_node_name(name: str) -> str:
    """Return why a node may not have this name, "" if it may."""
    if not _NAME.fullmatch(name):
        return (
            f"{name!r} is not a valid node name: expected lower case letters, digits, '-' and '.'"
        )
    if len(name) > _MAX_NAME:
        return f"{name!r} is not a valid node name: it has more than {_MAX_NAME} characters"
    if name.partition(".")[0] in ("kubernetes", "localhost"):
        return f"{name!r} is not a valid node name: clients expect an API server there"
    return ""


def usages(subject: Subject) -> list[str]:
    """Return `spec.usages` of a CertificateSigningRequest for `subject`."""
    wanted = ["digital signature"]
    if subject.client:
        wanted.append("client auth")
    if subject.server:
        wanted.append("server auth")
    return wanted


def unique_hosts(hosts: Iterable[str]) -> tuple[str, ...]:
    """Return the hosts in their order, without repetitions and empty ones."""
    return tuple(dict.fromkeys(h for h in hosts if h))
