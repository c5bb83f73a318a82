"""etcd's v3 gRPC API on port 2379, for etcdctl and other clients of etcd.

API servers do not use it, because grpc.aio costs several times the CPU of the framed protocol.
Writes go through a `StoreClient`, so they are retried and applied once; reads and watches are
served from the local replica. Each of etcd's services has a module in this package; `service.py`
and `messages.py` hold what the services share.
"""

import ipaddress
from typing import Any, Final

import grpc

from wherry.api.errors import ConfigError
from wherry.store.etcd.cluster_service import ClusterService
from wherry.store.etcd.election import ElectionService
from wherry.store.etcd.kv import KVService
from wherry.store.etcd.lease import LeaseService
from wherry.store.etcd.local_client import LocalClient
from wherry.store.etcd.lock import LockService
from wherry.store.etcd.maintenance import MaintenanceService
from wherry.store.etcd.service import Context, EtcdBackend, EtcdOptions
from wherry.store.etcd.watch import WatchService
from wherry.store.replica import Replica
from wherry.store.rpc.certificate_reload import server_credentials
from wherry.store.rpc.framed_connections import split_host_port
from wherry.wire.etcd import (
    auth_pb2,
    election_pb2_grpc,
    lock_pb2_grpc,
    rpc_pb2_grpc,
)

MAX_MESSAGE_BYTES: Final = 64 << 20
_DRAIN_S: Final = 1.0
_NO_AUTH: Final = (
    "etcdserver: authentication is not enabled: the client's certificate decides who may use "
    "this store"
)
_AUTH_METHODS: Final = tuple(
    method.name for method in auth_pb2.DESCRIPTOR.services_by_name["Auth"].methods
)


class EtcdServer:
    """Serves etcd's v3 gRPC API for one member of the store."""

    def __init__(self, replica: Replica, store: LocalClient, options: EtcdOptions) -> None:
        if options.tls is None and not _is_loopback(options.listen):
            raise ConfigError(
                f"{options.listen} is not a loopback address: etcd's API needs certificates there"
            )
        self._options = options
        self._backend = EtcdBackend(replica, store, options)

    async def run(self) -> None:
        """Serve all of etcd's gRPC services on the listen address, until cancelled."""
        server = grpc.aio.server(
            options=[
                ("grpc.max_receive_message_length", MAX_MESSAGE_BYTES),
                ("grpc.max_send_message_length", -1),  # see `answer_size.py`
                ("grpc.so_reuseport", 0),
            ]
        )
        backend = self._backend
        rpc_pb2_grpc.add_KVServicer_to_server(KVService(backend), server)
        rpc_pb2_grpc.add_WatchServicer_to_server(WatchService(backend), server)
        rpc_pb2_grpc.add_LeaseServicer_to_server(LeaseService(backend), server)
        rpc_pb2_grpc.add_ClusterServicer_to_server(ClusterService(backend), server)
        rpc_pb2_grpc.add_MaintenanceServicer_to_server(MaintenanceService(backend), server)
        add_auth_service(backend, server)
        lock_pb2_grpc.add_LockServicer_to_server(LockService(backend), server)
        election_pb2_grpc.add_ElectionServicer_to_server(ElectionService(backend), server)
        self._bind(server)
        await server.start()
        try:
            await backend.run()
        finally:
            await server.stop(_DRAIN_S)

    def _bind(self, server: grpc.aio.Server) -> None:
        listen = self._options.listen
        tls = self._options.tls
        try:
            if tls is None:
                server.add_insecure_port(listen)
            else:
                server.add_secure_port(listen, server_credentials(tls))
        except (RuntimeError, OSError) as error:
            raise ConfigError(f"cannot listen on {listen}: {error}") from error


def _is_loopback(listen: str) -> bool:
    host, _ = split_host_port(listen)
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def add_auth_service(backend: EtcdBackend, server: grpc.aio.Server) -> None:
    """Serve etcd's Auth service, whose methods all refuse with UNIMPLEMENTED and the reason.

    Only the client's certificate decides who may use the store: there are no passwords, tokens or
    roles. An etcd that does not know a method gives the same status, so tools understand it.
    """

    async def refuse(_request: auth_pb2.AuthAnyRequest, context: Context) -> Any:
        await backend.authorize(context)
        await context.abort(grpc.StatusCode.UNIMPLEMENTED, _NO_AUTH)

    handler = grpc.unary_unary_rpc_method_handler(
        refuse, auth_pb2.AuthAnyRequest.FromString, auth_pb2.AuthNoResponse.SerializeToString
    )
    server.add_generic_rpc_handlers(
        [
            grpc.method_handlers_generic_handler(
                "etcdserverpb.Auth", dict.fromkeys(_AUTH_METHODS, handler)
            )
        ]
    )
