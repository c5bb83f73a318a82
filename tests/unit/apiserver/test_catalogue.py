"""The catalogue finds kinds by itself, and grows while a server runs: everybody asks it."""

import orjson
import pytest

from support.apiserver.registry_world import ADMIN, World, in_world
from support.apiserver.widgets import V1, define, make
from wherry.api import kinds
from wherry.apiserver.documents.discovery import Discovery
from wherry.apiserver.documents.openapi import OpenApi
from wherry.apiserver.rest.request_info import PathParser
from wherry.apiserver.verbs import ApiRequest, ListOptions, WatchOptions
from wherry.client.api import EventType
from wherry.kinds.catalogue import BUILT_IN, KINDS, Catalogue
from wherry.store.kv import Put

PATH = V1.path("default", "b")


def test_every_kind_constant_is_in_the_catalogue_in_document_order() -> None:
    assert [kind for kind in BUILT_IN if kind in kinds.ORDER] == list(kinds.ORDER)
    assert KINDS == kinds.KINDS


def test_a_kind_that_is_not_served_is_not_found() -> None:
    few = Catalogue([BUILT_IN[kinds.POD]])
    assert (
        few.find_by_plural("", "v1", "pods") is few.resource_for(kinds.POD) is BUILT_IN[kinds.POD]
    )
    assert few.find_by_plural("", "v1", "nodes") is None
    with pytest.raises(KeyError):
        few.resource_for(kinds.NODE)


def test_token_reviews_are_not_served_by_the_registry() -> None:
    address = ("authentication.k8s.io", "v1", "tokenreviews")
    assert Catalogue().find_by_plural(*address) is None
    assert Catalogue().find_by_plural(*address, by="reviews") is not None


def test_a_kind_is_added_while_the_server_runs() -> None:
    catalogue = Catalogue()
    paths = PathParser(catalogue)
    discovery = Discovery(catalogue)
    openapi = OpenApi(catalogue)

    def mentioned() -> list[bool]:
        resources = discovery.api_resource_list(V1.group, V1.version)
        described = openapi.v3_group_version(f"apis/{V1.api_version}")
        found = paths.find_route(PATH, paths.split(PATH)) is not None
        return [
            found,
            *(d is not None and b"/widgets" in d.body for d in (described, openapi.v2_json())),
            resources is not None and b'"widgets"' in resources.body,
        ]

    async def run(w: World) -> None:
        assert mentioned() == [False] * 4
        before = orjson.dumps(
            {
                "metadata": {"name": "a", "namespace": "default"},
                "apiVersion": V1.api_version,
                "kind": V1.kind,
            }
        )
        await w.store.txn([], [Put(b"/registry/example.test/widgets/default/a", before)])
        await define(w)
        late = catalogue.resource_for(V1)
        assert mentioned() == [True] * 4

        listed = await w.registry.list(
            ApiRequest("list", late, "default", user=ADMIN), ListOptions()
        )
        assert [orjson.loads(raw)["metadata"]["name"] for raw in listed.items] == ["a"]
        await make(w, "b")
        since = WatchOptions(revision=str(listed.revision))
        async for batch in w.registry.watch(
            ApiRequest("watch", late, "default", user=ADMIN), since
        ):
            [event] = batch
            break
        assert event.type is EventType.ADDED
        assert orjson.loads(event.object)["metadata"]["name"] == "b"

    in_world(run, catalogue=catalogue)
