"""Decides which certificates may be issued. Pure.

    signer `wherry.io/node`      approved or denied here, by the tables below
    signer `kubernetes.io/kube-apiserver-client`, `...-client-kubelet`, `.../kubelet-serving`
                                 left to a person (`kubectl certificate approve`), then signed
    every other signer           left to others altogether

Who may ask for a node's certificates:

    requester                    subject
    a join token                 the agent of a node whose name is free (O system:nodes,
                                 CN system:node:NAME, its own names and addresses)
    a join token for NAME        the agent of that node, also if it exists
    system:node:NAME             the same node, and its helpers, whose certificates then name it

Of all other requesters a person decides. Whoever approves, three rules hold (ADR 105):

* No certificate has a subject that the store trusts.
* A node's certificate serves too, so it has no host at which clients expect an API server or a
  Service. Such a request is denied. Two kinds of hosts are left out of the certificate instead:
  `localhost` and 127.0.0.1, which every node asks for, and the name and addresses of a registered
  Node that renews. It would otherwise drop out of the cluster a year after a new `--tls-san`.
* A certificate of `kubelet-serving` only serves. It may name Services, for which operators ask in
  the name of a made-up node, but no host of an API server.
"""

import ipaddress
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from wherry.controllers.views import SigningRequest
from wherry.pki.certificates import NO_EXTRAS, ExtraSubjectNames, PublicKey
from wherry.pki.node_subjects import (
    API_CLIENT,
    BOOTSTRAPPERS,
    KUBELET_CLIENT,
    KUBELET_SERVING,
    LOCAL_NAMES,
    MASTERS,
    NODE_PREFIX,
    NODES,
    SIGNED_HELPERS,
    SIGNER,
    nodes_of_token,
    why_invalid_node_name,
)
from wherry.pki.request import CertificateRequest, parse_request
from wherry.pki.reserved import NAMES_CONFIG_MAP, NAMES_NAMESPACE, TRUSTED_USERS, is_reserved
from wherry.pki.subject import Subject

APPROVED: Final = "Approved"
DENIED: Final = "Denied"
FAILED: Final = "Failed"
LEAST_S: Final = 600.0
"""No certificate is shorter than this (`expirationSeconds` has the same bound)."""
_CLIENT_USAGES: Final = frozenset({"client auth", "digital signature", "key encipherment"})
_NODE_USAGES: Final = _CLIENT_USAGES | {"server auth"}
_SERVER_USAGES: Final = _NODE_USAGES - {"client auth"}
_DNS_NAME: Final = re.compile(r"(\*\.)?([-\w{][-\w{}.]*(?<!\.\.))?", re.ASCII)
"""No other wildcard than a whole first label: clients disagree on what `kube*.default.svc` covers.
MinIO also names its pods as a range, `pool-{0...3}.minio`, which matches no host."""
_EMPTY_NAMES: Final = ("", "*.")
"""Left out of certificates. MinIO asks for the second if it has a single server."""
_OF_SERVICES: Final = (".svc", ".svc.cluster.local")
_REMEDY: Final = (
    "clients expect an API server or a Service there; choose another --name or --address, or "
    f"remove a former master's key from the ConfigMap {NAMES_NAMESPACE}/{NAMES_CONFIG_MAP}"
)


@dataclass(frozen=True, slots=True)
class CsrVerdict:
    """The decision on a CertificateSigningRequest, as a condition of type Approved or Denied."""

    type_: str
    reason: str
    message: str


@dataclass(frozen=True, slots=True)
class CertificateOrder:
    """A certificate to issue, lasting at most `most_s` seconds."""

    subject: Subject
    public_key: PublicKey
    most_s: float | None
    extras: ExtraSubjectNames = NO_EXTRAS


def has_condition(csr: SigningRequest, *types: str) -> bool:
    """Tell whether the CertificateSigningRequest has a condition of one of `types`."""
    return any(c.type in types for c in csr.status.conditions)


def requesting_node(csr: SigningRequest) -> str:
    """Return the name of the node that has made the request, "" if another user has."""
    spec = csr.spec
    from_node = NODES in spec.groups and spec.username.startswith(NODE_PREFIX)
    return spec.username.removeprefix(NODE_PREFIX) if from_node else ""


def requested_node(csr: SigningRequest) -> str:
    """Return the node for whose agent the request is; "" if it is for another user, or broken."""
    try:
        user = parse_request(csr.spec.request).user
    except ValueError:
        return ""
    name = user.removeprefix(NODE_PREFIX)
    return name if user.startswith(NODE_PREFIX) and not why_invalid_node_name(name) else ""


def judge_node_csr(
    csr: SigningRequest, reserved: frozenset[str], own: Sequence[str] = (), *, is_taken: bool
) -> CsrVerdict | None:
    """Return the verdict on a node's CertificateSigningRequest.

    Return None for another signer, or if the requester is neither a node nor a bootstrap token.

    Args:
        csr: The request.
        reserved: Canonical hosts that no node may serve: those of the API servers and of Services.
        own: Name and addresses of the Node that asks, if it is registered.
        is_taken: A Node has the name that the request is for.
    """
    spec = csr.spec
    joining = BOOTSTRAPPERS in spec.groups
    if spec.signer_name != SIGNER or not (requesting_node(csr) or joining):
        return None
    why = why_unsignable(csr, reserved, own)
    if not why and joining:
        why = _why_join_denied(csr, reserved, is_taken=is_taken)
    elif not why:
        user = parse_request(spec.request).user
        if user not in (spec.username, *(helper.user for helper in SIGNED_HELPERS)):
            why = f"{spec.username} may not request a certificate for {user}"
    if why:
        return CsrVerdict(DENIED, "NotPermitted", why)
    how = "a joining" if joining else "its own"
    message = f"Auto approving certificate of {how} node for {spec.username}"
    return CsrVerdict(APPROVED, "AutoApproved", message)


def _why_join_denied(csr: SigningRequest, reserved: frozenset[str], *, is_taken: bool) -> str:
    if not (node := requested_node(csr)):
        return (
            "a join token gets only an agent's certificate, with which the node asks for the "
            "others; join with the masters' version of Wherry"
        )
    if made_for := nodes_of_token(csr.spec.groups):
        return "" if node in made_for else f"this token is for the node {made_for[0]}, not {node}"
    if is_taken:
        return (
            f"the Node {node} exists already: choose another --name or, if this machine takes its "
            f"place, join with a token from 'wherry token create --node {node}'"
        )
    # A master would let its own node back in, and this machine with it.
    return f"node {node!r} has a master's name: {_REMEDY}" if is_reserved(node, reserved) else ""


def why_unsignable(csr: SigningRequest, reserved: frozenset[str], own: Sequence[str]) -> str:
    """Return why a request's signer cannot sign it, regardless of approval; "" if it can."""
    try:
        request = parse_request(csr.spec.request)
    except ValueError as error:
        return str(error)
    usages = frozenset(csr.spec.usages)
    if csr.spec.signer_name == API_CLIENT:
        return _client_csr_problem(request) or _usages_problem(usages, _CLIENT_USAGES)
    if request.other:
        return f"names {', '.join(request.other)}: only DNS names and IP addresses are possible"
    if csr.spec.signer_name in (KUBELET_CLIENT, KUBELET_SERVING):
        return _kubelet_csr_problem(
            request, usages, reserved, serves=csr.spec.signer_name == KUBELET_SERVING
        )
    if request.user.startswith(NODE_PREFIX):
        return _node_csr_problem(request, reserved, own) or _usages_problem(usages, _NODE_USAGES)
    for helper in SIGNED_HELPERS:
        if request.user == helper.user:
            return _helper_csr_problem(request, helper) or _usages_problem(usages, _CLIENT_USAGES)
    return f"{request.user or 'its subject'!r} is neither a node nor a node component"


def certificate_to_issue(
    csr: SigningRequest, reserved: frozenset[str], own: Sequence[str] = ()
) -> CertificateOrder | str:
    """Return the certificate to issue for an approved request, or the reason for a refusal."""
    why = why_unsignable(csr, reserved, own)
    if why:
        return why
    request = parse_request(csr.spec.request)
    hosts = _requested_hosts(request)
    extras = request.extras
    if csr.spec.signer_name == SIGNER:  # nobody has looked at the request
        hosts = tuple(h for h in hosts if not _is_reserved_host(h, reserved))
        extras = NO_EXTRAS
    is_helper = any(request.user == helper.user for helper in SIGNED_HELPERS)
    subject = Subject(
        request.user,
        request.groups,
        hosts=hosts,
        server="server auth" in csr.spec.usages,
        client="client auth" in csr.spec.usages,
        node=requesting_node(csr) if is_helper else "",
    )
    return CertificateOrder(subject, request.public_key, csr.spec.expiration_seconds, extras)


def lifetime_s(wanted_s: float | None, most_s: float, ca_left_s: float) -> float:
    """Return a new certificate's lifetime in seconds, never beyond the expiry of the CA.

    Args:
        wanted_s: The request's `expirationSeconds`, None for as long as possible.
        most_s: `--cluster-signing-duration`.
        ca_left_s: Seconds until the CA certificate expires.
    """
    asked_s = most_s if wanted_s is None else min(most_s, max(wanted_s, LEAST_S))
    return min(asked_s, ca_left_s)


def _requested_hosts(request: CertificateRequest) -> tuple[str, ...]:
    return tuple(host for host in (*request.dns, *request.ips) if host not in _EMPTY_NAMES)


def _client_csr_problem(request: CertificateRequest) -> str:
    if not request.user:
        return "the subject must have exactly one common name"
    if request.user in TRUSTED_USERS:
        return f"the user {request.user} is reserved for the masters' own certificates"
    return f"the group {MASTERS} is not allowed" if MASTERS in request.groups else ""


def _kubelet_csr_problem(
    request: CertificateRequest, usages: frozenset[str], reserved: frozenset[str], *, serves: bool
) -> str:
    if request.groups != (NODES,):
        return f"subject organization is not {NODES}"
    if not request.user.startswith(NODE_PREFIX):
        return f"subject common name does not begin with {NODE_PREFIX}"
    if serves:
        return _serving_hosts_problem(request, reserved) or _usages_problem(
            usages, _SERVER_USAGES, "server auth"
        )
    if request.dns or request.ips:
        return "DNS and IP subjectAltNames are not allowed"
    return _usages_problem(usages, _CLIENT_USAGES)


def _serving_hosts_problem(request: CertificateRequest, reserved: frozenset[str]) -> str:
    hosts = _requested_hosts(request)
    if not hosts:
        return "DNS or IP subjectAltName is required"
    if invalid := [repr(name) for name in request.dns if not _DNS_NAME.fullmatch(name)]:
        return f"invalid DNS names: {_join_or_none(invalid)}"
    if nobodys := [ip for ip in request.ips if _is_unspecified_or_multicast(ip)]:
        return f"no server has the address {_join_or_none(nobodys)}: remove it from the request"
    if taken := [host for host in hosts if is_reserved(host, reserved)]:
        return (
            f"clients expect an API server at {_join_or_none(taken)}: remove that from the request"
        )
    return ""


def _node_csr_problem(
    request: CertificateRequest, reserved: frozenset[str], own: Sequence[str]
) -> str:
    name = request.user.removeprefix(NODE_PREFIX)
    if why := why_invalid_node_name(name):
        return why
    if request.groups != (NODES,):
        return f"a node's organization is {NODES}, not {_join_or_none(request.groups)}"
    foreign = [n for n in request.dns if n not in (name, *LOCAL_NAMES)]
    if foreign:
        return f"node {name!r} may not serve as {_join_or_none(foreign)}"
    if nobodys := [ip for ip in request.ips if _is_unspecified_or_multicast(ip)]:
        return (
            f"node {name!r} may not serve at {_join_or_none(nobodys)}: it is not a node's address"
        )
    taken = [
        host
        for host in (*request.dns, *request.ips)
        if _is_reserved_host(host, reserved) and host not in (*LOCAL_NAMES, *own)
    ]
    return f"node {name!r} may not serve at {_join_or_none(taken)}: {_REMEDY}" if taken else ""


def _is_reserved_host(host: str, reserved: frozenset[str]) -> bool:
    return is_reserved(host, reserved) or host.endswith(_OF_SERVICES)


def _is_unspecified_or_multicast(ip: str) -> bool:
    address = ipaddress.ip_address(ip)
    return address.is_unspecified or address.is_multicast


def _helper_csr_problem(request: CertificateRequest, helper: Subject) -> str:
    if request.groups != helper.groups:
        return (
            f"the organization of {helper.user} is {_join_or_none(helper.groups)}, not "
            f"{_join_or_none(request.groups)}"
        )
    if request.dns or request.ips:
        return f"{helper.user} is only a client: DNS names and IP addresses are not allowed"
    return ""


def _usages_problem(
    usages: frozenset[str], allowed: frozenset[str], required: str = "client auth"
) -> str:
    if surplus := usages - allowed:
        return f"usages {_join_or_none(sorted(surplus))} are not allowed here"
    return "" if required in usages else f"usages must include {required!r}"


def _join_or_none(words: Sequence[str]) -> str:
    return ", ".join(words) or "none"
