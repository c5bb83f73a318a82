"""Finds the credentials of a backup that were retired later, and keeps the present ones instead."""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from wherry.api.errors import ConfigError
from wherry.machine.backup.archive import Archive
from wherry.machine.data_directory import CREDENTIALS
from wherry.machine.join.token_files import JOIN, TOKENS
from wherry.machine.rotation.files import RECORD
from wherry.machine.rotation.records import PREFIX
from wherry.machine.rotation.retired import held_in, retired_in
from wherry.store import retired
from wherry.store.kv import DeleteRange, prefix_end
from wherry.store.mvcc.entry import NOBODY, encode_command, transaction
from wherry.store.mvcc.state_machine import MvccState
from wherry.store.retired import Fingerprints
from wherry.store.rpc.pin import pin_file, read_pin
from wherry.system.text import decode

_BESIDE_PKI: Final = (TOKENS, JOIN, "admin.kubeconfig")
_JOIN_TOKENS: Final = b"/registry/secrets/kube-system/bootstrap-token-"


def revived(archive: Archive, cluster: str, directory: Path, known: Fingerprints) -> list[str]:
    """Return the names of the backup's credentials that have been replaced since.

    Releases up to 0.2.0 kept no list of them. So a credential also counts if `directory` is a
    master of the same `cluster` (its id), and got another one after the backup.

    Args:
        archive: The backup.
        cluster: The id of its store's cluster.
        directory: Where it is to be restored.
        known: What the living masters have retired.
    """
    files = archive.files
    tokens = ""
    with suppress(ValueError):  # the API server refuses such a file
        tokens = decode(files.get(TOKENS, b""))
    saved = retired.fingerprints(
        authorities=files.get("pki/ca.crt", b""),
        signing_keys=files.get("pki/sa.key", b""),
        tokens=tokens,
    )
    gone = known | retired_in(directory)
    if read_pin(pin_file(directory / "store.sock")) == cluster:
        held = held_in(directory)
        later = {
            name
            for name in held.values()
            if (directory / CREDENTIALS[name][0]).stat().st_mtime > archive.contents.saved_at
        }
        gone |= {key: name for key, name in saved.items() if name in later and key not in held}
    return retired.among(saved, gone)


def refusal(names: list[str]) -> ConfigError:
    """Return the error of a restore that would bring the credentials `names` back."""
    return ConfigError(
        f"this backup is from before {rotations(names)}, and would make the revoked credentials "
        "work again; nothing was changed. On a master that has the new ones, add "
        "--keep-credentials. --force brings the old ones back"
    )


def rotations(names: list[str]) -> str:
    """Return the commands that replace these credentials, for a message."""
    return " and ".join(f"'wherry rotate {name}'" for name in names)


def with_present(files: Mapping[str, bytes], directory: Path) -> dict[str, bytes]:
    """Return a backup's `files` with the keys, certificates and tokens of `directory` instead.

    Raises:
        ConfigError: the directory lacks them, or cannot be read.
    """
    present = [*(f"pki/{path.name}" for path in directory.glob("pki/*") if path.is_file())]
    present += [name for name in _BESIDE_PKI if (directory / name).exists()]
    if missing := [n for n in ("pki/ca.crt", "pki/sa.key", TOKENS) if n not in present]:
        raise ConfigError(
            f"--keep-credentials: {directory / missing[0]} is missing; restore in the data "
            "directory of a master"
        )
    kept = {
        n: data for n, data in files.items() if not n.startswith("pki/") and n not in _BESIDE_PKI
    }
    try:
        return kept | {name: (directory / name).read_bytes() for name in present if name != RECORD}
    except OSError as error:
        raise ConfigError(f"cannot read {error.filename}: {error.strerror}") from error


def revoke_in(state: MvccState, gone: Fingerprints) -> None:
    """Give a restored store the list `gone`, and delete its join tokens and unfinished rotation."""
    before = state.current(retired.KEY)
    listed = (retired.parse(before.value) if before else {}) | gone
    deletes = [DeleteRange(prefix, prefix_end(prefix)) for prefix in (_JOIN_TOKENS, PREFIX)]
    state.apply(encode_command(transaction(NOBODY, (), [*deletes, retired.put(listed)], ())))
