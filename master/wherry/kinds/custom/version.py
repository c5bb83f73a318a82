"""One version of a CustomResourceDefinition: its names, schemas and conversion. Pure."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from wherry.api import Object
from wherry.kinds.custom.structural import EMBEDDED, INT_OR_STRING, Schema, StructuralSchema
from wherry.kinds.schema.definitions import OBJECT_META


@dataclass(frozen=True, eq=False)
class CustomVersion:
    """One version of a CustomResourceDefinition; it is built anew when the definition changes.

    Attributes:
        uid: The CRD's `metadata.uid`.
        names: The CRD's `status.acceptedNames`.
        entry: This version's entry of `spec.versions`.
        schemas: The schemas of all versions by apiVersion, since a stored object may have any.
        api_version: The apiVersion of this version.
        storage: The apiVersion in which objects are written.
        webhook: `spec.conversion.webhook`; None if the versions differ in apiVersion only.
    """

    uid: str
    names: Object
    entry: Object
    schemas: Mapping[str, StructuralSchema]
    api_version: str
    storage: str
    webhook: Object | None

    @property
    def structural_schema(self) -> StructuralSchema:
        """The structural schema of this version of the CRD."""
        return self.schemas[self.api_version]

    @property
    def subresources(self) -> Object:
        """This CRD version's `subresources`, with the optional keys `status` and `scale`."""
        return self.entry.get("subresources") or {}

    @cached_property
    def published_schema(self) -> Schema:
        """The schema for OpenAPI and server-side apply, with apiVersion, kind and metadata."""
        return expand_for_openapi(self.structural_schema.schema, root=True)


def expand_for_openapi(schema: Schema, *, root: bool = False) -> Schema:
    """Return a schema with the fields that its `x-kubernetes-` extensions imply."""
    out = dict(schema)
    if "properties" in schema:
        out["properties"] = {
            name: expand_for_openapi(each) for name, each in schema["properties"].items()
        }
    for word in ("items", "additionalProperties"):
        if isinstance(schema.get(word), dict):
            out[word] = expand_for_openapi(schema[word])
    if schema.get(INT_OR_STRING):
        out.setdefault("anyOf", [{"type": "integer"}, {"type": "string"}])
    if root or schema.get(EMBEDDED):
        text = {"type": "string"}
        head = {"apiVersion": text, "kind": text, "metadata": {"$ref": OBJECT_META}}
        out |= {"type": "object", "properties": out.get("properties", {}) | head}
    return out


def version_sort_key(version: str) -> tuple[int, int, int, str]:
    """Return the sort key that orders API versions as discovery does.

    The order is v2, v1, v2beta1, v1beta2, v1beta1, v1alpha1, then other names alphabetically.
    """
    found = re.fullmatch(r"v([0-9]+)(?:(beta|alpha)([0-9]+))?", version)
    if found is None:
        return 3, 0, 0, version
    major, stage, minor = found.groups()
    return (None, "beta", "alpha").index(stage), -int(major), -int(minor or 0), version


def value_at(obj: Any, path: str) -> Any:
    """Return the value at a path such as `.spec.replicas`; None if there is none."""
    for name in path.removeprefix(".").split("."):
        obj = obj.get(name) if isinstance(obj, dict) else None
    return obj


def with_value(obj: Any, path: str, value: Any) -> Object:
    """Return a copy of `obj` with `value` at a `path` such as `.spec.replicas`.

    Only the objects along the path are copied.
    """
    name, dot, rest = path.removeprefix(".").partition(".")
    found = obj if isinstance(obj, dict) else {}
    return found | {name: with_value(found.get(name), dot + rest, value) if dot else value}
