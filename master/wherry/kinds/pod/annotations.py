"""Validates the pod annotations for mirror pods, deletion cost, seccomp and AppArmor.

Source: kubernetes core `ValidatePodSpecificAnnotations`.
"""

from collections.abc import Mapping
from typing import Final

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.kinds.pod.security import containers_with_paths
from wherry.kinds.rules import fields
from wherry.kinds.rules.formats import check_descending_path

MIRROR: Final = "kubernetes.io/config.mirror"
"""The annotation that marks a mirror pod: the API's copy of a static pod."""
APP_ARMOR: Final = "container.apparmor.security.beta.kubernetes.io/"
SECCOMP: Final = "seccomp.security.alpha.kubernetes.io/pod"
SECCOMP_OF: Final = "container.seccomp.security.alpha.kubernetes.io/"
_TYPES: Final = {
    "unconfined": "Unconfined",
    "runtime/default": "RuntimeDefault",
    "docker/default": "RuntimeDefault",
}
_COST = "controller.kubernetes.io/pod-deletion-cost"
_COSTS = range(-(1 << 31), 1 << 31)
_LONG: Final = 32
_LISTS = ("initContainers", "containers", "ephemeralContainers")


def validate_annotations(path: str, annotations: Mapping[str, str], spec: Object) -> list[Cause]:
    """Return the errors in the annotations, located at `path`, of a pod or pod template."""
    wrong: list[Cause] = []
    for key, value in annotations.items():
        at = f"{path}[{key}]"
        if key == MIRROR and not spec.get("nodeName"):
            detail = "must set spec.nodeName if mirror pod annotation is set"
            wrong.append(fields.invalid(at, value, detail))
        elif key == _COST and not _is_valid_deletion_cost(value):
            wrong.append(fields.invalid(at, value, "must be a 32bit integer"))
        elif key.startswith(APP_ARMOR):
            wrong += _check_app_armor_annotation(at, key.removeprefix(APP_ARMOR), value, spec)
        elif key == SECCOMP or key.startswith(SECCOMP_OF):
            wrong += _check_seccomp_annotation(f"{path}.{key}", value)  # upstream's path
    return wrong


def _check_seccomp_annotation(path: str, profile: str) -> list[Cause]:
    if profile.startswith("localhost/"):
        return check_descending_path(path, profile.removeprefix("localhost/"))
    detail = "must be a valid seccomp profile"
    return [] if profile in _TYPES else [fields.invalid(path, profile, detail)]


def _is_valid_deletion_cost(text: str) -> bool:
    """Tell whether a pod deletion cost is an int32 without a plus sign or leading zeros."""
    digits = text.removeprefix("-")
    if not digits.isascii() or not digits.isdecimal() or len(digits) > _LONG:
        return False
    return (text == "0" or text[0] != "0") and int(text) in _COSTS


def _check_app_armor_annotation(path: str, name: str, profile: str, spec: Object) -> list[Cause]:
    wrong: list[Cause] = []
    if all(c.get("name") != name for field in _LISTS for c in spec.get(field, ())):
        wrong.append(fields.invalid(path, name, "container not found"))
    if profile not in ("", "runtime/default", "unconfined") and not profile.startswith(
        "localhost/"
    ):
        detail = f'invalid AppArmor profile name: "{profile}"'
        wrong.append(fields.invalid(path, profile, detail))
    return wrong


def _annotation_to_profile(annotation: str) -> Object | None:
    """Convert an AppArmor or seccomp annotation to the profile of the equivalent field."""
    if annotation.startswith("localhost/"):
        return {"type": "Localhost", "localhostProfile": annotation.removeprefix("localhost/")}
    return {"type": _TYPES[annotation]} if annotation in _TYPES else None


def copy_app_armor(annotations: Mapping[str, str], spec: Object) -> None:
    """Copy a new pod's AppArmor annotations to its containers' `appArmorProfile` fields.

    Admission policies look at the fields.
    """
    if spec.get("os", {}).get("name") == "windows":
        return
    of_pod = spec.get("securityContext", {}).get("appArmorProfile")
    for _, container in containers_with_paths("", spec):
        text = annotations.get(APP_ARMOR + container.get("name", ""), "")
        profile = None if text == "docker/default" else _annotation_to_profile(text)
        name = (profile or {}).get("localhostProfile", "-")
        if profile and profile != of_pod and name and name == name.strip():
            container.setdefault("securityContext", {}).setdefault("appArmorProfile", profile)


def validate_profiles(path: str, annotations: Mapping[str, str], spec: Object) -> list[Cause]:
    """Refuse a seccomp or AppArmor annotation that contradicts the `securityContext` field.

    `path` is the field path of the pod's `spec`.
    """
    of_pod = spec.get("securityContext", {})
    said = [(path, of_pod, "seccomp", SECCOMP)]
    for at, container in containers_with_paths(path, spec):
        name = container.get("name", "")
        own = container.get("securityContext", {})
        said.append((at, own, "seccomp", SECCOMP_OF + name))
        if spec.get("os", {}).get("name") != "windows":
            said.append((at, of_pod | own, "appArmor", APP_ARMOR + name))
    wrong = []
    for at, context, what, key in said:
        field = context.get(f"{what}Profile")
        if (
            field is None
            or key not in annotations
            or field.get("type") not in (*_TYPES.values(), "Localhost")
        ):
            continue
        told = _annotation_to_profile(annotations[key]) or {}
        for name, word in (("type", "type"), ("localhostProfile", "profile")):
            if told.get(name) != field.get(name):
                detail = f"{what.lower()} {word} in annotation and field must match"
                wrong.append(fields.forbidden(f"{at}.securityContext.{what}Profile.{name}", detail))
                break
    return wrong


def validate_annotations_update(new: Mapping[str, str], old: Mapping[str, str]) -> list[Cause]:
    """Refuse changes of immutable annotations of a pod."""
    wrong: list[Cause] = []
    for key in [*old, *(key for key in new if key not in old)]:
        step = "remove or update" if key in old else "add"
        if new.get(key) == old.get(key):
            continue
        if key.startswith(APP_ARMOR) or key == MIRROR:
            what = "mirror pod annotation" if key == MIRROR else "AppArmor annotations"
            at = f"metadata.annotations[{key}]"
            wrong.append(fields.forbidden(at, f"may not {step} {what}"))
    return wrong
