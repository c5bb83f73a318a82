"""etcd's Cluster service: lists and changes members.

As in etcd, the response headers of this service carry no revision.
"""

import asyncio
from collections.abc import Sequence
from typing import Final
from urllib.parse import urlsplit

import grpc

from wherry.store.etcd.service import (
    NO_LEADER,
    EtcdBackend,
    RefusedError,
    unary_handler,
)
from wherry.store.members.membership import (
    AddMember,
    MemberError,
    MemberInfo,
    PromoteMember,
    RemoveMember,
    UpdateMember,
)
from wherry.store.raft.state_machine import NoResult
from wherry.store.rpc.framed_connections import split_host_port
from wherry.wire.etcd import rpc_pb2, rpc_pb2_grpc

_CHANGE_S: Final = 10.0


class ClusterService(rpc_pb2_grpc.ClusterServicer):
    """etcd's Cluster service: lists and changes the members."""

    def __init__(self, backend: EtcdBackend) -> None:
        self.backend = backend

    @unary_handler
    async def MemberList(self, request: rpc_pb2.MemberListRequest) -> rpc_pb2.MemberListResponse:
        """List the members."""
        if request.linearizable:
            await self.backend.catch_up()
        return rpc_pb2.MemberListResponse(
            header=self.backend.header(0),
            members=self._member_messages(self.backend.replica.members()),
        )

    @unary_handler
    async def MemberAdd(self, request: rpc_pb2.MemberAddRequest) -> rpc_pb2.MemberAddResponse:
        """Add a member; its process may start once the call has returned."""
        peer = parse_peer_url(request.peerURLs)
        before = {one.id for one in self.backend.replica.members()}
        members = await self._change_members(AddMember("", peer, request.isLearner))
        added = next((one for one in members if one.peer == peer), None)
        if added is None:
            added = next(one for one in members if one.id not in before)
        return rpc_pb2.MemberAddResponse(
            header=self.backend.header(0),
            member=self._member_message(added),
            members=self._member_messages(members),
        )

    @unary_handler
    async def MemberRemove(
        self, request: rpc_pb2.MemberRemoveRequest
    ) -> rpc_pb2.MemberRemoveResponse:
        """Remove a member permanently; its id is never used again."""
        members = await self._change_members(RemoveMember(request.ID))
        return rpc_pb2.MemberRemoveResponse(
            header=self.backend.header(0), members=self._member_messages(members)
        )

    @unary_handler
    async def MemberUpdate(
        self, request: rpc_pb2.MemberUpdateRequest
    ) -> rpc_pb2.MemberUpdateResponse:
        """Change a member's peer URL."""
        members = await self._change_members(
            UpdateMember(request.ID, parse_peer_url(request.peerURLs))
        )
        return rpc_pb2.MemberUpdateResponse(
            header=self.backend.header(0), members=self._member_messages(members)
        )

    @unary_handler
    async def MemberPromote(
        self, request: rpc_pb2.MemberPromoteRequest
    ) -> rpc_pb2.MemberPromoteResponse:
        """Promote a learner to a voting member."""
        members = await self._change_members(PromoteMember(request.ID))
        return rpc_pb2.MemberPromoteResponse(
            header=self.backend.header(0), members=self._member_messages(members)
        )

    async def _change_members(
        self, change: AddMember | PromoteMember | RemoveMember | UpdateMember
    ) -> tuple[MemberInfo, ...]:
        loop = asyncio.get_running_loop()
        done: asyncio.Future[tuple[MemberInfo, ...] | MemberError | NoResult] = loop.create_future()

        def reply(got: tuple[MemberInfo, ...] | MemberError | NoResult) -> None:
            if not done.done():
                done.set_result(got)

        self.backend.replica.change_members(change, reply)
        try:
            async with asyncio.timeout(_CHANGE_S):
                got = await done
        except TimeoutError:
            got = NoResult.UNKNOWN
        if isinstance(got, NoResult | MemberError):
            raise member_change_error(got)
        return got

    def _member_messages(self, members: Sequence[MemberInfo]) -> list[rpc_pb2.Member]:
        return [self._member_message(one) for one in members]

    def _member_message(self, member: MemberInfo) -> rpc_pb2.Member:
        """Convert a member to etcd's message; its client URL is its host with our own port."""
        options = self.backend.options
        own_host, port = split_host_port(options.listen)
        peer = member.peer or options.peers.get(member.name, "")
        host = split_host_port(peer)[0] if peer else own_host
        scheme = "https" if options.tls else "http"
        return rpc_pb2.Member(
            ID=member.id,
            name=member.name,
            peerURLs=[f"https://{peer}"] if peer else [],
            clientURLs=[f"{scheme}://{host}:{port}"] if member.name else [],
            isLearner=member.learner,
        )


def member_change_error(got: MemberError | NoResult) -> RefusedError:
    """Return etcd's gRPC error for a failed change of members or of the leader."""
    match got:
        case MemberError(code, message):
            return RefusedError(grpc.StatusCode[code], message)
        case NoResult.NOT_LEADER:
            return RefusedError(*NO_LEADER)
        case _:
            return RefusedError(grpc.StatusCode.UNAVAILABLE, "etcdserver: request timed out")


def parse_peer_url(urls: Sequence[str]) -> str:
    """Return `host:port` of a member's peer URL; refuse unless `urls` is one valid URL."""
    try:
        (url,) = urls
        parts = urlsplit(url)
        if parts.scheme in ("http", "https") and parts.hostname and parts.port and not parts.path:
            return parts.netloc
    except ValueError:
        pass  # not one, or none
    raise RefusedError(
        grpc.StatusCode.INVALID_ARGUMENT, "etcdserver: given member URLs are invalid"
    )
