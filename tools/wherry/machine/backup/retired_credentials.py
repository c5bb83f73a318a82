"""Finds the credentials of a backup that were retired later, and keeps the present ones instead."""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from wherry.api.errors import ConfigError
from wherry.machine.backup.source import RestoreSource
from wherry.machine.data_directory import CREDENTIALS
from wherry.machine.join.token_files import JOIN, TOKENS
from wherry.machine.rotation.credential_files import RECORD
from wherry.machine.rotation.retired_credentials import held_fingerprints
from wherry.machine.rotation.stored_state import PREFIX
from wherry.machine.step_back.plan_inputs import JOIN_TOKENS
from wherry.store import retired_keys
from wherry.store.kv import DeleteRange, prefix_end
from wherry.store.retired_keys import Fingerprints
from wherry.store.rpc.cluster_pin import pin_file, read_pin
from wherry.system.text_decoding import decode

_BESIDE_PKI: Final = (TOKENS, JOIN, "admin.kubeconfig")
OUTDATED: Final = tuple(DeleteRange(key, prefix_end(key)) for key in (JOIN_TOKENS.encode(), PREFIX))
"""Deletes what does not fit the present credentials: join tokens, and an unfinished rotation."""


def fingerprints_in(files: Mapping[str, bytes]) -> Fingerprints:
    """Return the fingerprints of the credentials among a backup's files."""
    tokens = keys = ""
    with suppress(ValueError):  # the API server refuses such a file
        tokens = decode(files.get(TOKENS, b""))
    with suppress(ValueError):
        keys = decode(files.get("pki/sa.key", b""))
    return retired_keys.fingerprints(
        authorities=files.get("pki/ca.crt", b""),
        signing_keys=keys.encode(),
        tokens=tokens,
    )


def retired_credentials(source: RestoreSource, directory: Path) -> Fingerprints:
    """Return the backup's credentials that the master in `directory` has replaced since.

    Releases up to 0.2.0 kept no list of them. So a credential counts if `directory` is a master of
    the same cluster, and got another one after the backup.
    """
    if (
        source.contents is None
        or read_pin(pin_file(directory / "store.sock")) != source.header.cluster
    ):
        return {}
    held = held_fingerprints(directory)
    saved = fingerprints_in(source.files)
    later = {
        name
        for name in held.values()
        if (directory / CREDENTIALS[name][0]).stat().st_mtime > source.contents.saved_at
    }
    return {key: name for key, name in saved.items() if name in later and key not in held}


def with_current_credentials(files: Mapping[str, bytes], directory: Path) -> dict[str, bytes]:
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
