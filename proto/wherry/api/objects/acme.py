"""Kinds and names that the add-on `acme` shares with the ingress and the CLI. Pure."""

from typing import Final

from wherry.api.kinds import Kind
from wherry.api.objects import Condition, ObjectMeta, View

ISSUER_ANNOTATION: Final = "cert-manager.io/cluster-issuer"
CLUSTER_ISSUER: Final = Kind(
    "cert-manager.io", "v1", "ClusterIssuer", "clusterissuers", namespaced=False
)
MANAGED_CERTIFICATE: Final = Kind(
    "acme.wherry.io", "v1", "ManagedCertificate", "managedcertificates"
)
CHALLENGES: Final = "wherry-acme"
"""A Secret of kube-system. Its `CHALLENGES_KEY` has lines `HOST THUMBPRINT` for the ingress."""
CHALLENGES_KEY: Final = "http01"


class LastOrder(View, frozen=True, kw_only=True):
    """The latest ACME order in a ManagedCertificate's status, written before lego starts.

    Attributes:
        digest: Of the hosts, the issuer and its credentials.
        attempts: Orders with this digest, each less than a day after the one before.
        error: Empty if the order has succeeded.
    """

    digest: str = ""
    attempts: int = 0
    time: str = "1970-01-01T00:00:00Z"
    error: str = ""


class CertificateStatus(View, frozen=True, kw_only=True):
    """A ManagedCertificate's `.status`; `issued_for` has the last successful order's hosts."""

    issuer: str = ""
    hosts: list[str] = []
    not_after: str | None = None
    renewal_time: str | None = None
    conditions: list[Condition] = []
    last_order: LastOrder = LastOrder()
    issued_for: list[str] = []
    remedy: str | None = None


class ManagedCertificate(View, frozen=True, kw_only=True):
    """The ACME controller's record of the certificate in the TLS Secret of the same name."""

    metadata: ObjectMeta = ObjectMeta()
    status: CertificateStatus = CertificateStatus()
