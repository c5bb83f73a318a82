"""`wherry token create`: a token for `wherry join` that expires, for a node or for a master.

A Secret of kube-system describes it, as kubeadm's: `kubectl -n kube-system delete secret
bootstrap-token-ID` revokes it, and the controller manager deletes it when it has expired. That
of a master also holds the keys that masters share, encrypted (`master_files.py`).
"""

import asyncio
import base64
import secrets
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import click
import orjson

from wherry.api.duration import parse_duration
from wherry.api.errors import ConfigError, StatusError, UnavailableError
from wherry.api.kinds import SECRET
from wherry.api.times import format_time
from wherry.machine.join.join_token import JoinToken, ca_fingerprint
from wherry.machine.join.master_files import (
    FIELD,
    KEY_BYTES,
    NONCE_BYTES,
    OPTIONAL,
    REQUIRED,
    seal,
)
from wherry.machine.join.server import Address, RestServer
from wherry.machine.masters.cluster_file import FILE_NAME, ClusterFile, parse_cluster_file
from wherry.process.clock import SystemClock

TTL: Final = {"node": "24h", "master": "2h"}
"""Default lifetimes of tokens, which are kubeadm's."""


def token_secret(
    token: JoinToken, role: str, *, expires_s: float, sealed: bytes = b""
) -> dict[str, Any]:
    """Return the Secret that describes a token; `sealed` is what a master needs."""
    fields = {
        "description": f"Made by 'wherry token create --role {role}'.",
        "token-id": token.ident,
        "token-secret": token.secret,
        "expiration": format_time(expires_s),
        "usage-bootstrap-authentication": "true",
    }
    data = {name: value.encode() for name, value in fields.items()}
    data |= {FIELD: sealed} if sealed else {}
    return {
        "apiVersion": SECRET.api_version,
        "kind": SECRET.kind,
        "metadata": {"name": f"bootstrap-token-{token.ident}", "namespace": "kube-system"},
        "type": "bootstrap.kubernetes.io/token",
        "data": {name: base64.b64encode(value).decode() for name, value in data.items()},
    }


def _shared(directory: Path) -> tuple[dict[str, bytes], ClusterFile]:
    """Read the files that masters share, and the list of masters.

    Raises:
        ConfigError: this machine is no master, or does not have the authority's key.
    """
    found = {}
    for name in (*REQUIRED, *OPTIONAL, FILE_NAME):
        try:
            found[name] = (directory / name).read_bytes()
        except FileNotFoundError:
            continue
        except OSError as error:
            raise ConfigError(f"cannot read {directory / name}: {error.strerror}") from error
    cluster = parse_cluster_file(found.get(FILE_NAME, b""))
    if cluster is None:
        raise ConfigError(
            f"{directory / FILE_NAME} is missing: run this on a master, where 'wherry up' runs, "
            "and with its --data-dir"
        )
    if missing := [name for name in REQUIRED if name not in found]:
        raise ConfigError(
            f"{directory / missing[0]} is missing: run this on a master that has the cluster's keys"
        )
    return found, cluster


async def _create(directory: Path, cluster: ClusterFile, secret: Mapping[str, Any]) -> Address:
    """Create the Secret through any master; return where that one is reached."""
    pki, body = directory / "pki", orjson.dumps(secret)
    port, lost = cluster.ports["secure"], ""
    for master in cluster.masters:
        address = Address(master.address, port)
        api = RestServer(address).by_certificate(
            (pki / "ca.crt").read_bytes(), pki / "admin.crt", pki / "admin.key"
        )
        try:
            await api.create(SECRET, body, "kube-system")
        except UnavailableError as error:
            lost = str(error)
        except StatusError as error:
            raise ConfigError(f"{address.url} does not store the token: {error}") from error
        else:
            return address
    raise ConfigError(f"no master takes the token: {lost}")


@click.group("token")
def command() -> None:
    """Make tokens for 'wherry join'."""


@command.command("create", context_settings={"show_default": True})
@click.option(
    "--role",
    type=click.Choice(["node", "master"]),
    default="node",
    help="What the machine with this token can become. A master's opens all keys of the cluster.",
)
@click.option("--ttl", default="", help="How long it can be used.  [default: node 24h, master 2h]")
@click.option(
    "--data-dir",
    type=click.Path(file_okay=False, path_type=Path),
    default=Path("/var/lib/wherry"),
    help="That of 'wherry up' on this master.",
)
@click.option("--print-join-command", is_flag=True, help="Print all that the machine has to run.")
def create(role: str, ttl: str, data_dir: Path, *, print_join_command: bool) -> None:
    """Print a new token; run it on a master, as whom 'wherry up' runs there."""
    try:
        ttl_s = parse_duration(ttl or TTL[role])
    except ValueError as error:
        raise ConfigError(f"--ttl: {error}") from error
    if ttl_s <= 0:
        raise ConfigError(f"--ttl {ttl}: a token without an end cannot be made here")
    files, cluster = _shared(data_dir)
    key = secrets.token_bytes(KEY_BYTES) if role == "master" else b""
    token = JoinToken(
        secrets.token_hex(3), secrets.token_hex(8), ca_fingerprint(files["pki/ca.crt"]), key.hex()
    )
    sealed = seal(files, key, secrets.token_bytes(NONCE_BYTES), token.ident) if key else b""
    expires_s = SystemClock().now() + ttl_s
    secret = token_secret(token, role, expires_s=expires_s, sealed=sealed)
    address = asyncio.run(_create(data_dir, cluster, secret))
    as_master = " --role master" if role == "master" else ""
    join = f"wherry join {token.text}{as_master} --server {address.url}"
    click.echo(join if print_join_command else token.text)
