"""Adds aggregated APIs to `/apis`, `/apis/GROUP` and `/openapi/v3`. Pure.

The documents are made from what the last check of each server found, so a server that is down never
delays discovery: its version is listed as `Stale`.

Built-in and custom groups come before the aggregated ones, whatever the priorities of APIServices.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import lru_cache

import msgspec
import orjson

from wherry.api import Object
from wherry.apiserver.documents.discovery import Discovery
from wherry.apiserver.documents.document import CachedDocument
from wherry.apiserver.documents.openapi import OpenApi
from wherry.kinds.catalogue import Catalogue


class ApiResource(msgspec.Struct, frozen=True, rename="camel"):
    """One resource in an aggregated server's APIResourceList."""

    name: str
    singular_name: str = ""
    namespaced: bool = False
    group: str = ""
    version: str = ""
    kind: str = ""
    verbs: tuple[str, ...] | None = None
    short_names: tuple[str, ...] | None = None
    categories: tuple[str, ...] | None = None


class ApiResourceList(msgspec.Struct):
    """The answer to `GET /apis/GROUP/VERSION`."""

    resources: tuple[ApiResource, ...] | None = None


@dataclass(frozen=True, slots=True)
class DiscoveredApi:
    """The group, version and resources of an aggregated API, as its last check found them.

    `resources` is None while the aggregated server is not available.
    """

    group: str
    version: str
    resources: tuple[ApiResource, ...] | None = None
    has_openapi: bool = False

    @property
    def path(self) -> str:
        """The API's URL path without a leading slash: `apis/GROUP/VERSION`."""
        return f"apis/{self.group}/{self.version}"


Apis = Callable[[], tuple[DiscoveredApi, ...]]
"""Returns the aggregated APIs, the preferred ones first."""


class MergedDiscovery(Discovery):
    """Discovery documents with the built-in and custom API groups, then the aggregated groups."""

    def __init__(self, catalogue: Catalogue, apis: Apis) -> None:
        super().__init__(catalogue)
        self._apis = apis

    def api_group_list(self) -> CachedDocument:
        """Return the APIGroupList of `/apis` (legacy discovery), with aggregated groups."""
        return _merge_into_document(
            super().api_group_list(), self._apis(), _add_to_legacy_discovery
        )

    def api_group(self, name: str) -> CachedDocument | None:
        """Return the APIGroup document of `/apis/<name>`, None if there is no such group."""
        if all(api.group != name for api in self._apis()):
            return super().api_group(name)
        (group,) = (
            g for g in orjson.loads(self.api_group_list().body)["groups"] if g["name"] == name
        )
        return CachedDocument(orjson.dumps({"kind": "APIGroup", "apiVersion": "v1", **group}))

    def document_paths(self) -> list[str]:
        """Return the URL paths of all legacy discovery documents, aggregated APIs included."""
        more = (path for api in self._apis() for path in (f"/apis/{api.group}", f"/{api.path}"))
        return list(dict.fromkeys([*super().document_paths(), *more]))

    def aggregated_discovery(self, version: str, *, core: bool) -> CachedDocument:
        """Return the APIGroupDiscoveryList of `/api` if `core`, else that of `/apis`."""
        own = super().aggregated_discovery(version, core=core)
        return (
            own if core else _merge_into_document(own, self._apis(), _add_to_aggregated_discovery)
        )


class MergedOpenApi(OpenApi):
    """Lists the OpenAPI v3 documents of aggregated servers; requests for them are forwarded."""

    def __init__(self, catalogue: Catalogue, apis: Apis) -> None:
        super().__init__(catalogue)
        self._apis = apis

    def v3_index(self) -> CachedDocument:
        """Return the index `/openapi/v3`, with the paths of the aggregated APIs added."""
        return _merge_into_document(super().v3_index(), self._apis(), _add_to_openapi_index)


@lru_cache(8)
def _merge_into_document(
    own: CachedDocument,
    apis: tuple[DiscoveredApi, ...],
    add: Callable[[Object, DiscoveredApi], None],
) -> CachedDocument:
    if not apis:
        return own
    content = orjson.loads(own.body)
    for api in apis:
        add(content, api)
    return CachedDocument(orjson.dumps(content), own.content_type)


def _add_to_legacy_discovery(content: Object, api: DiscoveredApi) -> None:
    version = {"groupVersion": f"{api.group}/{api.version}", "version": api.version}
    group = next((each for each in content["groups"] if each["name"] == api.group), None)
    if group is None:
        content["groups"].append(
            {"name": api.group, "versions": [version], "preferredVersion": version}
        )
    else:
        group["versions"].append(version)


def _add_to_aggregated_discovery(content: Object, api: DiscoveredApi) -> None:
    freshness = "Stale" if api.resources is None else "Current"
    version = {"version": api.version, "resources": _nest_subresources(api), "freshness": freshness}
    group = next((each for each in content["items"] if each["metadata"]["name"] == api.group), None)
    if group is None:
        content["items"].append({"metadata": {"name": api.group}, "versions": [version]})
    else:
        group["versions"].append(version)


def _add_to_openapi_index(content: Object, api: DiscoveredApi) -> None:
    if api.has_openapi:
        content["paths"][api.path] = {"serverRelativeURL": f"/openapi/v3/{api.path}"}


def _nest_subresources(api: DiscoveredApi) -> Sequence[Object]:
    """Return an API's resources for aggregated discovery, with subresources nested under them.

    A missing parent is made up: a metrics adapter lists `pods/METRIC` without `pods`.
    """
    found: dict[str, Object] = {}
    for each in api.resources or ():
        name, _, part = each.name.partition("/")
        scope = "Namespaced" if each.namespaced else "Cluster"
        parent = found.setdefault(name, {"resource": name, "scope": scope, "responseKind": {}})
        kind = {
            "group": each.group or api.group,
            "version": each.version or api.version,
            "kind": each.kind,
        }
        entry = {"responseKind": kind, "verbs": each.verbs or ()}
        if part:
            parent.setdefault("subresources", []).append({"subresource": part, **entry})
        else:
            parent.update(
                entry,
                singularResource=each.singular_name,
                shortNames=each.short_names or (),
                categories=each.categories or (),
            )
    return list(found.values())
