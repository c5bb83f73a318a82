"""Creates a token for `wherry join` that expires, for a node or for a master.

As with kubeadm, a token is a Secret in kube-system: `kubectl -n kube-system delete secret
bootstrap-token-ID` revokes it, and the controller manager deletes it when it has expired. The
Secret of a master's token also holds the keys that masters share, encrypted (`master_files.py`).
"""

import asyncio
import base64
import secrets
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import orjson

from wherry.api.errors import ConfigError, StatusError, UnavailableError
from wherry.api.kinds import SECRET
from wherry.api.times import format_time
from wherry.client.clock import SystemClock
from wherry.machine.join.join_token import JoinToken, ca_fingerprint
from wherry.machine.join.master_files import (
    FIELD,
    KEY_BYTES,
    NONCE_BYTES,
    OPTIONAL,
    REQUIRED,
    STORE_ID,
    encrypt_files,
)
from wherry.machine.join.rest_client import ApiServerAddress, RestClientFactory
from wherry.machine.masters.cluster_file import FILE_NAME, ClusterFile, parse_cluster_file
from wherry.machine.masters.remote_stores import masters_to_ask
from wherry.machine.rotation.credential_files import RECORD
from wherry.machine.shared.inherited_settings import collect_handover_files
from wherry.pki.node_subjects import token_group

NAMESPACE: Final = "kube-system"


def random_token(ca: bytes, key: bytes = b"") -> JoinToken:
    """Return a new token for the cluster of the CA `ca`; a master's has a `key`."""
    return JoinToken(secrets.token_hex(3), secrets.token_hex(8), ca_fingerprint(ca), key.hex())


def create_token(
    directory: Path, role: str, ttl_s: float, node: str = ""
) -> tuple[JoinToken, ApiServerAddress]:
    """Create a join token for `role` and store its Secret; return it and the master's address.

    A token for a `node` joins only under that name, also if such a Node exists.

    Raises:
        ConfigError: `directory` is no master's, or no master stores the Secret.
    """
    files, cluster = _read_shared_files(directory)
    if role == "master" and (directory / RECORD).exists():
        raise ConfigError(
            "no master can join while 'wherry rotate' replaces the keys; 'wherry status "
            f"--data-dir {directory}' names the command that finishes it"
        )
    if role == "master":
        files |= collect_handover_files(directory, cluster)
    key = secrets.token_bytes(KEY_BYTES) if role == "master" else b""
    token = random_token(files["pki/ca.crt"], key)
    sealed = (
        encrypt_files(files, key, secrets.token_bytes(NONCE_BYTES), token.ident) if key else b""
    )
    expires_s = SystemClock().now() + ttl_s
    flag = f"--node {node}" if node else f"--role {role}"
    made_by = f"Made by 'wherry token create {flag}'."
    secret = token_secret(token, made_by, expires_s=expires_s, sealed=sealed, node=node)
    return token, asyncio.run(_create_secret(directory, cluster, secret))


def token_secret(
    token: JoinToken, description: str, *, expires_s: float, sealed: bytes = b"", node: str = ""
) -> dict[str, Any]:
    """Build the bootstrap token's Secret; `sealed` holds the masters' files, encrypted."""
    fields = {
        "description": description,
        "token-id": token.ident,
        "token-secret": token.secret,
        "expiration": format_time(expires_s),
        "usage-bootstrap-authentication": "true",
    }
    fields |= {"auth-extra-groups": token_group(node)} if node else {}
    data = {name: value.encode() for name, value in fields.items()}
    data |= {FIELD: sealed} if sealed else {}
    return {
        "apiVersion": SECRET.api_version,
        "kind": SECRET.kind,
        "metadata": {"name": token.secret_name, "namespace": NAMESPACE},
        "type": "bootstrap.kubernetes.io/token",
        "data": {name: base64.b64encode(value).decode() for name, value in data.items()},
    }


def _read_shared_files(directory: Path) -> tuple[dict[str, bytes], ClusterFile]:
    """Read the files that masters share, and the list of masters.

    Raises:
        ConfigError: this machine is no master, or does not have the authority's key.
    """
    found = {}
    for name in (*REQUIRED, *OPTIONAL, FILE_NAME, STORE_ID):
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


async def _create_secret(
    directory: Path, cluster: ClusterFile, secret: Mapping[str, Any]
) -> ApiServerAddress:
    """Create `secret` through this master's API server or another's; return the address used."""
    pki = directory / "pki"
    body = orjson.dumps(secret)
    port = cluster.ports["secure"]
    lost = []
    async for master in masters_to_ask(directory, cluster):
        address = ApiServerAddress(master.address, port)
        api = RestClientFactory(address).certificate_client(
            (pki / "ca.crt").read_bytes(), pki / "admin.crt", pki / "admin.key"
        )
        try:
            await api.create(SECRET, body, NAMESPACE)
        except (UnavailableError, ConfigError) as error:  # the latter: a foreign certificate
            lost.append(str(error))
        except StatusError as error:
            lost.append(f"{address.url} does not store the token: {error}")
        else:
            return address
    raise ConfigError(f"no master could store the token: {'; '.join(lost)}")
