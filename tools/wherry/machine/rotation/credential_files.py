"""What the steps of a rotation do to a machine's files.

Each function may be repeated, and continues where a crash has left off. None of them brings back an
entry that a later step has removed, because each starts from the files and the new credential
alone.
"""

import base64
import secrets
from pathlib import Path
from typing import Final

from wherry.api.errors import ConfigError
from wherry.machine.certificates.key_pairs import PRIVATE, KeyPairFiles
from wherry.machine.kubeconfig import CLUSTER, USER, Kubeconfig
from wherry.machine.rotation.steps import RotatedCredential, RotationState, RotationStep
from wherry.pki.bundle import issued_by, split_pem_bundle, subject_of
from wherry.pki.certificates import create_ca, issue
from wherry.pki.service_account_keys import (
    create_next_signing_key,
)
from wherry.pki.subject import KeyPair
from wherry.process.files import atomic_write
from wherry.process.service_account_key_files import read_signing_keys
from wherry.system.text_decoding import read_file, read_text

RECORD: Final = "pki/rotation.json"
"""A master's private key for the rotation under way; it exists only meanwhile."""


def create_credential(
    credential: RotatedCredential, directory: Path, now_s: float, algorithm: str = ""
) -> KeyPair:
    """Generate the new CA, ServiceAccount signing key or join token for a rotation.

    The key or token is in `key`, and `certificate` is set only for a CA. Without an `algorithm`, a
    signing key is of the same type as the one in the data `directory`.
    """
    match credential:
        case RotatedCredential.CA:
            return create_ca("wherry-ca", now_s=now_s)
        case RotatedCredential.SERVICE_ACCOUNT:
            present = read_signing_keys(directory / "pki/sa.key")[0].public
            return KeyPair(b"", create_next_signing_key(present, algorithm))
        case RotatedCredential.TOKEN:  # only a master of 0.6.0 uses it
            return KeyPair(b"", f"{secrets.token_hex(3)}.{secrets.token_hex(8)}".encode())


def bundle_after_step(present: bytes, new: bytes, step: RotationStep) -> bytes:
    """Return the PEM bundle `present` (`ca.crt` or `sa.key`) as it is after a rotation `step`.

    `trust` appends the entry `new`, `retire` keeps only it, and the other steps put it first.
    """
    others = b"".join(entry for entry in split_pem_bundle(present) if entry != new)
    if step is RotationStep.RETIRE:
        return new
    if step is RotationStep.TRUST:
        return present if new in split_pem_bundle(present) else others + new
    return new + others


def apply_step_to_master(
    directory: Path, state: RotationState, secret: bytes, now_s: float
) -> None:
    """Apply the current rotation step to a master's files; `secret` is the new key or token.

    Raises:
        OSError: a file cannot be written.
        ConfigError: one cannot be read.
    """
    pairs = KeyPairFiles(directory / "pki")
    match state.credential:
        case RotatedCredential.TOKEN:
            pass  # the command deletes the Secrets, and each master then renews its `join.token`
        case RotatedCredential.SERVICE_ACCOUNT:
            present = read_text(pairs.path("sa", "key")).encode()
            keys = bundle_after_step(present, secret, state.step)
            _write_if_changed(pairs.path("sa", "key"), keys, PRIVATE)
        case RotatedCredential.CA:
            if state.step is RotationStep.SWITCH:
                _switch_signing_ca(directory, KeyPair(state.authority, secret), now_s)
            else:
                update_ca_bundle(pairs, state)
            _update_kubeconfig(directory / "admin.kubeconfig", pairs)


def update_ca_bundle(pairs: KeyPairFiles, state: RotationState) -> None:
    """Rewrite `ca.crt` with the old and new CAs that the rotation's current step calls for."""
    _write_if_changed(
        pairs.path("ca", "crt"),
        bundle_after_step(pairs.read("ca"), state.authority, state.step),
        0o644,
    )


def _switch_signing_ca(directory: Path, new: KeyPair, now_s: float) -> None:
    """Make `new` the master's signing CA, and reissue every certificate of the old CAs."""
    pairs = KeyPairFiles(directory / "pki")
    trusted = bundle_after_step(pairs.read("ca"), new.certificate, RotationStep.SWITCH)
    pairs.replace("ca", KeyPair(trusted, new.key))
    old = split_pem_bundle(trusted)[1:]
    for name in sorted(path.stem for path in pairs.directory.glob("*.crt") if path.stem != "ca"):
        pairs.finish_replacement(name)
        certificate = pairs.read(name)
        if pairs.read(name, "key") and any(issued_by(certificate, each) for each in old):
            pairs.replace(name, issue(new, subject_of(certificate), now_s=now_s))


def _update_kubeconfig(path: Path, pairs: KeyPairFiles) -> None:
    if not path.exists():
        return
    try:
        config = Kubeconfig(read_file(path))
    except ValueError as error:
        raise ConfigError(f"cannot read {path}: {error}; repair or remove it") from error
    for section, name, field, data in (
        ("clusters", CLUSTER, "certificate-authority-data", pairs.read("ca")),
        ("users", USER, "client-certificate-data", pairs.read("admin")),
        ("users", USER, "client-key-data", pairs.read("admin", "key")),
    ):
        if (values := config.get(section, name)) is not None:
            config.set_entry(section, name, {**values, field: base64.b64encode(data).decode()})
    _write_if_changed(path, config.format().encode(), PRIVATE)


def _write_if_changed(path: Path, data: bytes, mode: int) -> None:
    if not path.exists() or path.read_bytes() != data:
        atomic_write(path, data, mode=mode)
