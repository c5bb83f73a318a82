"""Which writes go on while the store is out of space, and what `/readyz` says meanwhile."""

from typing import Any

import pytest

from wherry.api import kinds
from wherry.apiserver.cache.entry_codec import encode
from wherry.apiserver.registry.full_store_writes import is_allowed_when_store_full
from wherry.apiserver.rest.health import health_response
from wherry.apiserver.verbs import ApiRequest
from wherry.http.message import QueryParameters
from wherry.kinds.catalogue import BUILT_IN


def stored(size: int = 10, **metadata: Any) -> bytes:
    return encode(
        {"apiVersion": "v1", "kind": "K", "metadata": {"name": "a", **metadata}, "data": "x" * size}
    )


MARKED = {"deletionTimestamp": "2026-01-01T00:00:00Z"}
WRITES = {
    "create": (kinds.CONFIG_MAP, "", b"", stored(), False),
    "update": (kinds.CONFIG_MAP, "", stored(), stored(11), False),
    "update that only mentions deletion": (kinds.POD, "", stored(), stored(labels=MARKED), False),
    "remove": (kinds.CONFIG_MAP, "", stored(), None, True),
    "graceful deletion": (kinds.POD, "", stored(), stored(**MARKED), True),
    "terminating object": (kinds.NAMESPACE, "", stored(**MARKED), stored(99, **MARKED), True),
    "finalizer removed": (kinds.POD, "", stored(finalizers=["a"]), stored(), True),
    "status": (kinds.JOB, "status", stored(), stored(500), True),
    "status as storage": (kinds.JOB, "status", stored(), stored(50_000), False),
    "new Lease": (kinds.LEASE, "", b"", stored(), True),
    "node status": (kinds.NODE, "status", stored(), stored(50_000), True),
    "new node": (kinds.NODE, "", b"", stored(), False),
}


@pytest.mark.parametrize(("kind", "part", "old", "new", "want"), WRITES.values(), ids=WRITES)
def test_only_essential_writes_are_allowed_when_the_store_is_full(
    kind: kinds.Kind, part: str, old: bytes, new: bytes | None, want: bool
) -> None:
    assert (
        is_allowed_when_store_full(ApiRequest("update", BUILT_IN[kind], "n", "a", part), old, new)
        is want
    )


def test_readyz_passes_with_a_warning_when_the_store_is_full() -> None:
    ready = health_response("readyz", {"ping": ""}, QueryParameters(""), "the disk is full")
    assert ready.status == 200
    assert ready.body == b"[+]ping ok\nwarn: the disk is full\nreadyz check passed\n"
    assert (
        health_response("livez", {"ping": ""}, QueryParameters(""), "the disk is full").body
        == b"ok"
    )
