"""The catalogue of all kinds that are served. Pure.

The catalogue collects `ROWS` from every module of this package; `wherry.kinds` says how to add one.
"""

from collections.abc import Iterable, Mapping, Sequence
from functools import cache
from importlib import import_module
from pkgutil import iter_modules
from types import MappingProxyType
from typing import Any, Final

import wherry.kinds
from wherry.api.errors import ServiceUnavailableError
from wherry.api.kinds import ORDER, Kind
from wherry.kinds.resource import Resource
from wherry.kinds.schema import GVK, Refuse, Schema, kubernetes_schema
from wherry.kinds.schema.decisions import DECISIONS
from wherry.kinds.schema.field_warnings import FieldWarnings
from wherry.kinds.schema.type_check import Check
from wherry.kinds.schema.zero_values import get_zero_table


def _collect_built_in_resources() -> dict[Kind, Resource]:
    """Collect `ROWS` of all modules, sorted by `kinds.ORDER`; kinds that it lacks come last."""
    modules = sorted(module.name for module in iter_modules(wherry.kinds.__path__))
    rows: list[Resource] = []
    for name in modules:
        rows += getattr(import_module(f"wherry.kinds.{name}"), "ROWS", ())
    place = {kind: index for index, kind in enumerate(ORDER)}
    return {row.kind: row for row in sorted(rows, key=lambda row: place.get(row.kind, len(place)))}


BUILT_IN: Final[Mapping[Kind, Resource]] = MappingProxyType(_collect_built_in_resources())
"""The kinds that every API server has."""
KINDS: Final = tuple(row.kind for row in BUILT_IN.values() if row.storage_prefix)
"""The kinds with stored objects, which the garbage collector and the namespace controller visit."""
GROUPS: Final = frozenset(kind.group for kind in BUILT_IN)
"""The API groups of the built-in kinds."""


@cache
def get_schema() -> Schema:
    """Return the schema of all built-in kinds, Kubernetes' and Wherry's, loaded at first use."""
    own = {name: each for row in BUILT_IN.values() for name, each in row.schema.items()}
    return Schema(kubernetes_schema().definitions.with_types(own), get_zero_table())


@cache
def get_field_warnings() -> FieldWarnings:
    """Return what warns of the built-in kinds' fields without effect."""
    return FieldWarnings(get_schema().definitions, DECISIONS)


def normalize(
    kind: Kind | GVK,
    obj: dict[str, Any],
    field_validation: str = "Warn",
    *,
    found: Sequence[str] = (),
    refuse: Refuse | None = None,
    check: Check | None = None,
) -> tuple[dict[str, Any], list[str]]:
    """Type-check an object of a built-in kind; return the normalised object and warnings.

    The parameters are those of `Schema.normalize`.
    """
    return get_schema().normalize(
        kind, obj, field_validation, found=found, refuse=refuse, check=check
    )


class Catalogue:
    """The resources that one API server serves, built-in and custom.

    Callers must not keep a `Resource` from here, because custom kinds come and go.
    """

    def __init__(self, rows: Iterable[Resource] = BUILT_IN.values()) -> None:
        self._rows: dict[Kind, Resource] = {}
        self._by_address: dict[tuple[str, str, str], Resource] = {}
        self._ordered: tuple[Resource, ...] = ()
        self.version = 0
        """Counts changes, so that cached documents and routes can be made again."""
        self.complete = True
        """False from the start of a server until it has read the CustomResourceDefinitions."""
        self.add(*rows)

    def add(self, *rows: Resource) -> None:
        """Add kinds to those that the API server serves."""
        for row in rows:
            kind = row.kind
            self._rows[kind] = row
            self._by_address[kind.group, kind.version, kind.plural] = row
        self._rebuild_indexes()

    def remove(self, *rows: Resource) -> None:
        """Remove kinds from those that the API server serves."""
        for row in rows:
            kind = row.kind
            del self._rows[kind], self._by_address[kind.group, kind.version, kind.plural]
        self._rebuild_indexes()

    def _rebuild_indexes(self) -> None:
        rows = self._rows.values()
        self._ordered = tuple(sorted(rows, key=lambda r: r.storage_prefix if r.custom else ""))
        self.version += 1

    @property
    def served_resources(self) -> tuple[Resource, ...]:
        """All served resources in discovery order: built-in ones, then custom ones by name."""
        return self._ordered

    @property
    def stored_resources(self) -> tuple[Resource, ...]:
        """The resources that are stored, each with its own key prefix and watch cache."""
        return tuple(row for row in self._rows.values() if row.storage_prefix)

    def find_by_plural(
        self, group: str, version: str, plural: str, by: str = "registry"
    ) -> Resource | None:
        """Return the `Resource` at a request's group, version and plural, or None.

        The result is also None if the resource's `answered_by` is not the handler named `by`.

        Raises:
            ServiceUnavailableError: custom kinds are not loaded yet. A client would take a 404 for
                a deletion.
        """
        row = self._by_address.get((group, version, plural))
        if row is None and not self.complete and "." in group and group not in GROUPS:
            raise ServiceUnavailableError("custom resources are not loaded yet", retry_after_s=1)
        return row if row is not None and row.answered_by == by else None

    def find_by_api_kind(self, api_version: str, kind: str) -> Resource | None:
        """Return the served `Resource` for an object's apiVersion and kind, or None."""
        named = (row for row in self._ordered if row.kind.kind == kind)
        return next((row for row in named if row.kind.api_version == api_version), None)

    def resource_for(self, kind: Kind) -> Resource:
        """Return the `Resource` that describes a served kind.

        Raises:
            KeyError: the kind is not served.
        """
        return self._rows[kind]
