"""Reads the files of a client of etcd, and explains a failed TLS handshake.

gRPC's own words name no file, and call a refused certificate "corrupted data".
"""

from pathlib import Path
from typing import Final

import grpc

from wherry.api.errors import ConfigError
from wherry.api.times import format_time
from wherry.pki import issuer_check
from wherry.pki.certificates import has_key, public_key_of
from wherry.pki.tls import TlsFiles
from wherry.system.text_decoding import read_text

_REFUSED: Final = ("TSI_DATA_CORRUPTED", "_ALERT_")


def channel_credentials(tls: TlsFiles) -> grpc.ChannelCredentials:
    """Return gRPC's credentials for the files, however an editor has saved them.

    Raises:
        ConfigError: one is missing or no PEM, or the key is not the certificate's.
    """
    ca = _read_certificates(tls.ca)
    cert = _read_certificates(tls.cert)
    key = read_text(tls.key).encode()
    if public_key_of(key) is None:
        raise ConfigError(f"{tls.key} is not a private key in PEM, or has a passphrase")
    if not has_key(cert, key):
        raise ConfigError(f"{tls.key} is not the key of {tls.cert}")
    return grpc.ssl_channel_credentials(ca, key, cert)


def _read_certificates(path: Path) -> bytes:
    try:
        issuer_check.parse_certificates(pem := read_text(path).encode())
    except (ConfigError, ValueError) as error:
        if isinstance(error.__cause__, OSError):
            raise
        raise ConfigError(f"{path} is not a certificate in PEM") from error
    return pem


def explain_connection_error(details: str, tls: TlsFiles | None) -> str:
    """Return gRPC's `details` of a failed connection; of a handshake, what to check instead."""
    if tls and "CERTIFICATE_VERIFY_FAILED" in details:
        return f"its certificate has expired, or is not signed by the CA {tls.ca}"
    if tls and any(word in details for word in _REFUSED):
        end = format_time(
            issuer_check.not_after_s(
                issuer_check.parse_certificates(_read_certificates(tls.cert))[0]
            )
        )
        return (
            f"it refuses {tls.cert}, which must be valid (it ends at {end}), allow client "
            "authentication, and hold the chain to etcd's --trusted-ca-file"
        )
    return details
