"""`wherry join TOKEN`: make this machine a node of a running cluster (a master: `master.py`).

    1  cluster-info, read without trust; its authority must have the hash in the token
    2  keys, made here; certificates by requests, over connections that the authority vouches for:
       the agent's is asked for with the token, and those of proxy and DNS with the agent's
    3  the masters' addresses and the cluster's ranges, read as the new node: its certificate works
    4  machine.yaml, by which `wherry up --data-dir DIR` knows everything

Nothing is written before 1 has succeeded. Every step looks at what is there, so a run that
was killed is completed by the next one, and a complete directory is left alone.
"""

from collections.abc import Awaitable, Callable
from pathlib import Path
from random import Random

import orjson

from wherry.api.clock import Clock
from wherry.api.errors import (
    ConfigError,
    NotFoundError,
    StatusError,
    UnauthorizedError,
)
from wherry.api.kinds import ENDPOINTS, NETWORK_CONFIG, NODE, SERVICE_CIDR
from wherry.machine.certificates.key_pairs import FileWriter, KeyPairFiles
from wherry.machine.certificates.signing_request import TIMEOUT_S, CreateGetApi, obtain_certificate
from wherry.machine.join.cluster_info import JoinTarget, fetch_cluster_info
from wherry.machine.join.join_token import JoinToken, find_pinned_ca
from wherry.machine.join.name_check import refuse_taken_name
from wherry.machine.join.rest_client import resolve_reachable_ip
from wherry.machine.machine_file import (
    FILE_NAME,
    JoinedMachine,
    endpoint_addresses,
    format_machine,
    grpc_endpoints,
    parse_machine,
)
from wherry.machine.masters.address_files import read_or_empty
from wherry.machine.pki_layout import ClusterHost
from wherry.machine.ranges import ClusterRanges
from wherry.pki.node_subjects import node_certificate_subjects, why_invalid_node_name
from wherry.pki.subject import Subject
from wherry.process.files import atomic_write


class JoinNode:
    """Performs `wherry join` for a node: gets its certificates and writes `machine.yaml`.

    Args:
        directory: Where everything is written.
        server: A master.
        token: Authenticates this machine until it has certificates.
        clock: Whether a certificate is valid.
        rng: Jitter.
        pairs: The certificates; default: those below `directory`.
        write: Writes a file.
        timeout_s: How long to wait for each certificate.
        address_behind: Returns the IP at which a host name accepts connections to a port, or "".
    """

    def __init__(
        self,
        directory: Path,
        server: JoinTarget,
        token: JoinToken,
        *,
        clock: Clock,
        rng: Random,
        pairs: KeyPairFiles | None = None,
        write: FileWriter = atomic_write,
        timeout_s: float = TIMEOUT_S,
        address_behind: Callable[[str, int], Awaitable[str]] = resolve_reachable_ip,
    ) -> None:
        self._address_behind = address_behind
        self._directory = directory
        self._server = server
        self._token = token
        self._clock = clock
        self._rng = rng
        self._pairs = pairs or KeyPairFiles(directory / "pki", write=write)
        self._write = write
        self._timeout_s = timeout_s

    def is_already_joined(self, name: str, address: str) -> bool:
        """Tell whether this node has joined as `name` at `address`, with valid certificates.

        An empty `name` or `address` matches the one that the machine has.
        """
        machine = parse_machine(read_or_empty(self._directory / FILE_NAME))
        if (
            machine is None
            or "master" in machine.roles
            or (machine.host.name, machine.host.address)
            != (
                name or machine.host.name,
                address or machine.host.address,
            )
        ):
            return False
        ca = read_or_empty(self._ca_path)
        now_s = self._clock.now()
        return self._token.matches_ca(ca) and all(
            self._pairs.is_valid(file, subject, ca, now_s=now_s)
            for file, subject in node_certificate_subjects(
                machine.host.name, machine.host.address
            ).items()
        )

    async def run(self, name: str, address: str = "") -> JoinedMachine:
        """Join as the node `name` at `address`: get certificates, and write `machine.yaml`.

        By default `address` is the local address of the connection to the master.

        Raises:
            ConfigError: another cluster, a token that is not good (any more), a name that is
                another node's, a request denied.
            UnavailableError: no answer.
        """
        if why := why_invalid_node_name(name):
            raise ConfigError(why)
        info = await fetch_cluster_info(self._server)
        ca = find_pinned_ca(info.ca, self._token.ca_hash)
        if not self._pairs.read(f"agent-{name}"):  # else the node of this name is this machine
            api = self._server.token_client(ca, self._token.bearer)
            await refuse_taken_name(api, name, timeout_s=self._timeout_s)
        self._save_ca(ca)
        host = ClusterHost(name, address or self._server.local_address)
        await self._obtain_certificates(ca, host)
        machine = await self._build_joined_machine(ca, host, info.grpc_port)
        self._write(self._directory / FILE_NAME, format_machine(machine))
        return machine

    @property
    def _ca_path(self) -> Path:
        return self._pairs.path("ca", "crt")

    def _save_ca(self, ca: bytes) -> None:
        have = read_or_empty(self._ca_path)
        if have and not self._token.matches_ca(have):
            raise ConfigError(
                f"{self._directory} belongs to another cluster, or the cluster has another CA "
                f"now: remove {self._ca_path} and join again, or choose another data directory. "
                "The rest of the directory holds this node's volumes, and must stay"
            )
        if not have:
            self._pairs.directory.mkdir(parents=True, exist_ok=True, mode=0o700)
            self._write(self._ca_path, ca)

    async def is_revoked(self, name: str) -> bool:
        """Tell whether the cluster refuses this machine's certificate as the node `name`.

        Raises:
            UnavailableError: no answer.
        """
        try:
            await self._client_of_node(read_or_empty(self._ca_path), name).get(NODE, name)
        except UnauthorizedError:
            return True
        except NotFoundError:
            pass
        return False

    def _client_of_node(self, ca: bytes, name: str) -> CreateGetApi:
        certificate = self._pairs.path(f"agent-{name}", "crt")
        return self._server.certificate_client(ca, certificate, certificate.with_suffix(".key"))

    async def _obtain_certificates(self, ca: bytes, host: ClusterHost) -> None:
        subjects = node_certificate_subjects(host.name, host.address)
        for file in subjects:
            self._pairs.finish_replacement(file)
        now_s = self._clock.now()
        agent, *helpers = subjects
        is_member = self._pairs.is_usable(agent, ca, now_s=now_s) and not await self.is_revoked(
            host.name
        )
        if not is_member:
            for file in helpers:  # first: they end with the agent's former certificate
                self._pairs.path(file, "crt").unlink(missing_ok=True)
            api = self._server.token_client(ca, self._token.bearer)
            await self._obtain(api, self._token.user, agent, subjects[agent])
        for file, subject in subjects.items():
            if not self._pairs.is_valid(file, subject, ca, now_s=self._clock.now()):
                api = self._client_of_node(ca, host.name)
                await self._obtain(api, subjects[agent].user, file, subject)

    async def _obtain(self, api: CreateGetApi, requester: str, file: str, subject: Subject) -> None:
        try:
            certificate = await obtain_certificate(
                api,
                subject,
                self._pairs.next_key(file),
                requester=requester,
                rng=self._rng,
                timeout_s=self._timeout_s,
            )
        except UnauthorizedError as error:
            if requester != self._token.user:
                raise ConfigError(f"cannot ask for a certificate: {error}") from error
            raise ConfigError(
                f"the cluster does not accept the token {self._token.ident}, which may have "
                f"expired: {error} (a master's current one is in its join.token)"
            ) from error
        except StatusError as error:
            raise ConfigError(f"cannot ask for a certificate: {error}") from error
        except ConfigError:
            # With the same key, the next try would find the denied request again.
            self._pairs.path(file, "key.next").unlink(missing_ok=True)
            raise
        self._pairs.install(file, certificate)

    async def _build_joined_machine(self, ca: bytes, host: ClusterHost, port: int) -> JoinedMachine:
        """Read the masters' gRPC addresses and the IP ranges, and return `machine.yaml`'s data.

        The requests use the node's new certificate.
        """
        api = self._client_of_node(ca, host.name)
        try:
            found = orjson.loads(await api.get(ENDPOINTS, "kubernetes", "default"))
            ranges = await _fetch_ip_ranges(api)
        except StatusError as error:
            raise ConfigError(f"cannot ask for the masters' addresses: {error}") from error
        server = self._server.address.host
        addresses = endpoint_addresses(found)
        if behind := await self._address_behind(server, port):
            # The name stands for that address, so the node follows a master that gets another.
            addresses = [server, *(each for each in addresses if each != behind)]
        masters = grpc_endpoints(addresses, port, first=server)
        return JoinedMachine(host, masters, flags=ranges.flags)


async def _fetch_ip_ranges(api: CreateGetApi) -> ClusterRanges:
    network = orjson.loads(await api.get(NETWORK_CONFIG, "config"))
    services = orjson.loads(await api.get(SERVICE_CIDR, "kubernetes"))["spec"]["cidrs"]
    pods = filter(None, (network["Network"], network.get("IPv6Network")))
    return ClusterRanges(",".join(pods), ",".join(services))
