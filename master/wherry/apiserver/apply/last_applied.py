"""Upgrades from client-side to server-side apply, for kubectl (upstream's lastAppliedManager).

`kubectl apply` keeps the applied configuration in an annotation, and its fields belong to the
manager `kubectl-client-side-apply`. When the same user continues with `--server-side`, the fields
that are in the annotation and have not changed since are handed to the new manager, so they are no
conflicts.
"""

from typing import Any

import orjson

from wherry.apiserver.apply.field_diff import configured_fields, diff_fields
from wherry.apiserver.apply.fieldset import FieldSet, difference
from wherry.apiserver.apply.merge_strategies import MergeType

ANNOTATION = "kubectl.kubernetes.io/last-applied-configuration"
KUBECTL = "kubectl"
MAX_ANNOTATIONS_BYTES = 256 * 1024


def last_applied_annotation(obj: dict[str, Any]) -> str:
    """Return the object's `last-applied-configuration` annotation, "" if it has none."""
    text = ((obj.get("metadata") or {}).get("annotations") or {}).get(ANNOTATION)
    return text if isinstance(text, str) else ""


def unchanged_last_applied_fields(obj: dict[str, Any], typ: MergeType) -> FieldSet:
    """Return the fields of the last-applied annotation whose values `obj` still has."""
    try:
        config = orjson.loads(last_applied_annotation(obj))
    except orjson.JSONDecodeError:
        return {}
    if not isinstance(config, dict) or not isinstance(config.get("metadata"), dict):
        return {}
    since = diff_fields(config, obj, typ)
    fields = difference(configured_fields(config, typ), since.changed)
    return difference(fields, since.removed)


def with_last_applied(obj: dict[str, Any], config: dict[str, Any]) -> dict[str, Any]:
    """Return `obj` with `config` in its last-applied annotation, for later client-side applies.

    The annotation is removed if the annotations would exceed their size limit.
    """
    metadata = obj["metadata"]
    annotations = {**metadata["annotations"], ANNOTATION: _encode_last_applied(config)}
    if sum(len(k) + len(v) for k, v in annotations.items()) > MAX_ANNOTATIONS_BYTES:
        del annotations[ANNOTATION]
    return {**obj, "metadata": {**metadata, "annotations": annotations}}


def _encode_last_applied(config: dict[str, Any]) -> str:
    metadata = config["metadata"]
    annotations = {k: v for k, v in (metadata.get("annotations") or {}).items() if k != ANNOTATION}
    shown = {**config, "metadata": {**metadata, "annotations": annotations}}
    return orjson.dumps(shown, option=orjson.OPT_SORT_KEYS).decode() + "\n"
