"""Opens the store that `--store` names."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from random import Random

from wherry.api.clock import Clock
from wherry.api.errors import ConfigError
from wherry.pki.tls import TlsFiles, client_context
from wherry.process.certificate_reload import TlsContextReloader
from wherry.store.etcd.client import EtcdStore
from wherry.store.kv import Put, Store
from wherry.store.memory import MemoryStore
from wherry.store.rpc.client import StoreClient
from wherry.store.rpc.cluster_pin import ClusterPin, pin_file
from wherry.store.rpc.framed_connections import SocketNetwork, unix_path
from wherry.store.rpc.member_status import MemberStatusPoller

_MEMORY = "memory://"
_ETCD = "etcd://"
_LOOPBACK = ("127.0.0.1", "localhost", "[::1]")


@dataclass(frozen=True, slots=True)
class OpenedStore:
    """An opened store, with the task that reloads its client certificate, if there is one."""

    store: Store
    reload: TlsContextReloader | None = None
    survey: MemberStatusPoller | None = None
    """Asks the store's members for their state; None unless the store is Wherry's own."""

    async def seed_memory_store(self) -> None:
        """Write a key to an in-memory store, to move it past revision 1 before the caches fill.

        Tests of operators watch from resourceVersion 1 to get 410 Gone.
        """
        if isinstance(self.store, MemoryStore):
            await self.store.txn((), [Put(b"started", b"")])


def open_store(
    endpoints: Sequence[str],
    tls: TlsFiles,
    *,
    clock: Clock,
    rng: Random,
    cluster: str = "",
    etcd: TlsFiles | None = None,
    holds: str = "",
) -> OpenedStore:
    """Return the store that the endpoints name; it connects when it is first used.

    Args:
        endpoints: `memory://` alone; or `unix:///PATH` and `HOST:PORT` of Wherry's stores, the
            nearest first, where `file:///PATH` stands for a list of such lines, which is read again
            when a store fails; or `etcd://HOST:PORT` of a real etcd's members, where `etcd://` may
            stand before the first one only. On loopback an etcd may be without TLS
            (`etcd://127.0.0.1:2379`), elsewhere it is not.
        tls: The client certificate and CA for stores on other hosts.
        clock: The clock of an in-memory store.
        rng: Jitter of retries.
        cluster: `--store-cluster-id`.
        etcd: The client certificate and CA for etcd, also on loopback.
        holds: `--etcd-holds`.

    Raises:
        ConfigError: an endpoint is malformed, or kinds of endpoints are mixed.
    """
    if not endpoints:
        raise ConfigError("--store is empty: give unix:///PATH, HOST:PORT or memory://")
    if list(endpoints) == [_MEMORY]:
        return OpenedStore(MemoryStore(clock))
    pin = _cluster_id_pin(endpoints[0], cluster)
    addresses = [endpoint.removeprefix(_ETCD) for endpoint in endpoints]
    if endpoints[0].startswith(_ETCD) and not any("://" in address for address in addresses):
        for address in addresses:
            _host(address)
        local = all(_host(address) in _LOOPBACK for address in addresses)
        return OpenedStore(
            EtcdStore(addresses, rng, tls=etcd or (None if local else tls), pin=pin, holds=holds)
        )
    for endpoint in endpoints:
        scheme, found, _ = endpoint.partition("://")
        if found and scheme not in ("unix", "file"):
            raise ConfigError(
                f"--store {endpoint}: expected unix:///PATH, HOST:PORT, etcd://HOST:PORT or "
                "memory://, without mixing kinds"
            )
        if not found:
            _host(endpoint)
    remote = not all(endpoint.startswith("unix://") for endpoint in endpoints)
    if not remote:
        store = StoreClient(list(endpoints), SocketNetwork(), rng, pin=pin)
        return OpenedStore(store, None, MemberStatusPoller(endpoints, SocketNetwork(), pin))
    context = client_context(tls)
    network = SocketNetwork(client_tls=context)
    store = StoreClient(list(endpoints), network, rng, pin=pin)
    return OpenedStore(
        store, TlsContextReloader(context, tls), MemberStatusPoller(endpoints, network, pin)
    )


def _cluster_id_pin(first: str, cluster: str) -> ClusterPin:
    """Return how the store's cluster id is pinned: by `--store-cluster-id`, or by a local store.

    Raises:
        ConfigError: `cluster` is not a hexadecimal id, or this machine's own store defines the id.
    """
    socket = unix_path(first)
    if not cluster:
        return ClusterPin() if socket is None else ClusterPin(file=pin_file(socket), of_member=True)
    if socket is not None:
        raise ConfigError(f"--store-cluster-id: the store at {first} defines the id; leave it out")
    if not re.fullmatch(r"[0-9a-fA-F]{1,16}", cluster):
        raise ConfigError(f"--store-cluster-id {cluster}: expected up to 16 hexadecimal digits")
    return ClusterPin(cluster.lower().zfill(16))


def socket_directory(endpoints: Sequence[str]) -> Path | None:
    """Return the directory of the first `unix://` store socket (the data directory), or None."""
    local = (Path(each.removeprefix("unix://")) for each in endpoints if each.startswith("unix://"))
    return next((socket.parent for socket in local), None)


def _host(endpoint: str) -> str:
    """Return the host of `HOST:PORT`.

    Raises:
        ConfigError: `endpoint` is not of that form.
    """
    host, colon, port = endpoint.rpartition(":")
    if not (host and colon and port.isdecimal()):
        raise ConfigError(f"--store {endpoint}: expected HOST:PORT")
    return host
