"""etcd's Election service.

Candidates wait in the same queue of keys as for a lock (`lock.py`); each key's value is the
candidate's proclaimed value.
"""

import contextlib

import grpc

from wherry.store.etcd import messages as wire
from wherry.store.etcd.lock import WaiterQueue
from wherry.store.etcd.service import (
    EtcdBackend,
    RefusedError,
    Send,
    streaming_handler,
    unary_handler,
)
from wherry.store.kv import Compare, CompareTarget, Put, prefix_end
from wherry.wire.etcd import election_pb2, election_pb2_grpc


class ElectionService(election_pb2_grpc.ElectionServicer):
    """etcd's Election service."""

    def __init__(self, backend: EtcdBackend) -> None:
        self.backend = backend

    @unary_handler
    async def Campaign(
        self, request: election_pb2.CampaignRequest
    ) -> election_pb2.CampaignResponse:
        """Join the election `request.name`, and return once this candidate is its leader."""
        queue = WaiterQueue(self.backend.store, request.name)
        mine = await queue.enqueue(request.lease, request.value)
        if mine.value != request.value:
            await self._proclaim(mine.key, mine.create_revision, mine.lease, request.value)
        revision = await queue.wait_for_turn(mine)
        leader = election_pb2.LeaderKey(
            name=request.name, key=mine.key, rev=mine.create_revision, lease=mine.lease
        )
        return election_pb2.CampaignResponse(header=self.backend.header(revision), leader=leader)

    @unary_handler
    async def Proclaim(
        self, request: election_pb2.ProclaimRequest
    ) -> election_pb2.ProclaimResponse:
        """Change the leader's value without a new election."""
        leader = _require_leader_key(request)
        revision = await self._proclaim(leader.key, leader.rev, leader.lease, request.value)
        return election_pb2.ProclaimResponse(header=self.backend.header(revision))

    async def _proclaim(self, key: bytes, created: int, lease: int, value: bytes) -> int:
        same = Compare(key, CompareTarget.CREATE, "=", created)
        done = await self.backend.store.txn([same], [Put(key, value, lease)])
        if not done.succeeded:
            raise RefusedError(grpc.StatusCode.UNKNOWN, "election: not leader")
        return done.revision

    @unary_handler
    async def Leader(self, request: election_pb2.LeaderRequest) -> election_pb2.LeaderResponse:
        """Return the election's current leader."""
        first, revision = await WaiterQueue(self.backend.store, request.name).current_holder()
        if first is None:
            raise RefusedError(grpc.StatusCode.UNKNOWN, "election: no leader")
        return election_pb2.LeaderResponse(
            header=self.backend.header(revision), kv=wire.kv_message(first)
        )

    @streaming_handler
    async def Observe(
        self, request: election_pb2.LeaderRequest, send: Send[election_pb2.LeaderResponse]
    ) -> None:
        """Stream each leader and its proclamations; short-lived leaders may be skipped."""
        queue = WaiterQueue(self.backend.store, request.name)
        told = 0
        first, revision = await queue.current_holder()
        watch = self.backend.store.watch(queue.prefix, prefix_end(queue.prefix), revision=revision)
        async with contextlib.aclosing(watch) as batches:  # type: ignore[type-var]  # a generator
            while True:
                if first is not None and first.mod_revision != told:
                    told = first.mod_revision
                    header = self.backend.header(revision)
                    await send(
                        election_pb2.LeaderResponse(header=header, kv=wire.kv_message(first))
                    )
                while not (await anext(batches)).events:
                    pass
                first, revision = await queue.current_holder()

    @unary_handler
    async def Resign(self, request: election_pb2.ResignRequest) -> election_pb2.ResignResponse:
        """Give up the leadership of an election by deleting the leader's key."""
        leader = _require_leader_key(request)
        revision = await WaiterQueue(self.backend.store, leader.name).dequeue(
            leader.key, leader.rev
        )
        return election_pb2.ResignResponse(header=self.backend.header(revision))


def _require_leader_key(
    request: election_pb2.ProclaimRequest | election_pb2.ResignRequest,
) -> election_pb2.LeaderKey:
    if not request.HasField("leader"):
        raise RefusedError(grpc.StatusCode.UNKNOWN, '"leader" field must be provided')
    return request.leader
