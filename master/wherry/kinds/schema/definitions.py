"""The OpenAPI definitions of all API types, by name or by group, version and kind.

A definition is a dict with `type`, `properties`, `required`, `items`,
`additionalProperties`, `format`, `$ref` (here a bare name) and Kubernetes' own `x-kubernetes-...`
keys. Names are those of the published OpenAPI documents (`io.k8s.api.core.v1.Pod`), since
clients see them.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from importlib.resources import files
from typing import Any

import orjson

from wherry.api.kinds import Kind

GVK = tuple[str, str, str]
"""Group, version and kind; names a type that need not have a row in the catalogue."""

QUANTITY = "io.k8s.apimachinery.pkg.api.resource.Quantity"
INT_OR_STRING = "io.k8s.apimachinery.pkg.util.intstr.IntOrString"
TIME = "io.k8s.apimachinery.pkg.apis.meta.v1.Time"
MICRO_TIME = "io.k8s.apimachinery.pkg.apis.meta.v1.MicroTime"
OBJECT_META = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"
LIST_META = "io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta"
DELETE_OPTIONS = "io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions"
RAW_EXTENSION = "io.k8s.apimachinery.pkg.runtime.RawExtension"
EXTENSIONS = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1."
ANY_JSON = f"{EXTENSIONS}JSON"
JSON_SCHEMA = f"{EXTENSIONS}JSONSchemaProps"

GVK_KEY = "x-kubernetes-group-version-kind"
KEY_DEFAULTS = {
    "io.k8s.api.core.v1.ContainerPort": {"protocol": "TCP"},
    "io.k8s.api.core.v1.LocalObjectReference": {"name": ""},
    "io.k8s.api.core.v1.ServicePort": {"protocol": "TCP"},
}
"""Defaults of list keys in built-in kinds, such as a port's `protocol`, where they are not Go's
zero value."""


def gvk_of(kind: Kind | GVK) -> GVK:
    """Return group, version and kind of a `Kind`; such a tuple is returned as it is."""
    return (kind.group, kind.version, kind.kind) if isinstance(kind, Kind) else kind


@dataclass(frozen=True, slots=True)
class Definitions:
    """The OpenAPI definitions by name; `names` maps a group, version and kind to such a name."""

    version: str
    types: dict[str, dict[str, Any]]
    names: dict[GVK, str]

    @classmethod
    def load(cls) -> "Definitions":
        """Read Kubernetes' types from the generated data of this package."""
        raw = files("wherry.kinds.schema").joinpath("data/definitions.json").read_bytes()
        data = orjson.loads(raw)
        return cls(data["version"], {}, {}).with_types(data["definitions"])

    def with_types(self, types: Mapping[str, dict[str, Any]]) -> "Definitions":
        """Return a copy that also has the OpenAPI definitions in `types`."""
        names = {
            (gvk["group"], gvk["version"], gvk["kind"]): name
            for name, definition in types.items()
            for gvk in definition.get(GVK_KEY, ())
        }
        return Definitions(self.version, {**self.types, **types}, self.names | names)

    def definition_name(self, kind: Kind | GVK) -> str | None:
        """Return the name of the OpenAPI definition of `kind`, or None if it is unknown.

        DeleteOptions is known in every group and version.
        """
        gvk = gvk_of(kind)
        return self.names.get(gvk) or (DELETE_OPTIONS if gvk[2] == "DeleteOptions" else None)

    def definition_for(self, kind: Kind | GVK) -> dict[str, Any] | None:
        """Return the OpenAPI definition of `kind`, or None if it is unknown."""
        name = self.definition_name(kind)
        return None if name is None else self.types[name]

    def resolve_ref(self, schema: dict[str, Any] | None) -> dict[str, Any]:
        """Follow `$ref` until a definition is reached; return {} for None or an unknown name."""
        while schema is not None and "$ref" in schema:
            schema = self.types.get(schema["$ref"])
        return schema or {}
