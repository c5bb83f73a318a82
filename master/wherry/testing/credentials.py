"""A test cluster's authority, certificates and kubeconfigs. Forks share the authority."""

import base64
import json
from pathlib import Path
from typing import Final

from wherry.machine.layout import Host, identities
from wherry.pki.certificates import create_ca, create_signing_key, issue
from wherry.pki.subject import KeyPair, Subject
from wherry.pki.tls import TlsFiles
from wherry.testing.loop import REAL

LOOPBACK: Final = "127.0.0.1"
ADMIN: Final = "kubernetes-admin"
_HOST: Final = Host("localhost", LOOPBACK)
_IDENTITIES: Final = identities([_HOST], [_HOST], service_ip="10.96.0.1", hollow=True)


class Pki:
    """Makes the authorities, and files in `directory`, which only its owner can enter."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.ca = create_ca("wherry-ca", now_s=REAL.now())
        self.token_key = create_signing_key()
        proxy_ca = create_ca("front-proxy-ca", now_s=REAL.now())
        self.front_proxy = _write(
            directory / "front-proxy", proxy_ca, Subject("front-proxy-client")
        )

    def files(self, name: str) -> TlsFiles:
        """Issue the certificate that `wherry init` calls `name`."""
        return _write(self._directory / name, self.ca, _IDENTITIES[name])

    def serving(self, directory: Path, namespace: str, service: str) -> None:
        """Write a Service's certificate under the names that a Secret of cert-manager has."""
        name = f"{service}.{namespace}.svc"
        hosts = (name, f"{name}.cluster.local", "localhost", LOOPBACK)
        _write(directory, self.ca, Subject("webhook", hosts=hosts, server=True, client=False))

    def user(self, name: str, groups: tuple[str, ...]) -> dict[str, str]:
        """Return a kubeconfig's user with a new client certificate."""
        pair = issue(self.ca, Subject(name, groups), now_s=REAL.now())
        return {
            "client-certificate-data": _text(pair.certificate),
            "client-key-data": _text(pair.key),
        }

    def kubeconfig(self, port: int, user: dict[str, str], namespace: str) -> str:
        """Return a kubeconfig; JSON is YAML, and is written much faster."""
        cluster = {
            "server": f"https://{LOOPBACK}:{port}",
            "certificate-authority-data": _text(self.ca.certificate),
        }
        context = {"cluster": "wherry", "user": "wherry", "namespace": namespace}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "wherry", "cluster": cluster}],
            "users": [{"name": "wherry", "user": user}],
            "contexts": [{"name": "wherry", "context": context}],
            "current-context": "wherry",
        }
        return json.dumps(config, indent=2) + "\n"


def write_private(path: Path, data: bytes) -> None:
    """Write a file that holds a key; helm warns of a kubeconfig that others could read."""
    path.touch(0o600)
    path.write_bytes(data)


def _write(directory: Path, ca: KeyPair, subject: Subject) -> TlsFiles:
    pair = issue(ca, subject, now_s=REAL.now())
    files = TlsFiles(directory / "tls.crt", directory / "tls.key", directory / "ca.crt")
    directory.mkdir(parents=True, exist_ok=True)
    files.cert.write_bytes(pair.certificate)
    files.ca.write_bytes(ca.certificate)
    write_private(files.key, pair.key)
    return files


def _text(data: bytes) -> str:
    return base64.b64encode(data).decode()
