"""Pod templates: the pod that a template describes, and the hash that identifies a template.

Pure.
"""

import hashlib
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, TypeVar

import msgspec

from wherry.api import Json
from wherry.api.kinds import POD, Kind
from wherry.api.objects import ObjectMeta
from wherry.control.framework import controller_reference
from wherry.kinds.schema.type_errors import TypeCheckReport

T = TypeVar("T")
_TEMPLATE: Final = "io.k8s.api.core.v1.PodTemplateSpec"
HASH_LABEL: Final = "pod-template-hash"
_ALPHABET: Final = "bcdfghjklmnpqrstvwxz2456789"
"""Without vowels and look-alikes, so that no name is a word (apimachinery `rand`)."""
_EMPTY_MEANS_ABSENT: Final = frozenset(("resources", "securityContext", "metadata"))


def new_pod(
    kind: Kind,
    owner: ObjectMeta,
    template: Mapping[str, Any],
    *,
    name: str = "",
    labels: Mapping[str, str] | None = None,
    spec: Mapping[str, Any] | None = None,
) -> Json:
    """Build the pod of a template, owned by its controller.

    Args:
        kind: Kind of the controller.
        owner: Its metadata.
        template: The pod template.
        name: The pod's name; without one the API server picks it.
        labels: Labels besides the template's.
        spec: Fields of the spec that replace the template's.
    """
    meta = {**template_meta(template)}
    if labels:
        meta["labels"] = {**(meta.get("labels") or {}), **labels}
    kept = {key: meta[key] for key in ("labels", "annotations", "finalizers") if meta.get(key)}
    return {
        "apiVersion": POD.api_version,
        "kind": POD.kind,
        "metadata": {
            **({"name": name} if name else {}),
            "generateName": generate_name(owner.name),
            "namespace": owner.namespace,
            **kept,
            "ownerReferences": [controller_reference(kind, owner)],
        },
        "spec": {**(template.get("spec") or {}), **(spec or {})},
    }


def generate_name(name: str) -> str:
    """Return the `generateName` for the pods of the owner `name`; the API server shortens it."""
    return f"{name}-"


def template_meta(template: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the metadata of a pod template, which may have none."""
    return template.get("metadata") or {}


def normalize_template(template: Mapping[str, Any]) -> Json:
    """Return a pod template in comparable form: no hash label, nulls or empty defaults."""
    copy: Json = _strip_empty_values(template)
    labels = copy.get("metadata", {}).get("labels", {})
    if HASH_LABEL in labels:
        copy["metadata"] = {
            **copy["metadata"],
            "labels": {k: v for k, v in labels.items() if k != HASH_LABEL},
        }
    return copy


def find_matching_template(
    template: Mapping[str, Any], among: Iterable[T], template_of: Callable[[T], Mapping[str, Any]]
) -> tuple[list[T], bool]:
    """Return the items of `among` that hold the pod `template`, and whether they match exactly.

    The items are ReplicaSets or ControllerRevisions. Earlier releases stored zero values such as
    `value: ""`, and made a revision for each spelling. Exact matches win, so the current revision
    stays current; without one, templates that differ only in zero values match.
    """
    wanted = normalize_template(template)
    forms = [(each, normalize_template(template_of(each))) for each in among]
    if same := [each for each, form in forms if form == wanted]:
        return same, True
    wanted = _normalize_by_schema(wanted) if forms else wanted
    return [each for each, form in forms if _normalize_by_schema(form) == wanted], False


def _normalize_by_schema(template: Json) -> Json:
    from wherry.kinds.catalogue import get_schema  # slow, and `kubectl why` seldom gets here

    stored: Json = get_schema().check_for_definition(_TEMPLATE)(template, None, TypeCheckReport())
    return stored


def _strip_empty_values(value: Any) -> Any:
    if isinstance(value, list):
        return [_strip_empty_values(item) for item in value]
    if not isinstance(value, (dict, Mapping)):  # the test for a dict is much faster
        return value
    kept = {}
    for name, item in value.items():
        if type(item) in (str, int, bool):
            kept[name] = item
        elif item is not None and item != []:
            stripped = _strip_empty_values(item)
            if stripped != {} or name not in _EMPTY_MEANS_ABSENT:
                kept[name] = stripped
    return kept


def template_hash(template: Mapping[str, Any], collision_count: int = 0) -> str:
    """Return the pod-template-hash: the same for equal templates, at most 10 characters."""
    text = msgspec.json.encode(
        [normalize_template(template), collision_count], order="deterministic"
    )
    number = int.from_bytes(hashlib.sha256(text).digest()[:4], "big")
    return "".join(_ALPHABET[ord(c) % len(_ALPHABET)] for c in str(number))
