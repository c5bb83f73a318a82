"""The API server's flags for ServiceAccount tokens."""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated
from urllib.parse import urlsplit

from wherry.api.errors import ConfigError
from wherry.apiserver.access.authentication.tokens import DEFAULT_ISSUER, TokenConfig
from wherry.process.flags import FILE, CommaList, Flag, split_commas
from wherry.process.service_account_key_files import read_verification_keys
from wherry.system.text_decoding import read_text


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceAccountFlags:
    """The flags `--service-account-*` and `--api-audiences`, named as kube-apiserver's."""

    service_account_signing_key_file: Annotated[
        Path | None,
        FILE,
        "RSA or ECDSA key that signs ServiceAccount tokens. Without one there are none, and a pod "
        "that mounts its account's token, as pods do unless told otherwise, never starts on a real "
        "node (FailedMount).",
    ] = None
    service_account_key_file: Annotated[
        tuple[str, ...],
        "Further keys or certificates that verify tokens; repeat for several.",
        Flag(metavar="FILE"),
    ] = ()
    service_account_issuer: Annotated[
        tuple[str, ...], "The iss claim of ServiceAccount tokens. Repeat to accept further issuers."
    ] = (DEFAULT_ISSUER,)
    service_account_jwks_uri: Annotated[
        str, "The discovery document's jwks_uri.  [default: on this server]", Flag(metavar="URL")
    ] = ""
    api_audiences: Annotated[
        str,
        "A token needs one of these audiences.  [default: the issuers]",
        CommaList(metavar="NAME[,NAME...]"),
    ] = ""

    def load_config(self) -> TokenConfig:
        """Read the key files.

        Raises:
            ConfigError: a flag or a file cannot work.
        """
        issuers = tuple(dict.fromkeys(self.service_account_issuer))
        if "" in issuers and len(issuers) > 1:
            raise ConfigError("one of the values of --service-account-issuer is empty")
        jwks_uri = self.service_account_jwks_uri
        signing = self.service_account_signing_key_file
        if jwks_uri and not _is_https_url(jwks_uri):
            raise ConfigError(f"--service-account-jwks-uri {jwks_uri!r}: expected an https:// URL")
        files = [Path(each) for each in self.service_account_key_file if each]
        if files and signing is None:
            raise ConfigError("--service-account-key-file needs --service-account-signing-key-file")
        return TokenConfig(
            signing_key=read_text(signing).encode() if signing else None,
            issuers=issuers,
            audiences=split_commas(self.api_audiences) or issuers,
            further_keys=tuple(key for file in files for key in read_verification_keys(file)),
            jwks_uri=jwks_uri,
        )


def _is_https_url(url: str) -> bool:
    try:
        parts = urlsplit(url)
        return parts.scheme == "https" and bool(parts.hostname) and parts.port != 0
    except ValueError:
        return False
