"""`wherry join TOKEN --role master`: everything that a further master needs before its first start.

    1  cluster-info, read without trust; its authority must have the hash in the token
    2  the token's Secret: the keys, flags and manifests that masters share, encrypted under the
       token's last part
    3  DIR/join.unfinished, the keys, and certificates that this machine issues to itself
    4  the store's members: all must be up, and none have this name or address
    5  cluster.yaml, machine.yaml; DIR/join.unfinished is removed

`wherry up` then makes the store a learner and, when it has everything, a voter
(`learner_promotion.py`); it refuses to start while `join.unfinished` is there, for it would begin a
cluster of its own. Every step writes the same files again, so a run that was killed is completed by
the next one.
"""

import asyncio
import base64
import errno
import ipaddress
import os
import socket
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import orjson

from wherry.api.clock import Clock
from wherry.api.errors import (
    ConfigError,
    ForbiddenError,
    NotFoundError,
    StatusError,
    UnauthorizedError,
    UnavailableError,
)
from wherry.api.kinds import SECRET
from wherry.machine import machine_file
from wherry.machine.certificates.key_pairs import FileWriter
from wherry.machine.data_directory import INHERITED_MIRROR
from wherry.machine.datastore import etcd_key_copy
from wherry.machine.datastore.flags import FILES
from wherry.machine.datastore.startup_store_check import cluster_id
from wherry.machine.init import PRIVATE, ClusterInitOptions, initialise_cluster
from wherry.machine.join.cluster_info import JoinTarget, fetch_cluster_info
from wherry.machine.join.join_token import JoinToken, find_pinned_ca
from wherry.machine.join.master_files import (
    CLUSTER,
    FIELD,
    MANIFESTS,
    PUBLIC,
    SHARED,
    STORE_ID,
    decrypt_files,
    is_manifest,
)
from wherry.machine.join.name_check import refuse_taken_name
from wherry.machine.life_cycle import Stage, end_stage, is_in_stage, stage_marker_file
from wherry.machine.machine_file import JoinedMachine, format_machine, parse_machine
from wherry.machine.masters import cluster_file
from wherry.machine.masters.address_files import read_or_empty
from wherry.machine.masters.cluster_file import ClusterFile, format_cluster, parse_cluster_file
from wherry.machine.masters.membership import masters_of, why_not_join, why_unhealthy
from wherry.machine.masters.remote_stores import MasterStores
from wherry.machine.pki_layout import ClusterHost
from wherry.machine.shared.inherited_settings import parse_handover
from wherry.pki.node_subjects import why_invalid_node_name
from wherry.pki.tls import TlsFiles
from wherry.process.files import atomic_write
from wherry.store.raft.wal_format import read_wal_meta
from wherry.store.tools.read_only_directory import ReadOnlyDirectory

OpenStores = Callable[[TlsFiles], MasterStores]
_JOIN_AGAIN = "'wherry join --again TOKEN --server MASTER'"


class JoinMaster:
    """Performs `wherry join --role master`: fetches shared keys and prepares the data directory.

    Args:
        directory: Where everything is written.
        server: A master.
        token: From `wherry token create --role master`.
        stores: Reaches the masters' stores with a certificate.
        clock: When certificates begin.
        write: Writes a file.
    """

    def __init__(
        self,
        directory: Path,
        server: JoinTarget,
        token: JoinToken,
        stores: OpenStores,
        *,
        clock: Clock,
        write: FileWriter = atomic_write,
    ) -> None:
        self._directory = directory
        self._server = server
        self._token = token
        self._stores = stores
        self._clock = clock
        self._write = write

    def is_already_joined(self, roles: Sequence[str], name: str, address: str) -> bool:
        """Tell whether this machine has already joined with these roles, name and address.

        An empty `name` or `address` matches the one that the machine has.
        """
        machine = parse_machine(self._read(machine_file.FILE_NAME))
        if machine is None or is_in_stage(self._directory, Stage.JOINING):
            return False
        wanted = (tuple(roles), name or machine.host.name, address or machine.host.address)
        found = (machine.roles, machine.host.name, machine.host.address)
        return found == wanted and self._token.matches_ca(self._read("pki/ca.crt"))

    async def run(
        self,
        roles: Sequence[str],
        name: str,
        address: str = "",
        give_up: Callable[[], None] | None = None,
    ) -> JoinedMachine:
        """Prepare this machine to be the master `name` at `address`, and write `machine.yaml`.

        By default `address` is the local address of the connection to the server. A former master
        leaves its cluster in `give_up`, which is called once the token has been accepted.

        Raises:
            ConfigError: another cluster, a token that is not good (any more), a name or address
                that is a master's, or masters that are down.
            UnavailableError: no answer.
        """
        if why := why_invalid_node_name(name):
            raise ConfigError(why)
        info = await fetch_cluster_info(self._server)
        ca = find_pinned_ca(info.ca, self._token.ca_hash)
        if "node" in roles and not self._read(f"pki/agent-{name}.crt"):
            await refuse_taken_name(self._server.token_client(ca, self._token.bearer), name)
        files = await self._fetch_shared_files(ca)
        if give_up:
            await asyncio.to_thread(give_up)
        cluster = parse_cluster_file(files.pop(CLUSTER))
        if cluster is None:
            raise ConfigError(f"the token {self._token.ident} does not say where the masters are")
        host = ClusterHost(name, _require_local_address(address or self._server.local_address))
        shared = parse_handover(files.pop(SHARED, b""))
        self._write_shared_files(files)
        self._issue_certificates(host, cluster, shared.sans)
        masters = await self._check_admission(host, cluster)
        flags = {**cluster.flags, **shared.machine_flags(self._directory)}
        machine = JoinedMachine(host, (), tuple(roles), flags)
        if shared.registry_mirror and not self._read(machine_file.FILE_NAME):  # else it has run
            self._write(self._directory / INHERITED_MIRROR, shared.registry_mirror.encode())
        remembered = ClusterFile(masters, cluster.flags)
        self._write(self._directory / cluster_file.FILE_NAME, format_cluster(remembered))
        self._write(self._directory / machine_file.FILE_NAME, format_machine(machine))
        end_stage(self._directory, Stage.JOINING)
        return machine

    def _read(self, name: str) -> bytes:
        return read_or_empty(self._directory / name)

    async def _fetch_shared_files(self, ca: bytes) -> dict[str, bytes]:
        """Fetch and decrypt the files that all masters share."""
        ident = self._token.ident
        url = self._server.address.url
        api = self._server.token_client(ca, self._token.bearer)
        again = "create a new one on a master: wherry token create --role master"
        try:
            raw = await api.get(SECRET, self._token.secret_name, "kube-system")
        except UnauthorizedError as error:
            raise ConfigError(
                f"the cluster does not accept the token {ident}: it has expired, or is not this "
                f"cluster's; {again}"
            ) from error
        except (NotFoundError, ForbiddenError) as error:
            raise ConfigError(f"{url} has no keys for the token {ident}; {again}") from error
        except StatusError as error:
            raise UnavailableError(f"{url} cannot read its store: {error}") from error
        secret: dict[str, Any] = orjson.loads(raw)
        sealed = base64.b64decode((secret.get("data") or {}).get(FIELD, ""))
        if not sealed:  # a node's token
            raise ConfigError(f"{url} has no keys for the token {ident}; {again}")
        return decrypt_files(sealed, bytes.fromhex(self._token.key), ident)

    def _write_shared_files(self, files: Mapping[str, bytes]) -> None:
        """Write the masters' shared keys and manifests; refuse a directory of another cluster."""
        have = self._read("pki/ca.crt")
        if have and not self._token.matches_ca(have):
            raise ConfigError(
                f"{self._directory} belongs to another cluster, or has missed a 'wherry rotate "
                f"ca': move {self._directory / 'pki'} aside and join again, or choose another data "
                "directory. The rest of the directory may hold volumes, and can stay. A master "
                f"does that with {_JOIN_AGAIN}"
            )
        self._check_store(files.get(STORE_ID, b"").decode(errors="replace").strip())
        (self._directory / "pki").mkdir(parents=True, exist_ok=True, mode=0o700)
        self._write(
            stage_marker_file(self._directory, Stage.JOINING),
            b"'wherry join' has not finished here.\n",
        )
        for name, data in files.items():
            if is_manifest(name):
                if (self._directory / name).exists():
                    continue  # the owner's own; a difference is reported
                (self._directory / MANIFESTS).mkdir(exist_ok=True, mode=0o700)
                (self._directory / name).parent.mkdir(parents=True, exist_ok=True)
                self._write(self._directory / name, data, mode=PRIVATE)
            elif self._read(name) != data:
                mode = 0o644 if name in PUBLIC else PRIVATE
                self._write(self._directory / name, data, mode=mode)

    def _check_store(self, cluster: str) -> None:
        """Raise ConfigError if the local store's data belongs to another cluster id.

        Such a store would start again as a member of its old cluster.
        """
        store = self._directory / "store"
        meta = read_wal_meta(ReadOnlyDirectory(store)) if cluster and store.is_dir() else None
        if meta is not None and meta.cluster != cluster:
            raise ConfigError(
                f"{store} belongs to cluster {meta.cluster}, and the token to {cluster}; it may "
                f"hold writes that no other store has. To set it aside: {_JOIN_AGAIN}"
            )

    def _issue_certificates(
        self, host: ClusterHost, cluster: ClusterFile, sans: tuple[str, ...]
    ) -> None:
        """Issue this master's certificates, as `wherry up` does from then on."""
        cidr = cluster.service_cidr
        port = cluster.ports["secure"]
        own = ClusterInitOptions(self._directory, (host,), (host,), cidr, port, sans=sans)
        initialise_cluster(own, now_s=self._clock.now())

    async def _check_admission(
        self, host: ClusterHost, cluster: ClusterFile
    ) -> tuple[ClusterHost, ...]:
        """Check with the store that `host` may join now; return all masters, including `host`."""
        if cluster.datastore:
            return await _check_admission_in_etcd(host, cluster, cluster_id(self._directory))
        stores = self._stores(TlsFiles.for_identity(self._directory, "apiserver"))
        others = ClusterFile(
            tuple(m for m in cluster.masters if m != host) or cluster.masters, cluster.flags
        )
        members, answering = await stores.members(others)
        if why := why_not_join(members, host):
            raise ConfigError(why)
        if why := why_unhealthy(members, answering, host):
            raise ConfigError(why)
        masters = {master.name: master for master in masters_of(members)}
        return tuple({**masters, host.name: host}.values())


async def _check_admission_in_etcd(
    host: ClusterHost, cluster: ClusterFile, holds: str
) -> tuple[ClusterHost, ...]:
    for path in filter(None, map(cluster.flags.get, FILES)):
        if not os.path.exists(str(path)):  # noqa: PTH110, ASYNC240  # never raises
            raise ConfigError(f"the cluster is on etcd: copy {path} from a master, and join again")
    async with etcd_key_copy.open_etcd(cluster.datastore, holds) as etcd:
        others = [each for each in await etcd_key_copy.read_hosts(etcd) if each != host]
    for each in others:
        if each.name == host.name or each.address == host.address:
            raise ConfigError(
                f"{each.name} at {each.address} is a master already: choose another --name and "
                f"--address, or run on a master: wherry datastore remove-master {each.name}"
            )
    return (*others, host)


def _require_local_address(address: str) -> str:
    """Return `address` after checking that this machine has it, as its servers must bind it.

    Raises:
        ConfigError: no interface has the address.
    """
    family = socket.AF_INET6 if ipaddress.ip_address(address).version == 6 else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as attempt:
        try:
            attempt.bind((address, 0))
        except OSError as error:
            if error.errno == errno.EADDRNOTAVAIL:
                raise ConfigError(
                    f"this machine does not have the address {address}: choose another --address"
                ) from error
            raise
    return address
