"""`Resource`: the API server's description of one kind, an entry of the catalogue. Pure.

Each kind's module lists its entries in `ROWS`.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final

import orjson

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.api.kinds import Kind
from wherry.kinds.columns import GENERIC, Columns
from wherry.kinds.custom.version import CustomVersion
from wherry.kinds.strategy import Strategy

ALL_VERBS: Final = (
    "create",
    "delete",
    "deletecollection",
    "get",
    "list",
    "patch",
    "update",
    "watch",
)
_PLAIN: Final = Strategy()


@dataclass(frozen=True, slots=True)
class Subresource:
    """An API subresource such as `pods/eviction`: its name, verbs and the kind of its body."""

    name: str
    verbs: tuple[str, ...] = ("get", "patch", "update")
    body: tuple[str, str, str] | None = None
    """(group, version, kind) of what is sent, where it differs from the parent's."""


STATUS: Final = Subresource("status")
SCALE: Final = Subresource("scale", body=("autoscaling", "v1", "Scale"))
PROXY: Final = ("create", "delete", "get", "patch", "update")
"""Verbs of the subresource `proxy`, which forwards every request."""
ALL: Final = ("all",)
"""The category of `kubectl get all`."""


@dataclass(frozen=True, slots=True)
class Conversion:
    """Converts objects between a served kind and its stored kind, without changing the input."""

    kind: Kind
    stored: Kind
    to_stored: Callable[[Object], Object]
    from_stored: Callable[[Object], Object]
    fields: Mapping[str, str] = field(default_factory=dict)
    """Maps prefixes of this kind's field selectors to the fields of the stored object."""
    refused: Callable[[Object, Object | None], list[Cause]] | None = None
    """The further rules of this version: returns the errors in a new object, given the old one
    (None for a creation). Both are in the stored version."""

    def to_stored_object(self, obj: Object) -> Object:
        """Convert `obj` from the served kind to the stored kind, with `apiVersion` and `kind`."""
        return self.to_stored(obj) | _type_meta(self.stored)

    def to_served_object(self, obj: Object) -> Object:
        """Convert `obj` from the stored kind to the served kind, with `apiVersion` and `kind`."""
        return self.from_stored(obj) | _type_meta(self.kind)

    def to_served_json(self, raw: bytes) -> bytes:
        """Convert the JSON of a stored object to the JSON of the served kind."""
        return orjson.dumps(self.to_served_object(orjson.loads(raw)))

    def to_stored_selector(self, selector: str) -> str:
        """Rewrite a field selector on the served kind to the field names of the stored kind."""
        return ",".join(self._to_stored_term(term) for term in selector.split(","))

    def _to_stored_term(self, term: str) -> str:
        for name, stored in self.fields.items():
            rest = term.removeprefix(name)
            if rest != term and rest[:1] in (".", "=", "!"):
                return stored + rest
        return term


def _type_meta(kind: Kind) -> Object:
    return {"apiVersion": kind.api_version, "kind": kind.kind}


@dataclass(frozen=True, slots=True, eq=False)
class Resource:
    """The API server's description of one kind: strategy, columns, storage, verbs and names.

    Instances are compared and hashed by identity.
    """

    kind: Kind
    strategy: Strategy = _PLAIN
    """The kind's defaults, validation and warnings."""
    columns: Columns = GENERIC
    """What `kubectl get` shows."""
    storage_prefix: str = ""
    """The prefix of the keys in the store; by default `/registry/PLURAL/`."""
    short_names: tuple[str, ...] = ()
    categories: tuple[str, ...] = ()
    subresources: tuple[Subresource, ...] = ()
    field_selectors: tuple[str, ...] = ()
    """The fields that a field selector may name, besides those of the metadata; see
    `supports_field_selector`.
    """
    unknown_field_words: str = "field label not supported: {path}"
    """The message for an unsupported field selector, if the kind has selectors of its own."""
    verbs: tuple[str, ...] = ALL_VERBS
    returns_deleted: bool = False
    """DELETE answers with the object, and not with a Status. Clients with typed models
    (kubernetes for Python) refuse the other one. Source: `ReturnDeletedObject` in kubernetes
    `pkg/registry/*/*/storage`."""
    stored_as: Kind | None = None
    """The kind as which these objects are stored, if that is of another version or group."""
    conversion: Conversion | None = None
    """Converts between this kind and the kind that it is stored as."""
    deprecated: str = ""
    """A warning with every request, for deprecated kinds (API lifecycle tags)."""
    answered_by: str = "registry"
    """The component that answers: the registry, or `reviews` and `metrics`, which store nothing."""
    custom: CustomVersion | None = None
    """The version of a CustomResourceDefinition that this row serves."""
    schema: Mapping[str, Object] = field(default_factory=dict)
    """The types of a kind that Kubernetes does not have, by name; see
    `schema.own.kind_definitions`.
    """
    effect: str = ""
    """The components that act on the objects, for docs/kinds.md; "" if they are only stored."""

    def __post_init__(self) -> None:
        """Default `storage_prefix` for a kind that stores objects of its own."""
        if not self.storage_prefix and self.answered_by == "registry" and self.stored_as is None:
            object.__setattr__(self, "storage_prefix", f"/registry/{self.kind.plural}/")

    @property
    def singular(self) -> str:
        """Return discovery's `singularName`; "" for metrics, as metrics-server gives none."""
        if self.custom is not None:
            return str(self.custom.names["singular"])
        return "" if self.answered_by == "metrics" else self.kind.kind.lower()

    @property
    def list_kind(self) -> str:
        """Return the `kind` of a list of these objects, such as `PodList`."""
        return str(self.custom.names["listKind"]) if self.custom else f"{self.kind.kind}List"

    def subresource(self, name: str) -> Subresource | None:
        """Return this kind's subresource `name`, such as `status`, or None if it has none."""
        return next((s for s in self.subresources if s.name == name), None)

    def storage_key(self, namespace: str, name: str) -> bytes:
        """Return an object's key in the store, such as `/registry/pods/default/web`."""
        if self.kind.namespaced and namespace:
            return f"{self.storage_prefix}{namespace}/{name}".encode()
        return f"{self.storage_prefix}{name}".encode()

    def key_prefix(self, namespace: str = "") -> bytes:
        """Return the storage prefix of all objects, or of one namespace's."""
        return self.storage_key(namespace, "")

    def supports_field_selector(self, path: str) -> bool:
        """Tell whether a field selector on this kind may name the field at `path`.

        A cluster-scoped kind takes `metadata.namespace` only if it has no selectors of its own.
        """
        if path == "metadata.namespace":
            return self.kind.namespaced or not (self.field_selectors or self.custom)
        return path == "metadata.name" or path in self.field_selectors

    def unknown_field_message(self, path: str) -> str:
        """Return the error message for a field selector on the unsupported field `path`.

        Built-in kinds that can be selected only by name and namespace share one wording.
        """
        if not self.field_selectors and self.custom is None:
            return (
                f'"{path}" is not a known field selector: '
                'only "metadata.name", "metadata.namespace"'
            )
        return self.unknown_field_words.format(path=path)

    def owns_key(self, key: bytes) -> bool:
        """Tell whether a store key below this resource's prefix belongs to one of its objects.

        `/coreos.com/network/` holds the network's configuration, and below it
        `subnets/` is another resource.
        """
        return key.count(b"/", len(self.storage_prefix)) == int(self.kind.namespaced)
