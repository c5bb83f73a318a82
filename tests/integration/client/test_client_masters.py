"""`AsyncClient` moves to a master that it has discovered, if that proves to be one."""

import json
from contextlib import aclosing

import pytest

from support.apiserver.grpc_listener import in_loop
from support.apiserver.world import running_apiserver
from support.pki.certificates import TestPki
from wherry.api.errors import UnavailableError
from wherry.api.kinds import ENDPOINTS
from wherry.apiserver.serving.bootstrap import MasterAddress, build_endpoints
from wherry.client import AsyncClient
from wherry.client.clock import SystemClock
from wherry.kinds.catalogue import BUILT_IN
from wherry.store.kv import Put
from wherry.store.memory import MemoryStore


def namespace(name):
    return {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}


async def watch_across_a_stop(pki, timeout):
    store = MemoryStore(SystemClock())
    async with running_apiserver(pki, store=store) as second:
        # Past validation, which refuses loopback addresses.
        endpoints = json.dumps(
            build_endpoints([MasterAddress("127.0.0.1", second.server.http.port)]),
            separators=(",", ":"),
        )
        await store.txn(
            (), [Put(BUILT_IN[ENDPOINTS].storage_key("default", "kubernetes"), endpoints.encode())]
        )
        async with running_apiserver(pki, store=store) as first:
            cluster = AsyncClient(first.client_config, timeout=timeout)
            events = cluster.watch("namespaces")
            for name in "ab":
                assert await cluster.apply(namespace(name)) == [(await anext(events)).object]
        async with cluster, aclosing(events):
            assert await cluster.apply(namespace("c")) == [(await anext(events)).object]


def test_writes_and_a_watch_continue_at_a_discovered_master(tmp_path):
    pki = TestPki(tmp_path)
    pki.hosts += ("kubernetes.default.svc",)
    in_loop(lambda: watch_across_a_stop(pki, timeout=60))


def test_a_discovered_address_needs_the_certificate_of_an_api_server(tmp_path):
    with pytest.RaisesGroup(UnavailableError):
        in_loop(lambda: watch_across_a_stop(TestPki(tmp_path), timeout=3))
