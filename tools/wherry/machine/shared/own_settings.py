"""Reads this master's shared settings from its flags and files."""

from contextlib import suppress
from importlib.metadata import version
from pathlib import Path
from typing import Final

import msgspec

from wherry.controllers.manifests.masters_config_map import fingerprint
from wherry.machine.default_directory import service_of
from wherry.machine.join.token_files import TOKENS
from wherry.machine.process_plan import MachineConfig
from wherry.machine.rotation.credential_files import RECORD
from wherry.machine.settings.flag_merging import last_argument_value
from wherry.machine.settings.service_account_arguments import (
    ISSUER,
    ServiceAccountArguments,
)
from wherry.machine.shared.settings import (
    IDENTITY,
    EncryptionKey,
    EncryptionRule,
    SecretFileInfo,
    SharedSettings,
    TokenSettings,
)
from wherry.pki.certificates import certificate_hosts
from wherry.system.text_decoding import read_text

ENCRYPTION: Final = "encryption-provider-config"
NODE_PORTS: Final = "service-node-port-range"
SERVICE_RANGE: Final = "service-cluster-ip-range"
_DEFAULT_NODE_PORTS: Final = "30000-32767"


class OwnSettings:
    """Reads a master's shared settings as an API server that starts now would see them.

    An API server reads its keys only at the start, and reloads tokens and certificate. The record
    does the same: a key that was added to the file cannot be read before a restart, and must not
    seem so.

    Raises:
        ConfigError: a file cannot be used.
    """

    def __init__(self, machine: MachineConfig) -> None:
        # Late: it imports every kind, which `wherry up` on a node has no use for.
        from wherry.apiserver.encryption.config import read_configured_keys

        flags = machine.extra_flags_for("apiserver")
        config = _apiserver_flag_path(machine, ENCRYPTION)
        tokens = ServiceAccountArguments(flags, machine.directory)
        key_file = tokens.signing_key_file
        self._machine = machine
        self._key = key = read_text(key_file).encode()
        encryption = tuple(
            EncryptionRule(
                tuple(resources), tuple(_encryption_key_record(key, *each) for each in keys)
            )
            for resources, keys in (read_configured_keys(config) if config else ())
        )
        self.at_start = SharedSettings(
            version=version("wherry"),
            manager=service_of(machine.directory).manager,
            address=machine.host.address,
            directory=str(machine.directory),
            service_cidr=last_argument_value(flags, SERVICE_RANGE) or machine.service_cidr,
            cluster_cidr=machine.cluster_cidr,
            node_ports=last_argument_value(flags, NODE_PORTS) or _DEFAULT_NODE_PORTS,
            api_address=machine.api_address,
            addons=tuple(each.name for each in machine.addons),
            disabled=machine.disabled,
            service_account_key=SecretFileInfo(
                fingerprint(key), str(key_file), _modified_s(key_file)
            ),
            tokens=_token_settings(tokens),
            encryption=encryption,
            encryption_file=SecretFileInfo(
                fingerprint(key, msgspec.json.encode(encryption)),
                str(config or ""),
                _modified_s(config) if config else 0.0,
            ),
        )

    def read(self) -> SharedSettings:
        """Return the settings with the tokens and the certificate as they are now.

        Raises:
            ConfigError, OSError, ValueError: one of these files cannot be used.
        """
        machine = self._machine
        certificate = (
            _apiserver_flag_path(machine, "tls-cert-file")
            or machine.pki_directory / "apiserver.crt"
        )
        tokens = _apiserver_flag_path(machine, "token-auth-file") or machine.directory / TOKENS
        users = fingerprint(self._key, _canonical_token_rows(read_text(tokens)))
        return msgspec.structs.replace(
            self.at_start,
            hosts=tuple(sorted(certificate_hosts(certificate.read_bytes()))),
            rotating=(machine.directory / RECORD).exists(),
            static_tokens=SecretFileInfo(users, str(tokens), _modified_s(tokens)),
        )


def _token_settings(given: ServiceAccountArguments) -> TokenSettings:
    # Late, as `read_configured_keys`.
    from wherry.apiserver.access.authentication.tokens import DEFAULT_ISSUER

    flags = given.values
    flags[ISSUER] = flags[ISSUER] or (DEFAULT_ISSUER,)
    return TokenSettings(flags, tuple(sorted(key.key_id for key in given.read_further_keys())))


def _apiserver_flag_path(machine: MachineConfig, flag: str) -> Path | None:
    given = last_argument_value(machine.extra_flags_for("apiserver"), flag)
    return Path(given).absolute() if given else None


def _canonical_token_rows(text: str) -> bytes:
    """Parse `tokens.csv` into canonical bytes, to fingerprint."""
    # Late, as `read_configured_keys`.
    from wherry.apiserver.access.authentication.authenticator import read_token_file

    users = sorted(read_token_file(text).items(), key=lambda each: each[0])
    rows = (
        repr((digest.hex(), user.name, user.uid, sorted(user.groups))) for digest, user in users
    )
    return "\n".join(("users", *rows)).encode()


def _encryption_key_record(key: bytes, name: str, secret: bytes) -> EncryptionKey:
    return EncryptionKey(name, fingerprint(key, secret)) if secret else IDENTITY


def _modified_s(path: Path) -> float:
    with suppress(OSError):
        return path.stat().st_mtime
    return 0.0
