"""etcd's Maintenance service."""

import asyncio
import contextlib
import logging
import zlib
from typing import Final

from wherry.store.backup.stream import snapshot_bytes
from wherry.store.etcd.cluster_service import member_change_error
from wherry.store.etcd.service import (
    EtcdBackend,
    Send,
    streaming_handler,
    unary_handler,
)
from wherry.store.kv import CompactedError, FutureRevisionError, KeyValue
from wherry.store.members.membership import TRANSFER_TIMEOUT, MemberError
from wherry.store.mvcc.log_commands import NOSPACE, Alarm
from wherry.store.mvcc.snapshot import StateReplacedError
from wherry.store.mvcc.state_machine import MvccState
from wherry.store.raft.state_machine import NoResult
from wherry.wire.etcd import rpc_pb2, rpc_pb2_grpc

log = logging.getLogger(__name__)
VERSION: Final = "3.5.0"  # the API that is spoken
_ALARMS: Final = {NOSPACE: "NOSPACE", int(rpc_pb2.CORRUPT): "CORRUPT"}
_MOVE_S: Final = 5.0
_AT_ONCE: Final = 1000  # keys, or revisions, that are hashed before others get their turn


class MaintenanceService(rpc_pb2_grpc.MaintenanceServicer):
    """etcd's Maintenance service: status, alarms, hashes, snapshots and leader transfer."""

    def __init__(self, backend: EtcdBackend) -> None:
        self.backend = backend

    @unary_handler
    async def Status(self, _request: rpc_pb2.StatusRequest) -> rpc_pb2.StatusResponse:
        """Return this member's status: leader, Raft term and indexes, data size and alarms."""
        replica = self.backend.replica
        member = replica.status()
        members = replica.members()
        size = replica.state.size_bytes
        leader = next((one.id for one in members if one.key == member.leader), 0)
        errors = [] if member.leader else ["etcdserver: no leader"]
        errors += [
            f"memberID:{number} alarm:{_ALARMS.get(kind, kind)} "  # as etcd prints an AlarmMember
            for number, kind in replica.alarms()
        ]
        return rpc_pb2.StatusResponse(
            header=self.backend.header(),
            version=VERSION,
            dbSize=size,
            dbSizeInUse=size,
            leader=leader,
            raftIndex=member.index,
            raftTerm=member.term,
            raftAppliedIndex=member.applied,
            isLearner=any(one.learner for one in members if one.id == replica.member_id),
            errors=errors,
        )

    @unary_handler
    async def Alarm(self, request: rpc_pb2.AlarmRequest) -> rpc_pb2.AlarmResponse:
        """List, raise or clear alarms. Under NOSPACE only deletions are written."""
        if request.action == rpc_pb2.AlarmRequest.GET:
            await self.backend.catch_up()
            revision = self.backend.replica.state.revision
            raised = [
                one
                for one in self.backend.replica.alarms()
                if request.alarm in (rpc_pb2.NONE, one[1])
            ]
        else:
            if request.alarm not in _ALARMS:
                raise ValueError("etcdserver: unknown alarm")
            active = request.action == rpc_pb2.AlarmRequest.ACTIVATE
            known = (request.memberID, request.alarm) in self.backend.replica.alarms()
            raised = [(request.memberID, request.alarm)] if active or known else []
            revision = await self.backend.store.apply(
                lambda origin: Alarm(origin, request.memberID, request.alarm, active)
            )
            log.warning("alarm", extra={"member": f"{request.memberID:x}", "active": active})
        return rpc_pb2.AlarmResponse(
            header=self.backend.header(revision),
            alarms=[
                rpc_pb2.AlarmMember(memberID=one, alarm=rpc_pb2.AlarmType.Value(_ALARMS[kind]))
                for one, kind in raised
            ],
        )

    @unary_handler
    async def Defragment(self, _request: rpc_pb2.DefragmentRequest) -> rpc_pb2.DefragmentResponse:
        """Do nothing: there is no database file with holes, the state is in memory."""
        log.info("nothing to defragment: the log is trimmed and snapshots are rewritten")
        return rpc_pb2.DefragmentResponse()

    @unary_handler
    async def Hash(self, _request: rpc_pb2.HashRequest) -> rpc_pb2.HashResponse:
        """Hash the whole state; members that have applied the same entries get the same hash."""
        return rpc_pb2.HashResponse(
            header=self.backend.header(),
            hash=zlib.crc32(self.backend.replica.state.digest().encode()),
        )

    @unary_handler
    async def HashKV(self, request: rpc_pb2.HashKVRequest) -> rpc_pb2.HashKVResponse:
        """Hash the keys up to a revision.

        Members that have compacted to the same revision get the same hash.
        """
        state = self.backend.replica.state
        revision = request.revision if request.revision > 0 else state.revision
        if revision > state.revision:
            raise FutureRevisionError("etcdserver: mvcc: required revision is a future revision")
        if 0 < request.revision <= state.compact_revision:
            raise CompactedError(state.compact_revision)
        compacted = state.compact_revision
        return rpc_pb2.HashKVResponse(
            hash=await hash_kv(state, revision),
            header=self.backend.header(),
            compact_revision=compacted or -1,
            hash_revision=revision,
        )

    @streaming_handler
    async def Snapshot(
        self, _request: rpc_pb2.SnapshotRequest, send: Send[rpc_pb2.SnapshotResponse]
    ) -> None:
        """Send a snapshot: the bytes of a `.snap` file, for `wherry restore`."""
        await self.backend.catch_up()
        header = self.backend.header()
        async with contextlib.aclosing(snapshot_bytes(self.backend.replica)) as pieces:
            async for data in pieces:
                await send(rpc_pb2.SnapshotResponse(header=header, blob=data))

    @unary_handler
    async def MoveLeader(self, request: rpc_pb2.MoveLeaderRequest) -> rpc_pb2.MoveLeaderResponse:
        """Transfer leadership to another member; only the leader accepts this call."""
        done: asyncio.Future[MemberError | NoResult | None] = (
            asyncio.get_running_loop().create_future()
        )

        def reply(got: MemberError | NoResult | None) -> None:
            if not done.done():
                done.set_result(got)

        self.backend.replica.move_leader(request.targetID, reply)
        try:
            async with asyncio.timeout(_MOVE_S):
                got = await done
        except TimeoutError:
            got = TRANSFER_TIMEOUT
        if got is not None:
            raise member_change_error(got)
        return rpc_pb2.MoveLeaderResponse(header=self.backend.header())


async def hash_kv(state: MvccState, revision: int) -> int:
    """Hash the keys' values at the compact revision, and every change from there to `revision`.

    Raises:
        StateReplacedError: another member's snapshot took the place of the state meanwhile.
    """
    compacted = state.compact_revision
    restore_count = state.restore_count
    total = 0
    state.pins += 1
    try:
        for count, key in enumerate(state.all_keys()):
            kv = state.peek_version(key, compacted)
            if kv is not None:
                total = zlib.crc32(_encode_for_hash(kv), total)
            if count % _AT_ONCE == _AT_ONCE - 1:
                await _yield_and_check_state(state, restore_count)
        for count, events in enumerate(state.retained_events(compacted, revision)):
            for event in events:
                total = zlib.crc32(_encode_for_hash(event.kv), total)
            if count % _AT_ONCE == _AT_ONCE - 1:
                await _yield_and_check_state(state, restore_count)
    finally:
        state.pins -= 1
    return total


async def _yield_and_check_state(state: MvccState, restore_count: int) -> None:
    await asyncio.sleep(0)
    if state.restore_count != restore_count:
        raise StateReplacedError("a snapshot replaced the state")


def _encode_for_hash(kv: KeyValue) -> bytes:
    numbers = f"{kv.create_revision} {kv.mod_revision} {kv.version} {kv.lease}"
    return b"%d %b %d %b %b" % (len(kv.key), kv.key, len(kv.value), kv.value, numbers.encode())
