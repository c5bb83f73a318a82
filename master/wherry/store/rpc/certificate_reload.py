"""Reloads a renewed certificate at every listener of a member, without a restart.

Open connections keep the old certificate; every new one, in either direction, has the new. So it is
with the authority: to change it, put both into its file, then renew the certificates, then take the
old one out. That ends the connections of peers that still present one of its certificates
(`peer_trust.py`).
"""

import asyncio
import ssl
import threading
from typing import Final

import grpc

from wherry.pki.tls import TlsFiles
from wherry.process.certificate_reload import FileReloader, TlsContextReloader
from wherry.store.rpc.framed_connections import SocketNetwork


async def reload_certificates_forever(files: TlsFiles, *networks: SocketNetwork) -> None:
    """Reload the certificate, key and CA into `networks` when they change, until cancelled."""
    every = [context for one in networks for context in (one.server_tls, one.client_tls)]
    contexts = dict.fromkeys(context for context in every if context is not None)
    trusts = dict.fromkeys(one.trust for one in networks if one.trust is not None)
    async with asyncio.TaskGroup() as tasks:
        for trust in trusts:
            tasks.create_task(FileReloader([files.ca], trust.load).run())
        for context in contexts:
            tasks.create_task(TlsContextReloader(context, files).run())


def server_credentials(files: TlsFiles) -> grpc.ServerCredentials:
    """Return gRPC server credentials that require a client certificate, and reload on renewal.

    Raises:
        OSError: a file cannot be read.
    """
    pair = CertificateReloader(files)
    return grpc.dynamic_ssl_server_credentials(
        pair.load(),
        pair.config_if_changed,  # type: ignore[arg-type]  # None says "no change", as gRPC documents
        require_client_authentication=True,
    )


class CertificateReloader:
    """Reloads a gRPC server's certificate; gRPC's threads ask for it before each handshake."""

    def __init__(self, files: TlsFiles) -> None:
        self._files: Final = files
        self._lock: Final = threading.Lock()
        self._new: grpc.ServerCertificateConfiguration | None = None
        self._reload: Final = FileReloader((files.cert, files.key, files.ca), self._load_new)

    def load(self) -> grpc.ServerCertificateConfiguration:
        """Read key, certificate and CA files into a gRPC certificate configuration."""
        files = self._files
        pair = (files.key.read_bytes(), files.cert.read_bytes())
        return grpc.ssl_server_certificate_configuration([pair], files.ca.read_bytes())

    def config_if_changed(self) -> grpc.ServerCertificateConfiguration | None:
        """Return a new certificate configuration if the files have changed, otherwise None."""
        with self._lock:
            self._new = None
            self._reload.check()
            return self._new

    def _load_new(self) -> None:
        # Raises if key and certificate do not belong together, as between two renames.
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(self._files.cert, self._files.key)
        self._new = self.load()
