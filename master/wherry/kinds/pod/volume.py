"""Validates a pod's `volumes`, as core `ValidateVolumes` does in Kubernetes.

Sources that a PersistentVolume can have as well stand in `volume_source`.
"""

from collections.abc import Mapping

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.kinds.certificate import check_signer
from wherry.kinds.pod.container import FILE_FIELDS, check_field_ref, check_resource_ref
from wherry.kinds.pod.volume_source import ORDER, SHARED, check_driver_name, check_portal
from wherry.kinds.pod_certificate import PATHS, validate_projection
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.formats import (
    amount_of,
    check_descending,
    check_file_name,
    check_token_lifetime,
    need,
)
from wherry.kinds.rules.selector import validate_label_selector
from wherry.kinds.rules.table import (
    PRESENT,
    REQUIRED,
    STRUCT,
    TEXT,
    Check,
    Row,
    Rules,
    Test,
    one_of,
)
from wherry.kinds.trust_bundle import name_faults
from wherry.kinds.volume_claim_spec import validate_claim_spec

_PROJECTED = (
    "secret",
    "configMap",
    "downwardAPI",
    "serviceAccountToken",
    "clusterTrustBundle",
    "podCertificate",
)
_SPELLED = {"cephfs": "cephFS", "downwardAPI": "downwarAPI"}
"""How Kubernetes spells these volume sources in the error about a second source."""


def validate_volumes(
    path: str, volumes: list[Object], meta: Object | None
) -> tuple[dict[str, Object], list[Cause]]:
    """Return a pod's valid volumes by name, and the errors of the others.

    Args:
        path: The field path of `volumes`, for errors.
        volumes: The pod's volumes. A `volumeMounts` entry may refer only to a valid one.
        meta: The pod's metadata, None in a template.
    """
    pod_name = meta.get("name", "") if meta else ""
    made = {
        f"{pod_name}-{volume.get('name', '')}"
        for volume in volumes
        if pod_name and "ephemeral" in volume
    }
    wrong: list[Cause] = []
    found: dict[str, Object] = {}
    for index, volume in enumerate(volumes):
        at, name = f"{path}[{index}]", volume.get("name", "")
        bad = _source(at, volume, is_pod=meta is not None)
        if pod_name and "ephemeral" in volume and name:
            bad += _claim_name(f"{at}.name", name, f"{pod_name}-{name}")
        if not name:
            bad.append(fields.required(f"{at}.name"))
        else:
            bad += names.check(f"{at}.name", name, names.dns1123_label)
        if name in found:
            bad.append(fields.duplicate(f"{at}.name", name))
        if not bad:
            found[name] = volume
        wrong += bad
        claim = volume.get("persistentVolumeClaim", {}).get("claimName")
        if claim in made:
            detail = "must not reference a PVC that gets created for an ephemeral volume"
            wrong.append(fields.invalid(f"{at}.persistentVolumeClaim.claimName", claim, detail))
    return found, wrong


def _claim_name(path: str, volume: str, claim: str) -> list[Cause]:
    reasons = names.dns1123_subdomain(claim)
    return [fields.invalid(path, volume, f'PVC name "{claim}": {why}') for why in reasons]


def _source(path: str, volume: Object, *, is_pod: bool) -> list[Cause]:
    if len(volume) <= ("name" in volume):
        return [fields.required(path, "must specify a volume type")]
    kinds = [kind for kind in volume if kind != "name"]
    if len(kinds) > 1:
        kinds.sort(key=ORDER.index)
    first = kinds[0]
    check = SOURCES.get(first) or SHARED[first]
    wrong = check(f"{path}.{first}", volume[first])
    if first == "image" and is_pod:
        wrong += need(f"{path}.image", volume["image"], "reference")
    if first == "iscsi":
        wrong += check_portal(path, volume.get("name", ""), volume["iscsi"])
    return wrong + [
        fields.forbidden(
            f"{path}.{_SPELLED.get(kind, kind)}", "may not specify more than 1 volume type"
        )
        for kind in kinds[1:]
    ]


_MODE = Test(
    lambda mode: 0 <= mode <= 0o777,
    lambda path, mode: [
        fields.invalid(path, mode, "must be a number between 0 and 0777 (octal), both inclusive")
    ],
)
_FILES: tuple[Row, ...] = (
    ("items[].key", REQUIRED),
    ("items[].path", REQUIRED, check_file_name),
    ("items[].mode", _MODE),
)


def _size_limit(path: str, amount: str) -> list[Cause]:
    detail = "SizeLimit field must be a valid resource quantity"
    return [] if amount_of(amount) >= 0 else [fields.forbidden(path, detail)]


def _downward(path: str, source: Object) -> list[Cause]:
    """Check a `downwardAPI` volume; as in Kubernetes, errors name the volume and not the item."""
    return [
        *_DEFAULT_MODE(path, source),
        *(cause for item in source.get("items", ()) for cause in _told(path, item)),
    ]


def _told(path: str, item: Object) -> list[Cause]:
    wrong = _TOLD_FILE(path, item)
    if "fieldRef" in item:
        wrong += check_field_ref(f"{path}.fieldRef", item["fieldRef"], FILE_FIELDS)
        if "resourceFieldRef" in item:
            detail = "fieldRef and resourceFieldRef can not be specified simultaneously"
            wrong.append(fields.invalid(path, "resource", detail))
    elif "resourceFieldRef" in item:
        at = f"{path}.resourceFieldRef"
        wrong += check_resource_ref(at, item["resourceFieldRef"], in_volume=True)
    else:
        wrong.append(fields.required(path, "one of fieldRef and resourceFieldRef is required"))
    return wrong + _TOLD_MODE(path, item)


_DEFAULT_MODE = Rules(("defaultMode", _MODE))
_TOLD_FILE = Rules(("path", REQUIRED, check_file_name))
_TOLD_MODE = Rules(("mode", _MODE))


def _projected(path: str, source: Object) -> list[Cause]:
    wrong = _DEFAULT_MODE(path, source)
    taken: set[str] = set()
    for index, each in enumerate(source.get("sources", ())):
        at = f"{path}.sources[{index}]"
        kinds = [kind for kind in _PROJECTED if kind in each]
        for kind in kinds:
            if kind == "serviceAccountToken":
                wrong += _token(path, f"{at}.{kind}", each[kind])
            else:
                wrong += _PROJECTIONS[kind](f"{at}.{kind}", each[kind])
            for file, shown in _files_of(kind, each[kind]):
                if file in taken:
                    detail = "conflicting duplicate paths"
                    wrong.append(fields.invalid(path, shown, detail))
                taken.add(file)
        if len(kinds) > 1:
            detail = "may not specify more than 1 volume type per source"
            wrong.append(fields.forbidden(at, detail))
    return wrong


def _files_of(kind: str, source: Object) -> list[tuple[str, str]]:
    """Return each file path of a projected source, with the value that a conflict's error shows."""
    if kind == "clusterTrustBundle":
        return [(source.get("path", ""), source.get("path", ""))]
    if kind == "podCertificate":
        return [(source[field], source[field]) for field in PATHS if source.get(field)]
    files = [item["path"] for item in source.get("items", ()) if item.get("path")]
    named = kind in ("secret", "configMap")
    return [(file, source.get("name", "") if named else file) for file in files]


def _token(volume: str, path: str, source: Object) -> list[Cause]:
    """Check a projected `serviceAccountToken`; as in Kubernetes, path errors name the volume."""
    seconds = source.get("expirationSeconds", 3600)
    wrong = check_token_lifetime(f"{path}.expirationSeconds", seconds)
    if not source.get("path"):
        return [*wrong, fields.required(f"{volume}.path")]
    return wrong + check_file_name(f"{volume}.path", source["path"])


def _bundle(path: str, source: Object) -> list[Cause]:
    wrong: list[Cause] = []
    if "name" in source and "signerName" in source:
        wrong.append(fields.invalid(path, source, "only one of name and signerName may be used"))
    elif "name" in source:
        wrong += _named_bundle(path, source)
    elif "signerName" in source:
        at, signer = f"{path}.signerName", source["signerName"]
        wrong += [] if signer else [fields.required(at, "must be a valid signer name")]
        wrong += check_signer(at, signer)
        wrong += validate_label_selector(f"{path}.labelSelector", source.get("labelSelector", {}))
    else:
        wrong.append(fields.required(path, "either name or signerName must be specified"))
    if not source.get("path"):
        return [*wrong, fields.required(f"{path}.path")]
    return wrong + check_file_name(f"{path}.path", source["path"])


def _named_bundle(path: str, source: Object) -> list[Cause]:
    at, name = f"{path}.name", source["name"]
    wrong = [] if name else [fields.required(at, "must be a valid object name")]
    wrong += [
        fields.invalid(at, name, f"not a valid clustertrustbundlename: {why}")
        for why in name_faults(name, name.rpartition(":")[0].replace(":", "/"))
    ]
    if "labelSelector" in source:
        detail = "labelSelector must be unset if name is specified"
        wrong.append(fields.invalid(f"{path}.labelSelector", source["labelSelector"], detail))
    return wrong


def _only_notes(path: str, meta: Object) -> list[Cause]:
    return [
        fields.forbidden(f"{path}.{field}", "cannot be set")
        for field in meta
        if field not in ("annotations", "labels")
    ]


def _publish_secret(path: str, source: Object) -> list[Cause]:
    """Check the `nodePublishSecretRef` of an inline CSI volume."""
    if "nodePublishSecretRef" not in source:
        return []
    secret = source["nodePublishSecretRef"].get("name", "")
    if not secret:
        return [fields.required(f"{path}.nodePublishSecretRef.name")]
    return names.check(f"{path}.name", secret, names.dns1123_subdomain)


_NAMED_FILES = Rules(("name", REQUIRED), *_FILES)
_PROJECTIONS: Mapping[str, Check] = {
    "secret": _NAMED_FILES,
    "configMap": _NAMED_FILES,
    "downwardAPI": _downward,
    "clusterTrustBundle": _bundle,
    "podCertificate": validate_projection,
}
SOURCES: Mapping[str, Check] = {
    "emptyDir": Rules(("sizeLimit", _size_limit)),
    "secret": Rules(("secretName", REQUIRED), ("defaultMode", _MODE), *_FILES),
    "configMap": Rules(("name", REQUIRED), ("defaultMode", _MODE), *_FILES),
    "downwardAPI": _downward,
    "projected": _projected,
    "persistentVolumeClaim": Rules(("claimName", REQUIRED)),
    "ephemeral": Rules(
        ("volumeClaimTemplate", PRESENT),
        ("volumeClaimTemplate.metadata.annotations", names.check_annotations),
        ("volumeClaimTemplate.metadata.labels", names.check_labels),
        ("volumeClaimTemplate.metadata", _only_notes),
        ("volumeClaimTemplate.spec", STRUCT, validate_claim_spec),
    ),
    "gitRepo": Rules(("repository", REQUIRED), ("directory", check_descending)),
    "image": Rules(("pullPolicy", REQUIRED, one_of("Always", "IfNotPresent", "Never"))),
    "csi": Rules(("driver", REQUIRED), ("driver", TEXT, check_driver_name), ("", _publish_secret)),
}
