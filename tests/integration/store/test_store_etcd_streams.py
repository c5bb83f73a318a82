"""Streams of etcd's API over real gRPC: a lost quorum, beside a real etcd, and cancellation."""

import asyncio
import contextlib
import queue
import signal
from collections.abc import Iterator
from typing import Any

import grpc
import pytest

from support.store.real.etcd_process import EtcdProcesses
from support.store.real.process import Processes
from support.waiting import DEADLINE_S
from wherry.wire.etcd import rpc_pb2 as pb
from wherry.wire.etcd import rpc_pb2_grpc

HAS_LEADER = (("hasleader", "true"),)
NO_LEADER = (grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader")
WATCH = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"/k", start_revision=2))


@contextlib.contextmanager
def first_member(processes: Processes) -> Iterator[grpc.Channel]:
    """Start the members, and yield a channel to the first once it has written a key."""
    tls = processes.tls("admin")
    credentials = grpc.ssl_channel_credentials(
        tls.ca.read_bytes(), tls.key.read_bytes(), tls.cert.read_bytes()
    )
    with (
        contextlib.closing(processes),
        grpc.secure_channel(processes.etcd("m1"), credentials) as channel,
    ):
        processes.start_all()
        asyncio.run(processes.ready())
        put = rpc_pb2_grpc.KVStub(channel).Put
        put(pb.PutRequest(key=b"/k"), wait_for_ready=True, timeout=DEADLINE_S)
        yield channel


@contextlib.contextmanager
def stream(method: Any, request: Any, **options: Any) -> Iterator[Any]:
    """Send one request, and keep the stream open until the block ends."""
    requests: queue.Queue[Any] = queue.Queue()
    requests.put(request)
    call = method(iter(requests.get, None), timeout=DEADLINE_S, **options)
    try:
        yield call
    finally:
        call.cancel()
        requests.put(None)


def status(call: Any) -> tuple[grpc.StatusCode, str]:
    """Wait for the end of a call."""
    return call.code(), call.details()


@pytest.mark.parametrize(
    "kind", [Processes, pytest.param(EtcdProcesses, marks=pytest.mark.needs("etcd"))]
)
def test_calls_that_ask_for_a_leader_end_and_are_refused_without_a_quorum(
    kind: type[Processes],
) -> None:
    processes = kind(3)
    with first_member(processes) as channel:
        watch = rpc_pb2_grpc.WatchStub(channel).Watch
        renew = rpc_pb2_grpc.LeaseStub(channel).LeaseKeepAlive
        read = rpc_pb2_grpc.KVStub(channel).Range
        local = pb.RangeRequest(key=b"/k", serializable=True)
        with (
            stream(watch, WATCH) as patient,
            stream(watch, WATCH, metadata=HAS_LEADER) as watching,
            stream(renew, pb.LeaseKeepAliveRequest(ID=1), metadata=HAS_LEADER) as renewing,
        ):
            for call in (patient, watching):
                assert next(call).created
                assert next(call).events
            assert next(renewing).TTL == 0
            processes.kill("m2")
            processes.kill("m3")
            assert (status(watching), status(renewing)) == (NO_LEADER, NO_LEADER)
            assert patient.is_active()
        with stream(watch, WATCH, metadata=HAS_LEADER) as refused:
            assert status(refused) == NO_LEADER
        assert status(read.future(local, metadata=HAS_LEADER)) == NO_LEADER
        assert read(local).count == 1


def test_cancelled_watch_streams_log_no_traceback() -> None:
    processes = Processes(1)
    with first_member(processes) as channel:
        put = rpc_pb2_grpc.KVStub(channel).Put
        for _ in range(8):  # more than the connection buffers, so a send is under way
            put(pb.PutRequest(key=b"/k", value=bytes(1 << 20)))
        for _ in range(10):
            with stream(rpc_pb2_grpc.WatchStub(channel).Watch, WATCH) as call:
                assert next(call).created
            put(pb.PutRequest(key=b"/other"))
        processes.kill("m1", signal.SIGTERM)
        assert "Traceback" not in processes.log("m1")
