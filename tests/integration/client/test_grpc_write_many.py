"""Concurrent writes of a client in one call, over mTLS on loopback."""

import asyncio
from random import Random

import grpc
import pytest

from support.apiserver.grpc_listener import config_map, doors, in_loop, secure_channel
from support.pki.certificates import TestPki
from wherry.api.errors import AlreadyExistsError, ServiceUnavailableError, UnavailableError
from wherry.api.kinds import CONFIG_MAP
from wherry.client.grpc_api import GrpcApi
from wherry.wire.v1 import cluster_pb2 as pb
from wherry.wire.v1.cluster_pb2_grpc import ClusterStub


def test_batched_writes_fail_individually_and_fail_over_on_store_loss(tmp_path):
    pki = TestPki(tmp_path)
    tls = pki.admin()

    async def create(api, names):
        writes = (api.create(CONFIG_MAP, config_map(name), "default") for name in names)
        return [type(one) for one in await asyncio.gather(*writes, return_exceptions=True)]

    async def main():
        async with doors(pki, 2) as both:
            by_address = {door.address: door for door in both}
            files = {"ca": tls.ca, "cert": tls.cert, "key": tls.key}
            api = GrpcApi(list(by_address), **files, rng=Random(0), timeout_s=60, batch_writes=True)
            assert await create(api, "aab") == [bytes, AlreadyExistsError, bytes]
            by_address[api.server].verbs.fail = ServiceUnavailableError("no store")
            assert await create(api, "cd") == [UnavailableError] * 2
            assert await create(api, "cd") == [bytes] * 2
            await api.close()

    in_loop(main)


def test_more_than_64_writes_are_refused_whole(tmp_path):
    pki = TestPki(tmp_path)

    async def main():
        async with doors(pki) as (door,), secure_channel(pki, door) as channel:
            request = pb.WriteManyRequest(writes=[pb.BatchRequest()] * 65)
            with pytest.raises(grpc.aio.AioRpcError, match="at most 64 writes"):
                await ClusterStub(channel).WriteMany(request)

    in_loop(main)
