"""PodCertificateRequest, and the `podCertificate` projection for which an agent makes one.

The spec is immutable. The status is written once, by the signer: Issued, Denied or Failed.
`cryptography` is imported late, as in `wherry.kinds.pem`.
Source: kubernetes `pkg/apis/certificates/validation`.
"""

from typing import Final

from wherry.api import Object, kinds
from wherry.api.errors import Cause
from wherry.api.times import parse_time
from wherry.kinds.certificate_signing_request import check_signer, decode_base64
from wherry.kinds.columns import Obj, build_columns
from wherry.kinds.pem import parse_pem_blocks
from wherry.kinds.resource import STATUS, Resource
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.conditions import validate_conditions
from wherry.kinds.rules.formats import check_file_name
from wherry.kinds.strategy import Strategy

PATHS: Final = ("credentialBundlePath", "keyPath", "certificateChainPath")
"""The fields of a projection that name files."""
_KEY_TYPES: Final = ("RSA3072", "RSA4096", "ECDSAP256", "ECDSAP384", "ECDSAP521", "ED25519")
_ANSWERS: Final = ("Issued", "Denied", "Failed")
_HOUR_S: Final = 3600
_DAY_S: Final = 86_400
_MARGIN_S: Final = 600
_MAX_UID: Final = 128
_MAX_KEY_BYTES: Final = 10 << 10
_MAX_CHAIN_BYTES: Final = 100 << 10
_CHAIN: Final = "status.certificateChain"
_REFRESH: Final = "status.beginRefreshAt"


def validate_projection(path: str, source: Object) -> list[Cause]:
    """Check a `podCertificate` source of a projected volume."""
    signer = source.get("signerName", "")
    seconds = source.get("maxExpirationSeconds", _HOUR_S)
    wrong = check_signer(f"{path}.signerName", signer)
    wrong += _check_user_annotations(f"{path}.userAnnotations", source.get("userAnnotations", {}))
    if source.get("keyType") not in _KEY_TYPES:
        wrong.append(fields.unsupported(f"{path}.keyType", source.get("keyType", ""), _KEY_TYPES))
    if not _HOUR_S <= seconds <= _max_expiration_s(signer):
        bound = f">= {_HOUR_S}" if seconds < _HOUR_S else f"<= {_max_expiration_s(signer)}"
        detail = f"if provided, maxExpirationSeconds must be {bound}"
        wrong.append(fields.invalid(f"{path}.maxExpirationSeconds", seconds, detail))
    given = [field for field in PATHS if source.get(field)]
    for field in given:
        wrong += check_file_name(f"{path}.{field}", source[field])
    if not given:
        detail = "specify at least one of credentialBundlePath, keyPath, and certificateChainPath"
        wrong.append(fields.required(path, detail))
    return wrong


def _max_expiration_s(signer: str) -> int:
    of_kubernetes = f".{signer.partition('/')[0]}".endswith(".kubernetes.io")
    return _DAY_S if of_kubernetes else 91 * _DAY_S


def _check_user_annotations(path: str, annotations: dict[str, str]) -> list[Cause]:
    detail = 'must be a domain-prefixed key (such as "acme.io/foo")'
    plain = [fields.invalid(path, key, detail) for key in annotations if "/" not in key]
    return names.check_annotations(path, annotations) + plain


class PodCertificateRequestStrategy(Strategy):
    """Defaults and validates a PodCertificateRequest, whose spec is immutable."""

    unconditional_update = False
    fixed = ("spec",)
    status_metadata = ()

    def default(self, obj: Object) -> None:
        """Default `maxExpirationSeconds` to one day."""
        obj.setdefault("spec", {}).setdefault("maxExpirationSeconds", _DAY_S)

    def validate_create(self, obj: Object) -> list[Cause]:
        """Check signer, pod, node, ServiceAccount, `maxExpirationSeconds` and proof of the key."""
        spec = obj["spec"]
        signer = spec.get("signerName", "")
        seconds = spec["maxExpirationSeconds"]
        wrong = check_signer("spec.signerName", signer)
        notes = "unverifiedUserAnnotations"
        wrong += _check_user_annotations(f"spec.{notes}", spec.get(notes, {}))
        for what in ("pod", "serviceAccount", "node"):
            name = spec.get(f"{what}Name", "")
            uid = spec.get(f"{what}UID", "")
            wrong += names.check(f"spec.{what}Name", name, names.dns1123_subdomain_errors)
            if not uid:
                wrong.append(fields.invalid(f"spec.{what}UID", uid, "must not be empty"))
            elif len(uid) > _MAX_UID:
                wrong.append(fields.too_long(f"spec.{what}UID", _MAX_UID))
        if not _HOUR_S <= seconds <= _max_expiration_s(signer):
            detail = f"must be in the range [{_HOUR_S}, {_max_expiration_s(signer)}]"
            wrong.append(fields.invalid("spec.maxExpirationSeconds", seconds, detail))
        return wrong + _check_public_key(spec)

    def validate_status(self, new: Object, old: Object) -> list[Cause]:
        """Let a request be issued, denied or failed once; a certificate must match the request."""
        status = {key: value for key, value in new.get("status", {}).items() if value}
        if wrong := _check_conditions(status.get("conditions", [])):
            return wrong
        if _first_condition_type(old) or not _first_condition_type(new):
            detail = (
                "immutable after PodCertificateRequest is issued, denied, or failed"
                if _first_condition_type(old)
                else 'status is immutable unless transitioning to "Issued", "Denied", or "Failed"'
            )
            same = status == {key: value for key, value in old.get("status", {}).items() if value}
            return [] if same else [fields.invalid_without_value("status", detail)]
        if _first_condition_type(new) == "Issued":
            return _check_issued_certificate(status, old["spec"])
        detail = (
            "non-condition status fields must be empty when denying or failing the "
            "PodCertificateRequest"
        )
        return (
            []
            if status.keys() == {"conditions"}
            else [fields.invalid_without_value("status", detail)]
        )


def _check_public_key(spec: Object) -> list[Cause]:
    from wherry.pki.pod_certificate_request import requested_key

    given = [f for f in ("stubPKCS10Request", "pkixPublicKey", "proofOfPossession") if spec.get(f)]
    if given not in (["stubPKCS10Request"], ["pkixPublicKey", "proofOfPossession"]):
        detail = (
            "exactly one of (stubPKCS10Request) or (pkixPublicKey, proofOfPossession) must be set"
        )
        return [fields.invalid_without_value("spec", detail)]
    try:
        if long := [field for field in given if len(decode_base64(spec[field])) > _MAX_KEY_BYTES]:
            return [fields.too_long(f"spec.{long[0]}", _MAX_KEY_BYTES)]
        requested_key(spec)
    except ValueError as error:
        return [fields.invalid_without_value(f"spec.{given[0]}", str(error))]
    return []


def _check_conditions(conditions: list[Object]) -> list[Cause]:
    wrong = []
    for index, condition in enumerate(conditions):
        at = f"status.conditions.[{index}]"
        type_ = condition.get("type", "")
        if type_ not in _ANSWERS:
            wrong.append(fields.unsupported(f"{at}.type", type_, _ANSWERS))
        elif index:
            detail = 'There may be at most one condition with type "Issued", "Denied", or "Failed"'
            wrong.append(fields.invalid(f"{at}.type", type_, detail))
        elif condition.get("status") != "True":
            wrong.append(fields.unsupported(f"{at}.status", condition.get("status", ""), ["True"]))
    return wrong + validate_conditions("status.conditions", conditions)


def _check_issued_certificate(status: Object, spec: Object) -> list[Cause]:
    from wherry.pki.pod_certificate_request import leaf_validity, requested_key

    chain = status.get("certificateChain", "")
    if len(chain) > _MAX_CHAIN_BYTES:
        return [fields.too_long(_CHAIN, _MAX_CHAIN_BYTES)]
    found = list(parse_pem_blocks(chain.encode()))
    if any(block.label != "CERTIFICATE" for block in found):
        detail = "issued certificate chain must consist entirely of CERTIFICATE PEM blocks"
        return [fields.invalid(_CHAIN, "<value omitted>", detail)]
    try:
        begin, end = leaf_validity([block.content for block in found], requested_key(spec))
    except ValueError as error:
        return [fields.invalid(_CHAIN, chain, str(error))]
    return _check_validity_times(status, begin, end, spec["maxExpirationSeconds"])


def _check_validity_times(status: Object, begin: float, end: float, most_s: int) -> list[Cause]:
    wrong = []
    for field, encoded in (("notBefore", begin), ("notAfter", end)):
        if field not in status:
            detail = "must be present and consistent with the issued certificate"
            wrong.append(fields.required(f"status.{field}", detail))
        elif parse_time(status[field]) != encoded:
            detail = f"must be set to the N{field[1:]} time encoded in the leaf certificate"
            wrong.append(fields.invalid(f"status.{field}", status[field], detail))
    if not _HOUR_S <= end - begin <= most_s:
        bound = ">= 1 hour" if end - begin < _HOUR_S else f"<= spec.maxExpirationSeconds ({most_s})"
        detail = f"leaf certificate lifetime must be {bound}"
        wrong.append(fields.invalid(_CHAIN, int(end - begin), detail))
    if (refresh := status.get("beginRefreshAt")) is None:
        detail = "must be present and in the range [notbefore+10min, notafter-10min]"
        wrong.append(fields.required(_REFRESH, detail))
    elif not begin + _MARGIN_S <= parse_time(refresh) <= end - _MARGIN_S:
        early = parse_time(refresh) < begin + _MARGIN_S
        side = "after status.notBefore" if early else "before status.notAfter"
        wrong.append(fields.invalid(_REFRESH, refresh, f"must be at least 10 minutes {side}"))
    return wrong


def _first_condition_type(obj: Obj) -> str:
    return next((c["type"] for c in obj.get("status", {}).get("conditions", ())), "")


ROWS = (
    Resource(
        kinds.POD_CERTIFICATE_REQUEST,
        PodCertificateRequestStrategy(),
        build_columns(
            "Name",
            ("PodName", "spec.podName", ""),
            ("ServiceAccountName", "spec.serviceAccountName", ""),
            ("NodeName", "spec.nodeName", ""),
            ("SignerName", "spec.signerName", ""),
            ("State", lambda obj, _: _first_condition_type(obj) or "Pending"),
        ),
        subresources=(STATUS,),
        field_selectors=("spec.signerName", "spec.podName", "spec.nodeName"),
        effect="made by agents for `podCertificate` projections; the mesh signs `wherry.io/mesh`",
    ),
)
