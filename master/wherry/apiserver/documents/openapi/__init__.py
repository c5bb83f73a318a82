"""The OpenAPI documents: what kubectl's explain, create and apply, and code generators read. Pure.

Begin with the class `OpenApi` in this file, and go on to `operations.py`.

    operations       every verb of every resource as a value; v2 and v3 are two renderings of it
    references       collects the definitions that some operations refer to
    crd_definitions  the types of custom kinds
    v3               /openapi/v3 (the root, with hashes) and one document for each group version
    v2               /openapi/v2 as JSON
    v2_protobuf      the same as protobuf, which kubectl up to 1.27 cannot do without
    v3_protobuf      a v3 document as protobuf

kubectl looks at the PATCH operation of a kind for the parameters dryRun and fieldValidation before
it trusts the server with either. All documents are built at first use and kept with their
compressed form and hash, until a resource that they describe has changed.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cached_property
from typing import Any

import orjson

from wherry.api import version
from wherry.apiserver.documents.document import CachedDocument
from wherry.apiserver.documents.openapi import crd_definitions, v2, v2_protobuf, v3, v3_protobuf
from wherry.apiserver.documents.openapi.operations import OpenApiOperation, list_operations
from wherry.kinds.catalogue import Catalogue, get_schema
from wherry.kinds.resource import Resource
from wherry.kinds.schema import Definitions
from wherry.kinds.schema.descriptions import with_descriptions
from wherry.kinds.schema.enums import with_enums

Rows = Sequence[Resource]
V2_PROTOBUF_TYPE = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf"
"""The media type of the protobuf response, however the request spelled it: kubectl 1.20 fails on
`v2@v1.0`."""
V3_PROTOBUF_TYPE = "application/com.github.proto-openapi.spec.v3.v1.0+protobuf"


class OpenApi:
    """Builds and caches the OpenAPI v2 and v3 documents for the resources of a catalogue."""

    def __init__(self, catalogue: Catalogue, definitions: Definitions | None = None) -> None:
        self._catalogue = catalogue
        self._definitions = definitions or get_schema().definitions
        self._kept: dict[str, tuple[Rows, CachedDocument]] = {}

    @property
    def _described_resources(self) -> Rows:
        """Return the resources that OpenAPI describes: all but those of metrics.k8s.io."""
        return [row for row in self._catalogue.served_resources if row.answered_by != "metrics"]

    def v3_index(self) -> CachedDocument:
        """Return `/openapi/v3`: the URL of each group version's document, with its hash."""
        return self._cached_document("root", self._described_resources, self._build_v3_index)

    def v3_group_version(self, path: str) -> CachedDocument | None:
        """Return `/openapi/v3/PATH` (`api/v1`, `apis/apps/v1`), or None where there is none."""
        rows = _resources_by_path(self._described_resources).get(path)
        return None if rows is None else self._cached_document(path, rows, self._build_v3)

    def v3_protobuf(self, path: str, document: CachedDocument) -> CachedDocument:
        """Encode `document`, the OpenAPI v3 JSON of `path`, as gnostic's protobuf."""

        def convert(_: Rows) -> CachedDocument:
            return CachedDocument(v3_protobuf.encode(orjson.loads(document.body)), V3_PROTOBUF_TYPE)

        rows, current = self._kept.get(path, ((), None))
        return (
            self._cached_document(f"{path}.pb", rows, convert)
            if current is document
            else convert(())
        )

    def v2_json(self) -> CachedDocument:
        """Return `/openapi/v2` as JSON."""
        return self._cached_document(
            "v2",
            self._described_resources,
            lambda rows: CachedDocument(_encode_in_chunks(self._build_v2(rows))),
        )

    def v2_protobuf(self) -> CachedDocument:
        """Return `/openapi/v2` as gnostic's openapi.v2.Document."""
        return self._cached_document(
            "v2pb",
            self._described_resources,
            lambda rows: CachedDocument(v2_protobuf.encode(self._build_v2(rows)), V2_PROTOBUF_TYPE),
        )

    def evict_stale_documents(self) -> None:
        """Drop the cached OpenAPI documents that describe a resource which is no longer served."""
        served = set(self._described_resources)
        self._kept = {k: each for k, each in self._kept.items() if served.issuperset(each[0])}

    def _cached_document(
        self, key: str, rows: Rows, make: Callable[[Rows], CachedDocument]
    ) -> CachedDocument:
        kept = self._kept.get(key)
        if kept is None or kept[0] != rows:
            self._kept.pop(key, None)
            kept = self._kept[key] = rows, make(rows)
        return kept[1]

    @cached_property
    def _published_definitions(self) -> Definitions:
        return replace(self._definitions, types=with_enums(with_descriptions(self._definitions)))

    def _build_v3_index(self, rows: Rows) -> CachedDocument:
        hashes = {
            p: self._cached_document(p, some, self._build_v3).hash
            for p, some in _resources_by_path(rows).items()
        }
        paths = {p: {"serverRelativeURL": f"/openapi/v3/{p}?hash={h}"} for p, h in hashes.items()}
        return CachedDocument(orjson.dumps({"paths": paths}))

    def _build_v2(self, rows: Rows) -> dict[str, Any]:
        known = crd_definitions.with_custom_definitions(self._published_definitions, rows, v2=True)
        return v2.render_document(_all_operations(rows, known), known.types, version.KUBERNETES)

    def _build_v3(self, rows: Rows) -> CachedDocument:
        known = crd_definitions.with_custom_definitions(self._published_definitions, rows, v2=False)
        return CachedDocument(
            orjson.dumps(
                v3.render_document(_all_operations(rows, known), known.types, version.KUBERNETES)
            )
        )


def _encode_in_chunks(document: dict[str, Any]) -> bytes:
    """Encode an OpenAPI v2 document as JSON, one path or definition per orjson call.

    orjson holds the GIL during a call, so one large call would stall the other threads.
    """
    for name in ("paths", "definitions"):
        document[name] = {k: orjson.Fragment(orjson.dumps(v)) for k, v in document[name].items()}
    return orjson.dumps(document)


def _resources_by_path(rows: Rows) -> dict[str, list[Resource]]:
    found: dict[str, list[Resource]] = {}
    for row in rows:
        prefix = "apis" if row.kind.group else "api"
        found.setdefault(f"{prefix}/{row.kind.api_version}", []).append(row)
    return found


def _all_operations(rows: Rows, definitions: Definitions) -> list[OpenApiOperation]:
    return [op for row in rows for op in list_operations(row, definitions)]
