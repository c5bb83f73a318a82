"""PodCertificateRequest and ClusterTrustBundle (certificates.k8s.io/v1beta1)."""

import msgspec

from wherry.api.objects.meta import Condition, ObjectMeta
from wherry.api.objects.view import View


class TrustBundleSpec(View, frozen=True, kw_only=True):
    """`.spec` of a ClusterTrustBundle."""

    signer_name: str = ""
    trust_bundle: str = ""


class TrustBundle(View, frozen=True, kw_only=True):
    """A ClusterTrustBundle: the PEM trust anchors of a signer."""

    metadata: ObjectMeta = ObjectMeta()
    spec: TrustBundleSpec = TrustBundleSpec()


class CertificateSpec(View, frozen=True, kw_only=True):
    """`.spec` of a PodCertificateRequest; the last three fields are base64."""

    signer_name: str = ""
    pod_uid: str = msgspec.field(name="podUID", default="")
    service_account_name: str = ""
    max_expiration_seconds: int = 86_400
    unverified_user_annotations: dict[str, str] = {}
    stub_request: str = msgspec.field(name="stubPKCS10Request", default="")
    pkix_public_key: str = ""
    proof_of_possession: str = ""


class CertificateStatus(View, frozen=True, kw_only=True):
    """`.status` of a PodCertificateRequest; its one condition is Issued, Denied or Failed."""

    conditions: list[Condition] = []
    certificate_chain: str = ""
    not_before: str = ""
    begin_refresh_at: str = ""


class CertificateRequest(View, frozen=True, kw_only=True):
    """A PodCertificateRequest: a node's request for a certificate for one pod."""

    metadata: ObjectMeta = ObjectMeta()
    spec: CertificateSpec = CertificateSpec()
    status: CertificateStatus = CertificateStatus()
