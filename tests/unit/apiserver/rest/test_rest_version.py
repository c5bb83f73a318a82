"""`wherry.api.version` decides the version: `/version`, the schema and the official client
agree.
"""

import importlib.metadata
from importlib.resources import files

import orjson
from kubernetes_asyncio.client import models

from wherry.api import kinds, version
from wherry.apiserver.rest.non_resource_handler import VERSION
from wherry.kinds.catalogue import normalize

SCHEMA = orjson.loads((files("wherry.kinds.schema") / "data/definitions.json").read_bytes())


def test_version_schema_and_clients_name_the_same_release() -> None:
    assert VERSION["gitVersion"].partition("+")[0] == SCHEMA["version"] == version.RELEASE
    assert VERSION["minor"] == VERSION["emulationMinor"] == version.MINOR
    for client, skew in (("kubernetes-asyncio", 0), ("kubernetes", 1)):
        made_for = int(importlib.metadata.version(client).partition(".")[0])
        assert abs(made_for - int(version.MINOR)) <= skew, client


def test_the_schema_has_the_fields_of_the_generated_client() -> None:
    ours = {}
    theirs = {}
    for name, definition in SCHEMA["definitions"].items():
        *_, group_version, kind = name.split(".")
        model = getattr(models, group_version.capitalize() + kind, None)
        if model is not None and name.startswith("io.k8s.api."):
            ours[name] = set(definition.get("properties", ()))
            theirs[name] = set(model.attribute_map.values())
    assert len(ours) > 400
    assert ours == theirs


def test_a_field_of_the_next_release_is_unknown() -> None:
    _, warnings = normalize(kinds.POD, {"spec": {"evictionResponders": []}}, "Warn")
    assert warnings == ['unknown field "spec.evictionResponders"']
