"""What the steps of a rotation do to a machine's files.

Each function may be repeated, and continues where a crash has left off. None of them brings back an
entry that a later step has removed, because each starts from the files and the new credential alone.
"""

import base64
import secrets
from pathlib import Path
from typing import Final

from wherry.api.errors import ConfigError
from wherry.machine.certificates.pairs import PRIVATE, Pairs
from wherry.machine.join import token_files
from wherry.machine.join.join_token import ca_fingerprint
from wherry.machine.kubeconfig import CLUSTER, USER, Kubeconfig
from wherry.machine.rotation.steps import Credential, State, Step
from wherry.pki.bundle import entries, issued_by, subject_of
from wherry.pki.certificates import create_ca, create_signing_key, issue
from wherry.pki.subject import KeyPair
from wherry.process.files import atomic_write
from wherry.system.text import read_text

RECORD: Final = "pki/rotation.json"
"""A master's private key for the rotation under way; it exists only meanwhile."""


def create_credential(credential: Credential, now_s: float) -> KeyPair:
    """Generate the new CA, ServiceAccount signing key or join token for a rotation.

    The key or token is in `key`, and `certificate` is set only for a CA.
    """
    match credential:
        case Credential.CA:
            return create_ca("wherry-ca", now_s=now_s)
        case Credential.SERVICE_ACCOUNT:
            return KeyPair(b"", create_signing_key())
        case Credential.TOKEN:
            return KeyPair(b"", f"{secrets.token_hex(3)}.{secrets.token_hex(8)}".encode())


def bundle(present: bytes, new: bytes, step: Step) -> bytes:
    """Return the PEM bundle `present` (`ca.crt` or `sa.key`) as it is after a rotation `step`.

    `trust` appends the entry `new`, `retire` keeps only it, and the other steps put it first.
    """
    others = b"".join(entry for entry in entries(present) if entry != new)
    if step is Step.RETIRE:
        return new
    if step is Step.TRUST:
        return present if new in entries(present) else others + new
    return new + others


def change_master(directory: Path, state: State, secret: bytes, now_s: float) -> None:
    """Apply the current rotation step to a master's files; `secret` is the new key or token.

    Raises:
        OSError: a file cannot be written.
        ConfigError: one cannot be read.
    """
    pairs = Pairs(directory / "pki")
    match state.credential:
        case Credential.TOKEN:
            tokens, join = (
                read_text(directory / n) for n in (token_files.TOKENS, token_files.JOIN)
            )
            new = token_files.replaced(tokens, join, pairs.read("ca"), secret.decode())
            for name, text in new.items():
                _write(directory / name, text.encode(), PRIVATE)
        case Credential.SERVICE_ACCOUNT:
            keys = bundle(pairs.read("sa", "key"), secret, state.step)
            _write(pairs.path("sa", "key"), keys, PRIVATE)
        case Credential.CA:
            if state.step is Step.SWITCH:
                _switch(directory, KeyPair(state.authority, secret), now_s)
            else:
                change_authorities(pairs, state)
            _follow_in_kubeconfig(directory / "admin.kubeconfig", pairs)


def change_authorities(pairs: Pairs, state: State) -> None:
    """Rewrite `ca.crt` with the old and new CAs that the rotation's current step calls for."""
    _write(pairs.path("ca", "crt"), bundle(pairs.read("ca"), state.authority, state.step), 0o644)


def _switch(directory: Path, new: KeyPair, now_s: float) -> None:
    """Make `new` the master's signing CA, and reissue every certificate of the old CAs."""
    pairs = Pairs(directory / "pki")
    trusted = bundle(pairs.read("ca"), new.certificate, Step.SWITCH)
    pairs.replace("ca", KeyPair(trusted, new.key))
    old = entries(trusted)[1:]
    for name in sorted(path.stem for path in pairs.directory.glob("*.crt") if path.stem != "ca"):
        pairs.settle(name)
        certificate = pairs.read(name)
        if pairs.read(name, "key") and any(issued_by(certificate, each) for each in old):
            pairs.replace(name, issue(new, subject_of(certificate), now_s=now_s))
    join = directory / token_files.JOIN
    if join.exists() and (bearer := read_text(join).strip().rpartition(".")[0]):
        _write(join, f"{bearer}.{ca_fingerprint(new.certificate)}\n".encode(), PRIVATE)


def _follow_in_kubeconfig(path: Path, pairs: Pairs) -> None:
    if not path.exists():
        return
    try:
        config = Kubeconfig(read_text(path))
    except ValueError as error:
        raise ConfigError(f"cannot read {path}: {error}; repair or remove it") from error
    for section, name, field, data in (
        ("clusters", CLUSTER, "certificate-authority-data", pairs.read("ca")),
        ("users", USER, "client-certificate-data", pairs.read("admin")),
        ("users", USER, "client-key-data", pairs.read("admin", "key")),
    ):
        if (values := config.get(section, name)) is not None:
            config.put(section, name, {**values, field: base64.b64encode(data).decode()})
    _write(path, config.format().encode(), PRIVATE)


def _write(path: Path, data: bytes, mode: int) -> None:
    if not path.exists() or path.read_bytes() != data:
        atomic_write(path, data, mode=mode)
