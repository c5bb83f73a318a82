"""Discovery documents: kinds, verbs and subresources of this server. Pure.

    /api /apis /apis/G /api/v1 /apis/G/V    the legacy documents; kopf and the Python dynamic
                                            client know no others
    /api /apis with Accept ...;as=APIGroupDiscoveryList    the aggregated ones (v2, v2beta1):
                                            all that a client needs in two requests

Every document follows from the catalogue, and is computed anew when that has changed.
"""

import hashlib
from base64 import b64encode
from typing import Any

import orjson

from wherry.apiserver.documents.document import Document
from wherry.kinds.catalogue import Catalogue
from wherry.kinds.custom.version import priority
from wherry.kinds.resource import Resource, Subresource

_AGGREGATED = "application/json;g=apidiscovery.k8s.io;v={};as=APIGroupDiscoveryList"


def aggregated_version(accept: str) -> str | None:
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
        self._grouped: dict[str, dict[str, list[Resource]]] = {}
        self._documents: dict[tuple[str, ...], Document] = {}

    @property
    def _groups(self) -> dict[str, dict[str, list[Resource]]]:
        """Return the served resources by API group and version.

        If the catalogue has changed, they are regrouped and the cached documents are dropped.
        """
        if self._known != self._catalogue.version:
            self._known, self._grouped = self._catalogue.version, {}
            self._documents.clear()
            for row in self._catalogue.rows:
                versions = self._grouped.setdefault(row.kind.group, {})
                versions.setdefault(row.kind.version, []).append(row)
            for group, versions in self._grouped.items():
                self._grouped[group] = {v: versions[v] for v in sorted(versions, key=priority)}
                for rows in versions.values():
                    rows.sort(key=lambda row: row.kind.plural)  # the order of `kubectl get all`
        return self._grouped

    def core(self, address: str) -> Document:
        """Return the APIVersions document of `/api`, with `address` as the `serverAddress`."""
        body = {
            "kind": "APIVersions",
            "versions": list(self._groups.get("", ())),
            "serverAddressByClientCIDRs": [{"clientCIDR": "0.0.0.0/0", "serverAddress": address}],
        }
        return self._document(("core", address), body)

    def groups(self) -> Document:
        """Return the APIGroupList of `/apis` (legacy discovery)."""
        groups = [_group(name, list(versions)) for name, versions in self._groups.items() if name]
        return self._document(
            ("groups",), {"kind": "APIGroupList", "apiVersion": "v1", "groups": groups}
        )

    def group(self, name: str) -> Document | None:
        """Return the APIGroup document of `/apis/<name>`, None if there is no such group."""
        versions = self._groups.get(name)
        if not name or versions is None:
            return None
        head = {"kind": "APIGroup", "apiVersion": "v1"}
        return self._document(("group", name), head | _group(name, list(versions)))

    def paths(self) -> list[str]:
        """Return the URL paths of all legacy discovery documents."""
        found = ["/api", "/apis"]
        for group, versions in self._groups.items():
            root = f"/apis/{group}" if group else "/api"
            found += [root] if group else []
            found += [f"{root}/{version}" for version in versions]
        return found

    def resources(self, group: str, version: str) -> Document | None:
        """Return the APIResourceList of a group ("": core) and version; None if not served."""
        rows = self._groups.get(group, {}).get(version)
        if rows is None:
            return None
        entries: list[dict[str, Any]] = []
        for row in rows:
            entries.append(_resource(row))
            entries += [_subresource(row, sub) for sub in row.subresources]
        content = {
            "kind": "APIResourceList",
            **({"apiVersion": "v1"} if group else {}),
            "groupVersion": rows[0].kind.api_version,
            "resources": entries,
        }
        return self._document(("resources", group, version), content)

    def aggregated(self, version: str, *, core: bool) -> Document:
        """Return the APIGroupDiscoveryList of `/api` if `core`, else that of `/apis`.

        `version` is the version of the discovery format, v2 or v2beta1.
        """
        items = [
            _aggregated_group(name, versions)
            for name, versions in self._groups.items()
            if core == (name == "")
        ]
        content = {
            "kind": "APIGroupDiscoveryList",
            "apiVersion": f"apidiscovery.k8s.io/{version}",
            "metadata": {},
            "items": items,
        }
        key = ("aggregated", version, "core" if core else "groups")
        return self._document(key, content, _AGGREGATED.format(version))

    def _document(
        self, key: tuple[str, ...], content: dict[str, Any], media: str = "application/json"
    ) -> Document:
        known = self._documents.get(key)
        if known is None:
            known = self._documents[key] = Document(orjson.dumps(content), media)
        return known


def _group(name: str, versions: list[str]) -> dict[str, Any]:
    entries = [{"groupVersion": f"{name}/{version}", "version": version} for version in versions]
    return {"name": name, "versions": entries, "preferredVersion": entries[0]}


def _names(row: Resource) -> dict[str, Any]:
    named = {"shortNames": row.short_names, "categories": row.categories}
    return {key: list(value) for key, value in named.items() if value}


def _resource(row: Resource) -> dict[str, Any]:
    entry = {
        "name": row.kind.plural,
        "singularName": row.singular,
        "namespaced": row.kind.namespaced,
        "kind": row.kind.kind,
        "verbs": list(row.verbs),
        **_names(row),
    }
    if row.storage_prefix or (row.conversion and not row.custom):
        kind = row.conversion.stored if row.conversion else row.kind
        stored = row.custom.storage if row.custom else f"{kind.group}/{kind.version}"
        address = f"{stored}/{kind.kind}"
        digest = hashlib.sha256(address.encode()).digest()
        entry["storageVersionHash"] = b64encode(digest[:8]).decode()
    return entry


def _body(row: Resource, sub: Subresource) -> tuple[str, str, str]:
    return sub.body or (row.kind.group, row.kind.version, row.kind.kind)


def _subresource(row: Resource, sub: Subresource) -> dict[str, Any]:
    group, version, kind = _body(row, sub)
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
        "responseKind": _address((row.kind.group, row.kind.version, row.kind.kind)),
        "scope": "Namespaced" if row.kind.namespaced else "Cluster",
        "singularResource": row.singular,
        "verbs": list(row.verbs),
        **_names(row),
    }
    if row.subresources:
        entry["subresources"] = [
            {
                "subresource": sub.name,
                "responseKind": _address(_body(row, sub)),
                "verbs": list(sub.verbs),
            }
            for sub in row.subresources
        ]
    return entry


def _address(gvk: tuple[str, str, str]) -> dict[str, str]:
    group, version, kind = gvk
    return {"group": group, "version": version, "kind": kind}
