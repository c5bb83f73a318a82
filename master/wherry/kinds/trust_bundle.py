"""ClusterTrustBundle: the root certificates of a signer, which pods mount.

Source: kubernetes `pkg/apis/certificates/validation`.
"""

from typing import Final

from wherry.api import Object, kinds
from wherry.api.errors import Cause
from wherry.kinds.certificate_signing_request import check_signer
from wherry.kinds.columns import NONE, build_columns
from wherry.kinds.pem import parse_pem_blocks
from wherry.kinds.resource import Resource
from wherry.kinds.rules import fields, names
from wherry.kinds.strategy import Strategy
from wherry.pki.pem import PemBlock

_MAX_BYTES: Final = 1 << 20
_PATH: Final = "spec.trustBundle"


class ClusterTrustBundleStrategy(Strategy):
    """Validates a ClusterTrustBundle, whose name begins with its signer: `example.com:x:NAME`."""

    check_name = staticmethod(names.path_segment_errors)
    unconditional_update = False
    fixed = ("spec.signerName",)

    def validate(self, obj: Object) -> list[Cause]:
        """Check a ClusterTrustBundle's name, `signerName` and CA certificates."""
        spec = obj.get("spec", {})
        name = obj["metadata"].get("name", "")
        signer = spec.get("signerName", "")
        wrong = [
            fields.invalid("metadata.name", name, why) for why in bundle_name_errors(name, signer)
        ]
        wrong += check_signer("spec.signerName", signer) if signer else []
        return wrong + _check_trust_anchors(spec.get("trustBundle", "").encode())


def bundle_name_errors(name: str, signer: str) -> list[str]:
    """Return the errors in the name of a ClusterTrustBundle; `signer` is "" if it has none."""
    prefix = f"{signer.replace('/', ':')}:" if signer else ""
    if not signer and ":" in name:
        return ['ClusterTrustBundle without signer name must not have ":" in its name']
    if not name.startswith(prefix):
        return [f"ClusterTrustBundle for signerName {signer} must be named with prefix {prefix}"]
    return list(names.dns1123_subdomain_errors(name.removeprefix(prefix)))


def _check_trust_anchors(pem: bytes) -> list[Cause]:
    if len(pem) > _MAX_BYTES:
        return [fields.too_long(_PATH, _MAX_BYTES)]
    faults: list[str] = []
    places: dict[bytes, list[str]] = {}
    for index, block in enumerate(parse_pem_blocks(pem)):
        if fault := _pem_block_error(block):
            faults.append(f"entry {index} {fault}")
        places.setdefault(block.content, []).append(str(index))
    twice = (" ".join(at) for at in places.values() if len(at) > 1)
    faults = faults or [f"duplicate trust anchor (indices [{at}])" for at in twice]
    if not places:
        faults = ["at least one trust anchor must be provided"]
    return [fields.invalid(_PATH, "<value omitted>", fault) for fault in faults]


def _pem_block_error(block: PemBlock) -> str:
    from cryptography import x509  # see `wherry.kinds.pem`

    if block.label != "CERTIFICATE":
        return f"has bad block type: {block.label}"
    if block.has_headers:
        return "has PEM block headers"
    try:
        found = [each.value for each in x509.load_der_x509_certificate(block.content).extensions]
    except (ValueError, x509.InvalidVersion, x509.DuplicateExtension):
        return "does not parse as X.509"
    is_ca = any(isinstance(each, x509.BasicConstraints) and each.ca for each in found)
    return "" if is_ca else "does not have the CA bit set"


ROWS = (
    Resource(
        kinds.CLUSTER_TRUST_BUNDLE,
        ClusterTrustBundleStrategy(),
        build_columns("Name", ("SignerName", "spec.signerName", NONE)),
        field_selectors=("spec.signerName",),
        effect="agents write them into `clusterTrustBundle` projections",
    ),
)
