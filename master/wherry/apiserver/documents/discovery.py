"""Discovery documents: kinds, verbs and subresources of this server. Pure.

    /api /apis /apis/G /api/v1 /apis/G/V    the legacy documents; kopf and the Python dynamic
                                            client know no others
    /api /apis with Accept ...;as=APIGroupDiscoveryList    the aggregated ones (v2, v2beta1):
                                            all that a client needs in two requests

Every document follows from the catalogue, and is computed anew when that has changed.
"""

import hashlib
from base64 import b64encode
from collections.abc import Callable
from typing import Any

import orjson

from wherry.apiserver.documents.document import CachedDocument
from wherry.kinds.catalogue import Catalogue
from wherry.kinds.custom.version import version_sort_key
from wherry.kinds.resource import Resource, Subresource

_AGGREGATED = "application/json;g=apidiscovery.k8s.io;v={};as=APIGroupDiscoveryList"
_Groups = dict[str, dict[str, list[Resource]]]
"""Resources by API group and version."""


def preferred_discovery_version(accept: str) -> str | None:
    """Return the aggregated discovery version (v2, v2beta1) that an Accept header prefers.

    Return None if the header prefers legacy discovery.
    """
    for part in accept.split(","):
        words = {word.strip() for word in part.split(";")}
        if "application/json" not in words or "g=apidiscovery.k8s.io" not in words:
            if words & {"application/json", "*/*", "application/*"}:
                return None
            continue
        for version in ("v2", "v2beta1"):
            if {f"v={version}", "as=APIGroupDiscoveryList"} <= words:
                return version
    return None


class Discovery:
    """Builds and caches the discovery documents for the resources of a catalogue."""

    def __init__(self, catalogue: Catalogue) -> None:
        self._catalogue = catalogue
        self._known = 0
        self._grouped: _Groups = {}
        self._documents: dict[tuple[str, ...], CachedDocument] = {}

    @property
    def _resources_by_group(self) -> _Groups:
        """Return the served resources by API group and version.

        If the catalogue has changed, they are regrouped and the cached documents are dropped.
        """
        if self._known != self._catalogue.version:
            self._known = self._catalogue.version
            self._grouped = {}
            self._documents.clear()
            for row in self._catalogue.served_resources:
                versions = self._grouped.setdefault(row.kind.group, {})
                versions.setdefault(row.kind.version, []).append(row)
            for group, versions in self._grouped.items():
                if len(versions) > 1:
                    ordered = sorted(versions, key=version_sort_key)
                    self._grouped[group] = {version: versions[version] for version in ordered}
                for rows in versions.values():
                    rows.sort(key=lambda row: row.kind.plural)  # the order of `kubectl get all`
        return self._grouped

    def api_versions(self, address: str) -> CachedDocument:
        """Return the APIVersions document of `/api`, with `address` as the `serverAddress`."""
        body = {
            "kind": "APIVersions",
            "versions": list(self._resources_by_group.get("", ())),
            "serverAddressByClientCIDRs": [{"clientCIDR": "0.0.0.0/0", "serverAddress": address}],
        }
        return self._cached_document(("core", address), lambda: body)

    def api_group_list(self) -> CachedDocument:
        """Return the APIGroupList of `/apis` (legacy discovery)."""
        groups = self._resources_by_group
        return self._cached_document(("groups",), lambda: _group_list(groups))

    def api_group(self, name: str) -> CachedDocument | None:
        """Return the APIGroup document of `/apis/<name>`, None if there is no such group."""
        versions = self._resources_by_group.get(name)
        if not name or versions is None:
            return None
        head = {"kind": "APIGroup", "apiVersion": "v1"}
        return self._cached_document(
            ("group", name), lambda: head | _group_entry(name, list(versions))
        )

    def document_paths(self) -> list[str]:
        """Return the URL paths of all legacy discovery documents."""
        found = ["/api", "/apis"]
        for group, versions in self._resources_by_group.items():
            root = f"/apis/{group}" if group else "/api"
            found += [root] if group else []
            found += [f"{root}/{version}" for version in versions]
        return found

    def api_resource_list(self, group: str, version: str) -> CachedDocument | None:
        """Return the APIResourceList of a group ("": core) and version; None if not served."""
        rows = self._resources_by_group.get(group, {}).get(version)
        if rows is None:
            return None
        return self._cached_document(("resources", group, version), lambda: _resource_list(rows))

    def aggregated_discovery(self, version: str, *, core: bool) -> CachedDocument:
        """Return the APIGroupDiscoveryList of `/api` if `core`, else that of `/apis`.

        `version` is the version of the discovery format, v2 or v2beta1.
        """
        groups = self._resources_by_group
        return self._cached_document(
            ("aggregated", version, "core" if core else "groups"),
            lambda: _aggregated_list(groups, version, core=core),
            _AGGREGATED.format(version),
        )

    def _cached_document(
        self, key: tuple[str, ...], build: Callable[[], object], media: str = "application/json"
    ) -> CachedDocument:
        """The caller first reads `_resources_by_group`, which drops outdated documents."""
        known = self._documents.get(key)
        if known is None:
            known = self._documents[key] = CachedDocument(orjson.dumps(build()), media)
        return known


def _group_list(groups: _Groups) -> dict[str, Any]:
    entries = [_group_entry(name, list(versions)) for name, versions in groups.items() if name]
    return {"kind": "APIGroupList", "apiVersion": "v1", "groups": entries}


def _resource_list(rows: list[Resource]) -> dict[str, Any]:
    entries: list[dict[str, Any]] = []
    for row in rows:
        entries.append(_resource_entry(row))
        entries += [_subresource_entry(row, sub) for sub in row.subresources]
    return {
        "kind": "APIResourceList",
        **({"apiVersion": "v1"} if rows[0].kind.group else {}),
        "groupVersion": rows[0].kind.api_version,
        "resources": entries,
    }


def _aggregated_list(groups: _Groups, version: str, *, core: bool) -> dict[str, Any]:
    return {
        "kind": "APIGroupDiscoveryList",
        "apiVersion": f"apidiscovery.k8s.io/{version}",
        "metadata": {},
        "items": [
            _aggregated_group(name, versions)
            for name, versions in groups.items()
            if core == (name == "")
        ],
    }


def _group_entry(name: str, versions: list[str]) -> dict[str, Any]:
    entries = [{"groupVersion": f"{name}/{version}", "version": version} for version in versions]
    return {"name": name, "versions": entries, "preferredVersion": entries[0]}


def _short_names_and_categories(row: Resource) -> dict[str, Any]:
    named = {"shortNames": row.short_names, "categories": row.categories}
    return {key: list(value) for key, value in named.items() if value}


def _resource_entry(row: Resource) -> dict[str, Any]:
    entry = {
        "name": row.kind.plural,
        "singularName": row.singular,
        "namespaced": row.kind.namespaced,
        "kind": row.kind.kind,
        "verbs": list(row.verbs),
        **_short_names_and_categories(row),
    }
    if row.storage_prefix or (row.conversion and not row.custom):
        kind = row.conversion.stored if row.conversion else row.kind
        stored = row.custom.storage if row.custom else f"{kind.group}/{kind.version}"
        address = f"{stored}/{kind.kind}"
        digest = hashlib.sha256(address.encode()).digest()
        entry["storageVersionHash"] = b64encode(digest[:8]).decode()
    return entry


def _subresource_gvk(row: Resource, sub: Subresource) -> tuple[str, str, str]:
    return sub.body or (row.kind.group, row.kind.version, row.kind.kind)


def _subresource_entry(row: Resource, sub: Subresource) -> dict[str, Any]:
    group, version, kind = _subresource_gvk(row, sub)
    entry: dict[str, Any] = {
        "name": f"{row.kind.plural}/{sub.name}",
        "singularName": "",
        "namespaced": row.kind.namespaced,
    }
    if (group, version) != (row.kind.group, row.kind.version):
        entry |= {"group": group, "version": version}
    return entry | {"kind": kind, "verbs": list(sub.verbs)}


def _aggregated_group(name: str, versions: dict[str, list[Resource]]) -> dict[str, Any]:
    return {
        "metadata": {"name": name, "creationTimestamp": None},
        "versions": [
            {
                "version": version,
                "resources": [_aggregated_resource(row) for row in rows],
                "freshness": "Current",
            }
            for version, rows in versions.items()
        ],
    }


def _aggregated_resource(row: Resource) -> dict[str, Any]:
    entry = {
        "resource": row.kind.plural,
        "responseKind": _gvk_json((row.kind.group, row.kind.version, row.kind.kind)),
        "scope": "Namespaced" if row.kind.namespaced else "Cluster",
        "singularResource": row.singular,
        "verbs": list(row.verbs),
        **_short_names_and_categories(row),
    }
    if row.subresources:
        entry["subresources"] = [
            {
                "subresource": sub.name,
                "responseKind": _gvk_json(_subresource_gvk(row, sub)),
                "verbs": list(sub.verbs),
            }
            for sub in row.subresources
        ]
    return entry


def _gvk_json(gvk: tuple[str, str, str]) -> dict[str, str]:
    group, version, kind = gvk
    return {"group": group, "version": version, "kind": kind}
