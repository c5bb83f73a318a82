"""`wherry join TOKEN`: make this machine a node of a running cluster (a master: `join/master.py`).

    1  cluster-info, read without trust; its authority must have the hash in the token
    2  keys, made here; certificates for the agent, overlay, proxy and DNS by certificate
       requests, asked for with the token over connections that the authority vouches for
    3  the masters' addresses and the cluster's ranges, read as the new node: its certificate works
    4  machine.yaml, by which `wherry up --data-dir DIR` knows everything

Nothing is written before 1 has succeeded. Every step looks at what is there, so a run that
was killed is completed by the next one, and a complete directory is left alone.
"""

import asyncio
import ipaddress
import os
from collections.abc import Coroutine
from pathlib import Path
from random import Random, SystemRandom
from typing import Any

import click
import orjson

from wherry.api.clock import Clock
from wherry.api.errors import (
    ConfigError,
    ForbiddenError,
    NotFoundError,
    StatusError,
    UnauthorizedError,
)
from wherry.api.kinds import ENDPOINTS, NETWORK_CONFIG, SERVICE_CIDR
from wherry.machine import lock
from wherry.machine.certificates.obtain import TIMEOUT_S, obtain
from wherry.machine.certificates.pairs import Pairs, Write
from wherry.machine.join.cluster_info import Server, cluster_info
from wherry.machine.join.join_token import JoinToken, parse_token, pinned
from wherry.machine.join.name_check import refuse_taken_name
from wherry.machine.join.server import Objects, RestServer, parse_address
from wherry.machine.layout import Host
from wherry.machine.machine_file import (
    FILE_NAME,
    JoinedMachine,
    addresses_of,
    doors,
    format_machine,
    parse_machine,
    with_flag,
)
from wherry.machine.ranges import Ranges
from wherry.pki.node import node_pairs, why_no_node_name
from wherry.process.clock import SystemClock
from wherry.process.files import atomic_write


class Join:
    """Makes one machine a node of a cluster.

    Args:
        directory: Where everything is written.
        server: A master.
        token: Authenticates this machine until it has certificates.
        clock: Whether a certificate is valid.
        rng: Jitter.
        pairs: The certificates; default: those below `directory`.
        write: Writes a file.
        timeout_s: How long to wait for each certificate.
    """

    def __init__(
        self,
        directory: Path,
        server: Server,
        token: JoinToken,
        *,
        clock: Clock,
        rng: Random,
        pairs: Pairs | None = None,
        write: Write = atomic_write,
        timeout_s: float = TIMEOUT_S,
    ) -> None:
        self._directory = directory
        self._server = server
        self._token = token
        self._clock = clock
        self._rng = rng
        self._pairs = pairs or Pairs(directory / "pki", write=write)
        self._write = write
        self._timeout_s = timeout_s

    def complete(self, name: str, address: str) -> bool:
        """Tell whether there is nothing to do; "" stands for the name or address that it has."""
        machine = parse_machine(_read(self._directory / FILE_NAME))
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
        ca = _read(self._ca_path)
        now_s = self._clock.now()
        return self._is_pinned(ca) and all(
            self._pairs.good(file, subject, ca, now_s=now_s)
            for file, subject in node_pairs(machine.host.name, machine.host.address).items()
        )

    async def run(self, name: str, address: str = "") -> JoinedMachine:
        """Join as `name`, reached by others at `address` (default: where we reach the master from).

        Raises:
            ConfigError: another cluster, a token that is not good (any more), a name that is another
                node's, a request denied.
            UnavailableError: no answer.
        """
        if why := why_no_node_name(name):
            raise ConfigError(why)
        info = await cluster_info(self._server)
        ca = pinned(info.ca, self._token.ca_hash)
        if not self._pairs.read(f"agent-{name}"):  # else the node of this name is this machine
            api = self._server.by_token(ca, self._token.bearer)
            await refuse_taken_name(api, name, timeout_s=self._timeout_s)
        self._keep_authority(ca)
        host = Host(name, address or self._server.local_address)
        await self._certificates(ca, host)
        machine = await self._machine(ca, host, info.grpc_port)
        self._write(self._directory / FILE_NAME, format_machine(machine))
        return machine

    @property
    def _ca_path(self) -> Path:
        return self._pairs.path("ca", "crt")

    def _is_pinned(self, ca: bytes) -> bool:
        try:
            return bool(ca) and bool(pinned(ca, self._token.ca_hash))
        except ConfigError:
            return False

    def _keep_authority(self, ca: bytes) -> None:
        have = _read(self._ca_path)
        if have and not self._is_pinned(have):
            raise ConfigError(
                f"{self._directory} belongs to another cluster: remove it, or choose another --dir"
            )
        if not have:
            self._pairs.directory.mkdir(parents=True, exist_ok=True, mode=0o700)
            self._write(self._ca_path, ca)

    async def _certificates(self, ca: bytes, host: Host) -> None:
        api = self._server.by_token(ca, self._token.bearer)
        for file, subject in node_pairs(host.name, host.address).items():
            self._pairs.settle(file)
            if self._pairs.good(file, subject, ca, now_s=self._clock.now()):
                continue
            try:
                certificate = await obtain(
                    api,
                    subject,
                    self._pairs.next_key(file),
                    requester=self._token.user,
                    rng=self._rng,
                    timeout_s=self._timeout_s,
                )
            except UnauthorizedError as error:
                raise ConfigError(
                    f"the cluster does not accept the token {self._token.ident}: {error} "
                    "(a master's current one is in its join.token)"
                ) from error
            except StatusError as error:
                raise ConfigError(f"cannot ask for a certificate: {error}") from error
            self._pairs.install(file, certificate)

    async def _machine(self, ca: bytes, host: Host, port: int) -> JoinedMachine:
        """Read the masters' gRPC addresses and the cluster's ranges with the new certificate."""
        file = f"agent-{host.name}"
        certificate, key = self._pairs.path(file, "crt"), self._pairs.path(file, "key")
        api = self._server.by_certificate(ca, certificate, key)
        try:
            found = orjson.loads(await api.get(ENDPOINTS, "kubernetes", "default"))
            ranges = await _ranges(api)
        except StatusError as error:
            raise ConfigError(f"cannot ask for the masters' addresses: {error}") from error
        masters = doors(addresses_of(found), port, first=self._server.address.host)
        return JoinedMachine(host, masters, flags=ranges.flags)


async def _ranges(api: Objects) -> Ranges:
    try:
        network = orjson.loads(await api.get(NETWORK_CONFIG, "config"))
        services = orjson.loads(await api.get(SERVICE_CIDR, "kubernetes"))["spec"]["cidrs"]
    except (ForbiddenError, NotFoundError):
        return Ranges()  # masters of an older version
    pods = filter(None, (network["Network"], network.get("IPv6Network")))
    return Ranges(",".join(pods), ",".join(services))


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return b""


@click.command("join", context_settings={"show_default": True})
@click.argument("token")
@click.option(
    "--server",
    required=True,
    metavar="https://HOST[:6443]",
    help="A master.",
)
@click.option(
    "--dir",
    "--data-dir",
    "directory",
    type=click.Path(file_okay=False, path_type=Path),
    default=Path("/var/lib/wherry"),
    help="Where to write; the --data-dir of 'wherry up'.",
)
@click.option(
    "--role",
    "roles",
    multiple=True,
    type=click.Choice(["master", "node"]),
    default=("node",),
    help="What this machine becomes; repeat for both. A master needs a TOKEN of 'wherry token "
    "create --role master'.",
)
@click.option("--name", default="", help="The node's name.  [default: the host name]")
@click.option(
    "--address",
    default="",
    metavar="IP",
    help="Where others reach it.  [default: our address on the way to the server]",
)
@click.option(
    "--timeout",
    "timeout_s",
    type=click.FloatRange(min=1),
    default=TIMEOUT_S,
    help="Seconds to wait for each certificate of a node.",
)
@click.option(
    "--proxy-mode",
    type=click.Choice(["iptables", "nftables"]),
    help="How this node programs Services.  [default: iptables]",
)
def command(
    token: str,
    server: str,
    directory: Path,
    roles: tuple[str, ...],
    name: str,
    address: str,
    timeout_s: float,
    proxy_mode: str | None,
) -> None:
    """Make this machine a node, or a master, of the cluster that TOKEN is for.

    A node's TOKEN is in a master's join.token, or made by 'wherry token create'.
    """
    if address:
        try:
            ipaddress.ip_address(address)
        except ValueError as error:
            raise ConfigError(f"--address: {error}") from error
    parsed, master = parse_token(token), "master" in roles
    if master and not parsed.key:
        raise ConfigError(
            "this token makes a machine a node only; a master's is made on a master: "
            "wherry token create --role master"
        )
    if parsed.key and not master:
        raise ConfigError("this token is a master's: add --role master")
    reach = RestServer(parse_address(server))
    have = parse_machine(_read(directory / FILE_NAME))
    as_now = have is not None and name in ("", have.host.name)
    wanted = (have.host.name, address or have.host.address) if have and as_now else (name, address)
    if master:
        _join_master(directory, reach, parsed, tuple(dict.fromkeys(roles)), *wanted)
    else:
        join = Join(
            directory, reach, parsed, clock=SystemClock(), rng=SystemRandom(), timeout_s=timeout_s
        )
        _join_node(directory, join, *wanted)
        if have and not as_now:
            click.echo(
                f"it was the node {have.host.name}, which stays in the cluster with its pods and "
                f"local volumes until: kubectl delete node {have.host.name}"
            )
    if proxy_mode:
        _set_proxy_mode(directory / FILE_NAME, proxy_mode)


def _set_proxy_mode(file: Path, mode: str) -> None:
    try:
        atomic_write(file, with_flag(file.read_bytes(), "proxy-mode", mode))
    except OSError as error:
        raise ConfigError(f"cannot write {file}: {error.strerror}") from error
    click.echo(f"'wherry up' will use --proxy-mode {mode}")


def _join_node(directory: Path, join: Join, name: str, address: str) -> None:
    if join.complete(name, address):
        click.echo(f"{directory} is complete; nothing to do")
        return
    _refuse_in_use(directory, name)
    if any((directory / "store").glob("*.wal")):
        raise ConfigError(
            f"{directory} holds a master's store, which would no longer be started: choose another "
            "--dir, or remove the master first and then its store directory (docs/masters.md)"
        )
    host = _run(join.run(name or _host_name(), address), directory).host
    click.echo(f"{host.name} is a node now; start it: wherry up --data-dir {directory}")


def _join_master(
    directory: Path,
    server: RestServer,
    token: JoinToken,
    roles: tuple[str, ...],
    name: str,
    address: str,
) -> None:
    # Here: a node need not pay for the store's client.
    from wherry.machine.join.master import JoinMaster
    from wherry.machine.masters.stores import RemoteStores

    rng = SystemRandom()
    join = JoinMaster(
        directory, server, token, lambda tls: RemoteStores(tls, rng=rng), clock=SystemClock()
    )
    if join.complete(roles, name, address):
        click.echo(f"{directory} is complete; nothing to do")
        return
    _refuse_in_use(directory, name)
    host = _run(join.run(roles, name or _host_name(), address), directory).host
    click.echo(
        f"{host.name} can be a master now; start it: wherry up --data-dir {directory}\n"
        "its store gets everything first, and votes then"
    )


def _refuse_in_use(directory: Path, name: str) -> None:
    """Only a node may join again while it runs, under its name: it reloads its certificates."""
    running = lock.holder(directory)
    if running and ("master" in running.roles or running.name != (name or _host_name())):
        raise ConfigError(lock.in_use(directory, running))


def _host_name() -> str:
    return os.uname().nodename.lower()


def _run(joining: Coroutine[Any, Any, JoinedMachine], directory: Path) -> JoinedMachine:
    try:
        return asyncio.run(joining)
    except OSError as error:
        raise ConfigError(f"cannot write {directory}: {error.strerror}") from error
