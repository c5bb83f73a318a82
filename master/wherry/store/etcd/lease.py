"""etcd's Lease service."""

from collections.abc import AsyncIterator
from typing import Final

import grpc

from wherry.store.etcd.answer_size import MAX_ANSWER_BYTES
from wherry.store.etcd.service import (
    EtcdBackend,
    RefusedError,
    Send,
    answer_too_large,
    streaming_handler,
    unary_handler,
)
from wherry.store.kv import LeaseNotFoundError, NoSpaceError
from wherry.store.mvcc.log_commands import SPACE_EXCEEDED, Grant, Revoke
from wherry.wire.etcd import rpc_pb2, rpc_pb2_grpc

MAX_TTL_S: Final = 9_000_000_000
MIN_TTL_S: Final = 2  # 1.5 election time-outs, so that a change of leaders ends no lease


class LeaseService(rpc_pb2_grpc.LeaseServicer):
    """etcd's Lease service."""

    def __init__(self, backend: EtcdBackend) -> None:
        self.backend = backend

    @unary_handler
    async def LeaseGrant(self, request: rpc_pb2.LeaseGrantRequest) -> rpc_pb2.LeaseGrantResponse:
        """Grant a lease, of the id that is asked for or of one that the store chooses."""
        if request.TTL > MAX_TTL_S:
            raise RefusedError(grpc.StatusCode.OUT_OF_RANGE, "etcdserver: too large lease TTL")
        if self.backend.replica.shortage.refuses_writes:  # as etcd; the API server's grants go on
            raise NoSpaceError(SPACE_EXCEEDED)
        ttl_s = max(MIN_TTL_S, request.TTL)
        granted = await self.backend.store.grant(lambda origin: Grant(origin, ttl_s, request.ID))
        return rpc_pb2.LeaseGrantResponse(
            header=self.backend.header(granted.revision), ID=granted.lease, TTL=ttl_s
        )

    @unary_handler
    async def LeaseRevoke(self, request: rpc_pb2.LeaseRevokeRequest) -> rpc_pb2.LeaseRevokeResponse:
        """End a lease and delete its keys."""
        revision = await self.backend.store.apply(lambda origin: Revoke(origin, request.ID))
        return rpc_pb2.LeaseRevokeResponse(header=self.backend.header(revision))

    @streaming_handler
    async def LeaseKeepAlive(
        self,
        requests: AsyncIterator[rpc_pb2.LeaseKeepAliveRequest],
        send: Send[rpc_pb2.LeaseKeepAliveResponse],
    ) -> None:
        """Renew leases; an expired lease is answered with a TTL of 0."""
        async for request in requests:
            # Taken first: at a later revision, a lease that was renewed may be revoked already.
            header = self.backend.header()
            try:
                ttl_s = await self.backend.store.lease_keepalive(request.ID)
            except LeaseNotFoundError:
                ttl_s = 0
            await send(rpc_pb2.LeaseKeepAliveResponse(header=header, ID=request.ID, TTL=ttl_s))

    @unary_handler
    async def LeaseTimeToLive(
        self, request: rpc_pb2.LeaseTimeToLiveRequest
    ) -> rpc_pb2.LeaseTimeToLiveResponse:
        """Return a lease's remaining time; an expired lease has a TTL of -1."""
        try:
            state = await self.backend.store.lease_state(request.ID)
        except LeaseNotFoundError:
            return rpc_pb2.LeaseTimeToLiveResponse(
                header=self.backend.header(), ID=request.ID, TTL=-1
            )
        keys: list[bytes] = []
        if request.keys:
            await self.backend.catch_up()
            lease = self.backend.replica.state.leases.get(request.ID)
            keys = sorted(lease.keys) if lease is not None else []
            if sum(map(len, keys)) > MAX_ANSWER_BYTES:
                raise answer_too_large("ask without keys")
        return rpc_pb2.LeaseTimeToLiveResponse(
            header=self.backend.header(),
            ID=request.ID,
            TTL=int(state.remaining_s),
            grantedTTL=state.ttl_s,
            keys=keys,
        )

    @unary_handler
    async def LeaseLeases(
        self, _request: rpc_pb2.LeaseLeasesRequest
    ) -> rpc_pb2.LeaseLeasesResponse:
        """List all leases."""
        await self.backend.catch_up()
        leases = sorted(self.backend.replica.state.leases)
        return rpc_pb2.LeaseLeasesResponse(
            header=self.backend.header(), leases=[rpc_pb2.LeaseStatus(ID=one) for one in leases]
        )
