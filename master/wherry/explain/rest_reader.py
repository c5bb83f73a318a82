"""The API server by way of an ordinary kubeconfig: implements `Reader` over HTTPS.

It takes what kubectl takes, but for programs that log in (`exec`, `auth-provider`) and proxies.
"""

import base64
import binascii
import http.client
import os
import ssl
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import Any, BinaryIO, Final
from urllib.parse import quote, urlencode, urlsplit

import msgspec

from wherry.api.clock import Clock
from wherry.api.errors import ConfigError, UnavailableError, error_from_status
from wherry.api.kinds import Kind
from wherry.explain.ask import Served
from wherry.machine.join.server import status_of
from wherry.machine.kubeconfig import Kubeconfig

TIMEOUT_S: Final = 60.0
UPLOAD_TIMEOUT_S: Final = 900.0
_DISCOVERY: Final = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"
_NOT_SUPPORTED: Final = ("exec", "auth-provider")


class _List(msgspec.Struct):
    items: list[msgspec.Raw] | None = None


@dataclass(frozen=True, slots=True)
class Access:
    """How to reach a cluster, from the entries of a kubeconfig; `namespace` is the context's."""

    server: str
    cluster: Mapping[str, Any]
    user: Mapping[str, Any]
    namespace: str


def find_access(files: Sequence[tuple[Path, Kubeconfig]], context: str = "") -> Access:
    """Return what a context says; of several files, the first that has an entry counts.

    Raises:
        ConfigError: there is no such context, or no cluster in it.
    """
    name = context or next((c.current_context for _, c in files if c.current_context), "")
    if not name:
        names = " ".join(str(path) for path, _ in files)
        raise ConfigError(
            f"no current context in {names}: name the cluster's kubeconfig by --kubeconfig or $KUBECONFIG"
        )
    chosen = _entry(files, "contexts", name)
    if chosen is None:
        raise ConfigError(f"no context exists with the name {name!r}")
    cluster = _entry(files, "clusters", str(chosen.get("cluster", ""))) or {}
    user = _entry(files, "users", str(chosen.get("user", ""))) or {}
    if not cluster.get("server"):
        raise ConfigError(f"context {name!r} names no cluster with a server")
    if cluster.get("proxy-url") or any(user.get(key) for key in _NOT_SUPPORTED):
        raise ConfigError(
            f"context {name!r} logs in by a program or goes through a proxy, which wherry "
            "does not support: run 'kubectl proxy', and use a kubeconfig with its address"
        )
    return Access(str(cluster["server"]), cluster, user, str(chosen.get("namespace") or "default"))


def _entry(
    files: Sequence[tuple[Path, Kubeconfig]], section: str, name: str
) -> dict[str, Any] | None:
    """Return an entry; paths in it are relative to its file."""
    for path, config in files:
        found = config.get(section, name)
        if found is not None:
            return {
                key: str(path.parent / value) if key in _PATHS and value else value
                for key, value in found.items()
            }
    return None


_PATHS: Final = ("certificate-authority", "client-certificate", "client-key", "tokenFile")


class Server:
    """Reads objects; one connection, which is used again."""

    def __init__(self, access: Access, clock: Clock) -> None:
        self._access = access
        self._clock = clock
        url = urlsplit(access.server)
        if url.scheme not in ("http", "https") or not url.hostname:
            raise ConfigError(f"cannot read server {access.server!r}: expected https://HOST[:PORT]")
        self._prefix = url.path.rstrip("/")
        self._connection: http.client.HTTPConnection
        if url.scheme == "https":
            self._connection = http.client.HTTPSConnection(
                url.hostname, url.port, timeout=TIMEOUT_S, context=_tls(access)
            )
        else:
            self._connection = http.client.HTTPConnection(url.hostname, url.port, timeout=TIMEOUT_S)
        self._headers = {"Accept": "application/json", **_login(access.user)}
        self._ahead_s = 0.0

    def close(self) -> None:
        """End the connection."""
        self._connection.close()

    @property
    def now(self) -> float:
        """Return the server's date, as far as its answers tell."""
        return self._clock.now() + self._ahead_s

    def get(self, kind: Kind, name: str, namespace: str = "") -> bytes:
        """See `Reader.get`."""
        return self._ask(kind.path(quote(namespace, safe=""), quote(name, safe="")))

    def list(self, kind: Kind, namespace: str = "", fields: str = "") -> Sequence[bytes]:
        """See `Reader.list`."""
        query = f"?{urlencode({'fieldSelector': fields})}" if fields else ""
        answer = self._ask(f"{kind.path(quote(namespace, safe=''))}{query}")
        return [bytes(item) for item in msgspec.json.decode(answer, type=_List).items or ()]

    def served(self) -> Iterator[Served]:
        """Yield the kinds, the core ones first, of each group the preferred version first."""
        for path in ("/api", "/apis"):
            document = msgspec.json.decode(self._ask(path, {"Accept": _DISCOVERY}))
            for group in document.get("items", ()):
                name = group["metadata"].get("name") or ""
                for version in group["versions"]:
                    for entry in version["resources"]:
                        yield _served(name, version["version"], entry)

    def upload(self, path: str, source: BinaryIO) -> bytes:
        """Upgrade the connection, send a file over it, and return the line that is answered."""
        self._ask(path, {"Connection": "Upgrade", "Upgrade": "tcp"}, "POST")
        raw = self._connection.sock
        try:
            raw.settimeout(UPLOAD_TIMEOUT_S)
            while piece := source.read(1 << 20):
                raw.sendall(piece)
            with raw.makefile("rb") as answer:
                line: bytes = answer.readline()
        except OSError as error:
            raise UnavailableError(f"the upload broke off: {error}") from error
        if not line.endswith(b"\n"):
            raise UnavailableError("the upload got no answer")
        return line

    def _ask(self, path: str, more: Mapping[str, str] | None = None, method: str = "GET") -> bytes:
        """Send a request without a body.

        Raises:
            ConfigError: the certificate is not the cluster's.
            UnavailableError: no answer.
            StatusError: a refusal.
        """
        headers = {**self._headers, **(more or {})}
        server = self._access.server
        try:
            self._connection.request(method, self._prefix + path, headers=headers)
            response = self._connection.getresponse()
            status, answer = response.status, response.read()
        except ssl.SSLCertVerificationError as error:
            raise ConfigError(
                f"{server} shows a certificate that the kubeconfig does not trust: "
                f"{error.verify_message}"
            ) from error
        except (OSError, http.client.HTTPException) as error:
            why = getattr(error, "strerror", "") or str(error) or type(error).__name__
            raise UnavailableError(f"cannot reach {server}: {why}") from error
        if date := response.getheader("Date"):
            self._ahead_s = parsedate_to_datetime(date).timestamp() - self._clock.now()
        if status >= 300:
            raise error_from_status(status_of(status, answer))
        return answer


def _served(group: str, version: str, entry: Mapping[str, Any]) -> Served:
    plural, singular = entry["resource"], entry.get("singularResource") or ""
    kind = Kind(
        group, version, entry["responseKind"]["kind"], plural, entry["scope"] == "Namespaced"
    )
    names = {plural, singular, kind.kind.lower(), *entry.get("shortNames", ())} - {""}
    names |= {f"{name}.{group}" for name in (plural, singular) if group and name}
    return Served(kind, frozenset(names))


def _login(user: Mapping[str, Any]) -> dict[str, str]:
    token = user.get("token")
    if not token and user.get("tokenFile"):
        token = _read(str(user["tokenFile"])).decode().strip()
    if token:
        return {"Authorization": f"Bearer {token}"}
    if user.get("username"):
        pair = f"{user['username']}:{user.get('password', '')}"
        return {"Authorization": f"Basic {base64.b64encode(pair.encode()).decode()}"}
    return {}


def _tls(access: Access) -> ssl.SSLContext:
    """Make a context from what the entries have inline or in files."""
    cluster, user = access.cluster, access.user
    try:
        ca = _content(cluster, "certificate-authority")
        context = ssl.create_default_context(cadata=ca.decode() if ca else None)
        if cluster.get("insecure-skip-tls-verify"):
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        certificate, key = _content(user, "client-certificate"), _content(user, "client-key")
        if certificate and key:
            with _files(certificate, key) as (first, second):
                context.load_cert_chain(first, second)
    except (ssl.SSLError, ValueError) as error:
        raise ConfigError(f"cannot use a certificate of the kubeconfig: {error}") from error
    return context


def _content(entry: Mapping[str, Any], name: str) -> bytes:
    inline = entry.get(f"{name}-data")
    if inline:
        try:
            return base64.b64decode(str(inline), validate=True)
        except binascii.Error as error:
            raise ConfigError(f"{name}-data in the kubeconfig is no base64: {error}") from error
    return _read(str(entry[name])) if entry.get(name) else b""


def _read(path: str) -> bytes:
    try:
        return Path(path).read_bytes()
    except OSError as error:
        raise ConfigError(f"cannot read {path}: {error.strerror}") from error


@contextmanager
def _files(*contents: bytes) -> Iterator[list[str]]:
    """Write files that only the caller can read: ssl takes keys from nowhere else."""
    with tempfile.TemporaryDirectory() as directory:
        paths = []
        for number, content in enumerate(contents):
            path = os.path.join(directory, str(number))  # noqa: PTH118
            Path(path).write_bytes(content)
            paths.append(path)
        yield paths
