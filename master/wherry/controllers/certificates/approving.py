"""Approves or denies CertificateSigningRequests for nodes (`csrapproving`). Pure.

The rules are in `approval_policy.py`. Source: kubernetes `pkg/controller/certificates/approver`.
"""

from contextlib import suppress

from wherry.api.conditions import to_json
from wherry.api.errors import NotFoundError
from wherry.api.kinds import CERTIFICATE_SIGNING_REQUEST, CONFIG_MAP, ENDPOINTS, NODE, SERVICE
from wherry.api.objects import Condition
from wherry.api.times import format_time
from wherry.control.framework import (
    NOTHING,
    Caches,
    Environment,
    Index,
    Patch,
    Result,
)
from wherry.controllers.certificates.approval_policy import (
    APPROVED,
    DENIED,
    has_condition,
    judge_node_csr,
    requested_node,
    requesting_node,
)
from wherry.controllers.certificates.lazy_csr_controllers import CSR_SOURCES
from wherry.controllers.views import SigningRequest
from wherry.pki.node_subjects import KUBELET_SERVING, LOCAL_NAMES, SERVICE_NAMES, SIGNER
from wherry.pki.reserved import NAMES_CONFIG_MAP, NAMES_NAMESPACE, canonical_host

_MASTERS = "default/kubernetes"


async def reserved_hosts(csr: SigningRequest, env: Environment) -> frozenset[str]:
    """Return the hosts that the certificate of `csr` may not name.

    Those are the API servers' for `kubelet-serving`, also the Services' addresses for the node
    signer, and none for signers of client certificates.

    Clients do not learn of a revocation, so the API servers' names are read past the cache.

    Raises:
        NotFoundError: no API server has published its names yet; the request waits for that.
    """
    if csr.spec.signer_name not in (SIGNER, KUBELET_SERVING):
        return frozenset()
    published = await env.fetch_object(CONFIG_MAP, NAMES_CONFIG_MAP, NAMES_NAMESPACE)
    names = [host for text in published.get("data", {}).values() for host in text.split()]
    is_node = csr.spec.signer_name == SIGNER
    names += _service_addresses(env.caches, all_services=is_node)
    if not is_node:
        names += (*SERVICE_NAMES, *LOCAL_NAMES, "::1")
    return frozenset(map(canonical_host, names))


async def own_hosts(csr: SigningRequest, env: Environment) -> list[str]:
    """Return the name and addresses of the Node that created `csr`; [] if no Node did."""
    if name := requesting_node(csr):
        with suppress(NotFoundError):
            status = (await env.fetch_object(NODE, name, "")).get("status", {})
            return [name, *(each.get("address", "") for each in status.get("addresses", ()))]
    return []


def _service_addresses(caches: Caches, *, all_services: bool) -> set[str]:
    services = caches[SERVICE].values() if all_services else [caches[SERVICE].get(_MASTERS)]
    found = {ip for s in services if s for ip in (s.spec.cluster_ip, *s.spec.cluster_ips)}
    masters = caches[ENDPOINTS].get(_MASTERS)
    if masters is not None:
        found |= {a.ip for subset in masters.subsets for a in subset.addresses}
    return found


def build_csr_condition(type_: str, reason: str, message: str, now: float) -> Condition:
    """Build a CertificateSigningRequest condition with the status "True"."""
    date = format_time(now)
    return Condition(
        type=type_,
        status="True",
        reason=reason,
        message=message,
        last_update_time=date,
        last_transition_time=date,
    )


def add_condition_patch(csr: SigningRequest, new: Condition, subresource: str) -> Patch:
    """Return the patch that appends the condition `new` to `csr`, at its resourceVersion."""
    conditions = [to_json(c, updated=True) for c in (*csr.status.conditions, new)]
    return Patch(
        CERTIFICATE_SIGNING_REQUEST,
        "",
        csr.metadata.name,
        {"status": {"conditions": conditions}},
        subresource=subresource,
        uid=csr.metadata.uid,
        revision=csr.metadata.resource_version,
    )


class CSRApprovingController:
    """Approves or denies the nodes' requests for certificates."""

    name = "certificatesigningrequest-approving-controller"
    indices: tuple[Index, ...] = ()
    sources = CSR_SOURCES

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Approve or deny the CertificateSigningRequest `key`, if it is for a node and pending."""
        csr: SigningRequest | None = env.caches[CERTIFICATE_SIGNING_REQUEST].get(key)
        if csr is None or csr.status.certificate or has_condition(csr, APPROVED, DENIED):
            return NOTHING
        node = requested_node(csr) if csr.spec.signer_name == SIGNER else ""
        verdict = judge_node_csr(
            csr,
            await reserved_hosts(csr, env),
            await own_hosts(csr, env),
            is_taken=bool(node and await env.fetch(NODE, node)),
        )
        if verdict is None:
            return NOTHING
        new = build_csr_condition(verdict.type_, verdict.reason, verdict.message, env.now)
        return Result([add_condition_patch(csr, new, "approval")])
